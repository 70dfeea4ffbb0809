"""Tests the one subscription through which a kombu channel receives from all its queues."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from kombu import Connection, Consumer, Message, Queue

import mufakat.celery  # noqa: F401 makes mufakat:// known
from mufakat import sync
from mufakat._connection.websocket import WebSocketLink
from mufakat.errors import Refused
from tests.cluster.tools import wait_until
from tests.library.brokers import url_of
from tests.library.scripted import scripted


class Reader:
    """A channel that keeps its messages until the test settles them. All its queues start with `key`."""

    def __init__(self, connection: Connection, client: sync.Client, key: str) -> None:
        self.connection, self.client, self.key = connection, client, key
        self.channel = connection.channel()
        self.messages: list[Message] = []

    def queue(self, name: object) -> Queue:
        return Queue(f"{self.key}.{name}", no_declare=True)

    def send(self, name: object, count: int) -> None:
        envelopes = (
            {"body": str(number), "content-type": "application/json", "properties": {"delivery_info": {}}}
            for number in range(count)
        )
        self.client.queue(self.queue(name).name).send_many(envelopes)

    def consume(self, *names: object, **options: Any) -> Consumer:
        consumer = Consumer(self.channel, [*map(self.queue, names)], on_message=self.messages.append, **options)
        consumer.consume()
        return consumer

    def receive(self, count: int) -> None:
        for _ in range(count):
            self.connection.drain_events(timeout=10)

    def ask_in_vain(self) -> None:
        """Lets the transport request messages. A node would commit their delivery no later than the next write."""
        for _ in range(2):
            with pytest.raises(TimeoutError):
                self.connection.drain_events(timeout=0)
            self.connection.transport.site.ask("queue.config", {"queue": f"{self.key}.barrier", "paused": False})

    def total(self, name: str) -> int:
        rows = self.client.ask("queue.list", {"prefix": self.key}, changes=False)["queues"]
        return sum(row[name] for row in rows)


@pytest.fixture
def reader(node: str, key: str) -> Iterator[Reader]:
    with Connection(url_of(node)) as connection, sync.connect(node) as client:
        yield Reader(connection, client, key)


def test_500_queues_share_one_subscription_and_are_not_polled(reader, monkeypatch):
    requests, send = [], WebSocketLink._send

    def recording(self: WebSocketLink, number: int, data: bytes, **options: Any) -> None:
        if reader.key.encode() in data and b"barrier" not in data:
            requests.append(data.split(b'"')[1])
        send(self, number, data, **options)

    reader.send(499, 2)
    monkeypatch.setattr(WebSocketLink, "_send", recording)

    with reader.consume(*range(500), prefetch_count=4):
        reader.receive(2)
        reader.ask_in_vain()

    assert [b"queue.consume"] == requests


def test_changed_prefetch_limit_applies_to_the_running_subscription(reader):
    reader.send("a", 9)
    consumer = reader.consume("a", "b", prefetch_count=1)
    reader.receive(1)

    consumer.qos(prefetch_count=3)
    reader.receive(2)
    consumer.qos(prefetch_count=2)
    reader.ask_in_vain()
    reader.messages.pop().ack()
    reader.ask_in_vain()
    assert 2 == reader.total("in_flight")
    reader.messages.pop().ack()
    reader.receive(1)

    assert 4 == reader.total("delivered_total")


@pytest.mark.parametrize("earlier", ["subscription", "basic_get"])
def test_earlier_message_counts_against_the_limit_of_a_new_subscription(reader, earlier):
    reader.send("a", 1)
    reader.send("b", 5)
    if earlier == "basic_get":
        reader.consume("a2", prefetch_count=2)
        reader.ask_in_vain()
        reader.messages.append(reader.queue("a")(reader.channel).get())
    else:
        reader.consume("a", prefetch_count=2)
        reader.receive(1)

    reader.consume("b")
    reader.receive(1)
    reader.ask_in_vain()
    assert 2 == reader.total("in_flight")
    reader.messages[0].ack()
    reader.receive(1)

    assert [0, 0, 1] == [message.payload for message in reader.messages]


def test_cancelled_queue_leaves_the_subscription_and_no_attempt_is_used(reader):
    reader.send("a", 3)
    consumer = reader.consume("a", "b", prefetch_count=3)
    reader.receive(1)
    wait_until(lambda: reader.total("in_flight") == 3)

    consumer.cancel_by_queue(reader.queue("a").name)
    reader.send("b", 2)
    reader.receive(2)
    reader.messages[0].ack()
    reader.ask_in_vain()

    left = reader.client.queue(reader.queue("a").name).take_many(3)
    assert [("1", 1), ("2", 1)] == [(each.payload["body"], each.delivery) for each in left]


@pytest.mark.parametrize("no_ack", [False, True])
def test_channel_without_a_limit_takes_only_what_the_program_asks_for(reader, no_ack):
    """Otherwise one `SimpleQueue` would hold the backlog of all programs."""
    reader.send("a", 50)
    reader.consume("a", no_ack=no_ack)

    reader.receive(3)
    for message in [] if no_ack else reader.messages:
        message.ack()
    wait_until(lambda: reader.total("acknowledged_total") == 3)

    assert [0, 1, 2] == [message.payload for message in reader.messages]
    # Each ack, and each request that crosses a delivery, can add one message.
    assert reader.total("delivered_total") <= 3 * 3


def test_no_ack_consumer_receives_more_than_its_limit(reader):
    reader.send("a", 5)
    reader.consume("a", no_ack=True, prefetch_count=2)

    reader.receive(5)

    wait_until(lambda: reader.total("acknowledged_total") == 5)


def test_buffered_message_that_the_cluster_has_taken_back_is_not_delivered(reader):
    reader.send("a", 3)
    reader.consume("a", prefetch_count=3)
    reader.receive(1)
    buffer = reader.channel._prefetcher._buffer
    wait_until(lambda: len(buffer) == 2)

    reader.client.queue(reader.queue("a").name).cancel(buffer[0].id)
    reader.connection.transport.site.begin(lambda _: buffer[0].renew()).result()
    reader.receive(1)

    assert [0, 2] == [message.payload for message in reader.messages]
    wait_until(lambda: reader.total("purged_total") == 1)


@pytest.mark.parametrize(("status", "reason"), [(400, "bad_request"), (403, "forbidden")])
async def test_subscription_is_repeated_after_an_error_unless_it_is_invalid_or_denied(monkeypatch, status, reason):
    monkeypatch.setattr("mufakat._adapters.shared.PAUSE_SECONDS", 0)
    answers = [
        (409, {"reason": "conflict", "detail": "Not now."}),
        (status, {"reason": reason, "detail": "No."}),
    ]

    def consume(address: str) -> None:
        with Connection(url_of(address)) as connection, connection.transport.site:
            queue = Queue("q", no_declare=True)
            with Consumer(connection.channel(), [queue], on_message=print), pytest.raises(Refused, match="No\\."):
                connection.drain_events(timeout=10)

    async with scripted(queue_consume=lambda _: answers.pop(0)) as (_, node):
        await asyncio.to_thread(consume, node.address)
