"""Tests the `mufakat://` transport with plain kombu, without a Celery worker."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote
from uuid import NAMESPACE_DNS, uuid3, uuid5

import pytest
from aiohttp import web
from celery import Celery
from celery.utils.time import maybe_make_aware
from kombu import Connection, Consumer, Exchange, Message, Queue
from kombu.exceptions import OperationalError

import mufakat.celery
from mufakat import sync
from mufakat._adapters.celery import transient
from mufakat_server.services.queue.replicated.model.limits import VISIBILITY_MS_MAX
from tests.cluster.tools import wait_until
from tests.helpers import WITHIN_SECONDS
from tests.library.brokers import url_of
from tests.library.scripted import ScriptedNode


@pytest.fixture
def url(node: str) -> str:
    return url_of(node)


@pytest.fixture
def mk(node: str) -> Iterator[sync.Client]:
    with sync.connect(node) as client:
        yield client


@pytest.fixture
def app(url: str, key: str) -> Iterator[Celery]:
    """An app that sends tasks to this test's own queue, which has no worker."""
    made = Celery(broker=url, set_as_current=False)
    made.conf.task_default_queue = key
    yield made
    made.close()


def queues_of(key: str, count: int) -> list[Queue]:
    return [Queue(f"{key} {number}", Exchange(key), routing_key=str(number)) for number in range(count)]


def publish(connection: Connection, queues: list[Queue], count: int) -> None:
    producer = connection.Producer()
    for number in range(count):
        for queue in queues:
            producer.publish(number, exchange=queue.exchange, routing_key=queue.routing_key, declare=[queue])


def received(connection: Connection, queue: Queue, count: int, **options: Any) -> list[Message]:
    """Receives `count` messages without acknowledging them."""
    messages: list[Message] = []
    with Consumer(connection.channel(), [queue], on_message=messages.append, **options):
        while len(messages) < count:
            connection.drain_events(timeout=10)
    return messages


def test_channel_closes_while_another_thread_removes_a_confirmed_batch(url):
    """Without the GIL, the client's thread can change the set between two steps of an iteration."""

    class Changing(set):
        def __iter__(self):
            for each in super().__iter__():
                yield each
                self.discard(each)

    confirmed = Future()
    confirmed.set_result(None)
    with Connection(url) as connection:
        channel = connection.channel()
        channel._settler.pending = Changing([confirmed])

        channel.close()

        assert channel.closed


def test_closing_a_connection_requeues_its_unacknowledged_messages(url, key, mk):
    (queue,) = queues_of(key, 1)
    with Connection(url, transport_options={"visibility_timeout": 3_600}) as first:
        publish(first, [queue], 4)
        done, refused, *_ = received(first, queue, 4)
        done.ack()
        refused.reject()

    with Connection(url) as second:
        messages = received(second, queue, 2)
        assert [2, 3] == sorted(message.payload for message in messages)
        # The messages were never processed, so the first delivery does not count as an attempt.
        assert not any(message.delivery_info["redelivered"] for message in messages)
    assert [refused.properties["delivery_tag"].partition("-")[0]] == [
        letter.id for letter in mk.queue(queue.name).dead.list()
    ]


FORKS = """
import os, sys
import mufakat.celery, mufakat.sync
from kombu import Connection

connection = Connection(sys.argv[1])
queue = connection.SimpleQueue(sys.argv[2])
queue.put(1)
message = queue.get(timeout=10)
child = os.fork()
if not child:
    queue.close()
    connection.close()
    os._exit(0)
assert 0 == os.waitpid(child, 0)[1]
print(connection.transport.site.queue(sys.argv[2]).stats()["in_flight"])
message.ack()
"""


@pytest.mark.long
def test_forked_child_does_not_requeue_the_messages_of_its_parent(url, key):
    command = [sys.executable, "-c", FORKS, url, key]

    assert "1\n" == subprocess.run(command, timeout=30, check=True, stdout=subprocess.PIPE, text=True).stdout


@pytest.mark.long
@pytest.mark.parametrize(("queues", "prefetch"), [(1, 2), (2, 1), (2, 3), (12, 4)])
def test_prefetch_limit_applies_across_all_queues(url, key, mk, queues, prefetch):
    """Regression: excess messages were requeued, and became dead letters after 20 deliveries without ever running."""
    consumed = queues_of(key, queues)
    messages: list[Message] = []

    def total(name: str) -> int:
        rows = mk.ask("queue.list", {"prefix": key}, changes=False)["queues"]
        return sum(row[name] for row in rows)

    with Connection(url) as connection:
        publish(connection, consumed, 6)
        with Consumer(connection.channel(), consumed, on_message=messages.append, prefetch_count=prefetch):
            for left in range(6 * queues, 0, -1):
                while len(messages) < min(prefetch, left):
                    connection.drain_events(timeout=10)
                assert len(messages) == total("in_flight")
                messages.pop(0).ack()

    assert 6 * queues == total("delivered_total")


def test_every_queue_is_served_promptly_with_a_prefetch_of_one(url, key):
    consumed = queues_of(key, 3)
    messages: list[Message] = []
    with (
        Connection(url) as connection,
        Connection(url) as other,
        Consumer(connection.channel(), consumed, on_message=messages.append, prefetch_count=1),
    ):
        for queue in consumed * 2:
            with pytest.raises(TimeoutError):
                connection.drain_events(timeout=0)
            publish(other, [queue], 1)
            connection.drain_events(timeout=5)
            messages.pop().ack()


def test_cancelled_consumer_cancels_its_pending_requests(url, key, mk):
    """The connection may stay open, so a late message would be held but never processed."""
    (queue,) = queues_of(key, 1)
    with Connection(url) as connection:
        with Consumer(connection.channel(), [queue], on_message=print), pytest.raises(TimeoutError):
            connection.drain_events(timeout=0.1)

        publish(connection, [queue], 1)

        assert mk.queue(queue.name).take(wait=10) is not None


@pytest.mark.parametrize(
    "options",
    [
        {"expires": 0},
        {"expires": datetime.now(UTC) - timedelta(seconds=1)},
        {"expires": 0, "countdown": 3_600},
        {"expires": 3_600},
    ],
    ids=["at once", "a moment ago", "before it is due", "later"],
)
@pytest.mark.parametrize("protocol", [1, 2])
def test_cluster_keeps_a_task_with_expires_for_a_worker(app, key, mk, options, protocol):
    """Only a worker can report the task as revoked."""
    app.conf.task_protocol = protocol
    app.send_task("some", **options | ({"countdown": None} if protocol == 1 else {}))

    (task,) = mk.ask("queue.peek", {"queue": key}, changes=False)["messages"]

    assert task["expires_in_s"] is None


@pytest.mark.parametrize(
    ("options", "ttl"),
    [({"expiration": 60}, 60), ({"expires": 60, "delivery_mode": "transient"}, 60 + 86_400)],
    ids=["unknown to workers", "transient"],
)
def test_task_keeps_an_expiry_that_no_worker_enforces(app, key, mk, options, ttl):
    app.send_task("some", **options)

    (task,) = mk.ask("queue.peek", {"queue": key}, changes=False)["messages"]

    assert ttl - 30 < task["expires_in_s"] <= ttl


@pytest.mark.parametrize("body", [{"expires": "soon"}, [1], "text", b"\xff"])
def test_request_that_is_no_task_keeps_its_expiry(url, key, mk, body):
    with Connection(url) as connection:
        for seconds in (0, 60):
            connection.Producer().publish(body, routing_key=key, expiration=seconds, correlation_id="1")

    (request,) = mk.ask("queue.peek", {"queue": key}, changes=False)["messages"]

    assert 30 < request["expires_in_s"] <= 60


def test_task_waits_in_the_cluster_until_it_is_due_or_expires(app, key, mk):
    year = 365 * 86_400
    app.send_task("some", countdown=10, expires=20)
    app.send_task("some", countdown=year, expires=600)
    app.send_task("some", countdown=2 * year, expires=3 * year)

    tasks = mk.ask("queue.peek", {"queue": key, "state": "delayed"}, changes=False)["messages"]

    # The last time exceeds the cluster's limit, so the worker has to check it itself.
    assert [each["due_in_s"] for each in tasks] == pytest.approx([10, 600, year + 86_400], abs=5)
    assert {None} == {each["expires_in_s"] for each in tasks}


def test_the_eta_of_a_task_is_sent_as_a_date(app, monkeypatch):
    """An outage of the cluster would extend a delay."""
    sent = []
    monkeypatch.setattr("mufakat.sync.Queue.send", lambda self, message, **options: sent.append(options))
    eta = datetime.now(UTC) + timedelta(hours=8)

    app.send_task("some", eta=eta)
    app.send_task("some", eta=eta - timedelta(days=1))

    assert [(each["at"], each["delay"]) for each in sent] == [(eta, 0), (None, 0)]


@pytest.mark.parametrize("enable_utc", [True, False])
def test_a_naive_eta_is_sent_as_the_date_that_a_worker_reads(app, monkeypatch, enable_utc):
    sent = []
    monkeypatch.setattr("mufakat.sync.Queue.send", lambda self, message, **options: sent.append(options["at"]))
    app.conf.update(timezone="Asia/Jakarta", enable_utc=enable_utc)
    eta = datetime.now(UTC).replace(tzinfo=None) + timedelta(hours=12)

    app.send_task("some", eta=eta)

    assert [maybe_make_aware(eta, app.conf.timezone)] == sent


@pytest.mark.long
def test_purge_deletes_delayed_tasks(app, key, mk):
    app.send_task("some")
    app.send_task("some", countdown=3_600)

    assert 2 == app.control.purge()

    assert (0, 0) == (mk.queue(key).stats()["ready"], mk.queue(key).stats()["delayed"])


@pytest.mark.long
def test_anonymous_queue_creates_no_queue_in_the_cluster(url, mk, monkeypatch):
    """An anonymous queue must not outlive its program, even after a crash. Senders know it from `reply_to`."""
    monkeypatch.setattr(transient, "PAGE_MAX", 2)
    with Connection(url) as connection, Connection(url) as other:
        queue = Queue("", exclusive=True)(connection.default_channel)
        queue.declare()
        messages: list[Message] = []
        for number in range(5):
            other.Producer().publish(number, routing_key=queue.name)
        with Consumer(connection.default_channel, [queue], on_message=messages.append):
            for _ in range(5):
                connection.drain_events(timeout=5)
            messages[0].requeue()
            connection.drain_events(timeout=5)
            other.Producer().publish(5, routing_key=queue.name)
            connection.drain_events(timeout=5)

        assert [0, 1, 2, 3, 4, 0, 5] == [message.payload for message in messages]
        for message in messages[1:]:
            message.ack()
        assert queue.get() is None
        assert not mk.queue(queue.name).stats()["exists"]


#: Tokens with characters that are special in a URL, and tokens that look percent-encoded.
TOKENS = ["plain-token", "Qm/3+aB9x/Kz==", "p@ss:word#1?", "pa%2Fss12345", "pa%ss12345", "pa%0Ass12345"]


@pytest.mark.parametrize("token", TOKENS)
@pytest.mark.parametrize("typed", [str, lambda token: quote(token, safe="")], ids=["as it is", "encoded"])
async def test_token_in_the_url_works_with_and_without_percent_encoding(token, typed):
    class Node(ScriptedNode):
        async def _stream(self, request: web.Request) -> web.WebSocketResponse:
            if request.headers.get("Authorization") != f"Bearer {token}":
                raise web.HTTPUnauthorized
            return await super()._stream(request)

    node = Node(
        queue_stats={"ready": 7, "settings": {"labels": {}}}, queue_list={"queues": [], "next": None}, queue_config={}
    )
    await node.start()
    try:
        with Connection(f"mufakat://:{typed(token)}@{node.address.removeprefix('http://')}//") as connection:
            assert 7 == await asyncio.to_thread(lambda: connection.SimpleQueue("q").qsize())
    finally:
        await asyncio.to_thread(connection.transport.site.close)
        await node.close()


@pytest.mark.parametrize("token", TOKENS)
@pytest.mark.parametrize("scheme", ["mufakat://", "mufakat+https://"])
def test_printed_connection_details_hide_the_token(scheme, token):
    address = f"{scheme}:{token}@a:8000,b:8000//"
    for connection in Connection(address), Connection(address).clone(), Connection(address).clone().clone():
        info = connection.info()

        assert f"{scheme.removeprefix('mufakat+')}:**@a:8000,b:8000//" == connection.as_uri()
        # `celery inspect stats` prints all other fields.
        assert token == info.pop("password")
        assert token not in repr((info, connection))
        assert token in connection.as_uri(include_password=True)
    with_option = Connection(f"{scheme}a:8000//", transport_options={"token": token})
    assert token == with_option.info().pop("password")
    assert {} == with_option.info()["transport_options"]


def test_connecting_fails_if_no_node_is_reachable(nowhere):
    """Regression: a worker with a wrong address logged "Connected to", and a lost connection ten seconds later."""
    with Connection(url_of(nowhere)) as connection:
        with pytest.raises(OperationalError, match=r"No node can be reached .*refused"):
            connection.ensure_connection(max_retries=1, interval_start=0)
        assert not connection.connected


def test_result_is_sent_through_the_cache_or_a_queue_as_the_sender_expects(url, mk, key):
    waits = str(uuid3(NAMESPACE_DNS, key))
    with Connection(url) as connection:
        producer = connection.Producer()
        producer.publish("task", routing_key=key, reply_to=waits)
        (asks,) = mk.ask("queue.peek", {"queue": key}, changes=False)["messages"]

        producer.publish("told", routing_key=asks["payload"]["properties"]["reply_to"])
        producer.publish("queued", routing_key=waits)

        results = Queue(waits, auto_delete=True)(connection.default_channel)
        results.declare()
        assert "told" == results.get(no_ack=True).payload
    assert mk.queue(waits).stats()["ready"] == 1


@pytest.mark.parametrize("make_uuid", [uuid3, uuid5])
@pytest.mark.parametrize("is_bound", [False, True])
@pytest.mark.parametrize("auto_delete", [False, True])
def test_queue_named_like_a_result_queue_gets_messages_and_replies(url, key, make_uuid, is_bound, auto_delete):
    name = str(make_uuid(NAMESPACE_DNS, key))
    queue = Queue(name, Exchange(key if is_bound else ""), routing_key=name, auto_delete=auto_delete)
    with Connection(url) as sender, Connection(url) as receiver:
        publish(sender, [queue], 1)
        sender.Producer().publish("request", routing_key=key, reply_to=name)
        request = receiver.default_channel.basic_get(key, no_ack=True)
        receiver.Producer().publish("reply", routing_key=request.properties["reply_to"])

        assert {0, "reply"} == {message.payload for message in received(receiver, queue, 2)}


@pytest.mark.parametrize("value", ["half \ud83d", "caf\udce9.txt", float("inf")], ids=ascii)
@pytest.mark.parametrize("kind", ["direct", "fanout"])
def test_header_that_json_cannot_carry_arrives_unchanged(url, key, kind, value):
    queue = Queue(key, Exchange(key, kind), routing_key=key)
    messages = []
    with Connection(url) as connection, Consumer(connection, [queue], on_message=messages.append):
        # A broadcast reaches only a consumer that already listens.
        while not messages:
            connection.Producer().publish([value], exchange=queue.exchange, routing_key=key, headers={"a": value})
            with suppress(TimeoutError):
                connection.drain_events(timeout=0.1)

    assert ([value], {"a": value}) == (messages[0].payload, messages[0].headers)


def test_transport_refuses_eventlet_before_it_connects(url, monkeypatch):
    monkeypatch.setitem(sys.modules, "eventlet.patcher", SimpleNamespace(is_monkey_patched="thread".__eq__))

    with pytest.raises(RuntimeError, match="does not support eventlet"):
        Connection(url).as_uri()


def test_visibility_timeout_above_the_limit_of_the_cluster_is_lowered(url, key):
    (queue,) = queues_of(key, 1)
    with Connection(url, transport_options={"visibility_timeout": 86_400}) as connection:
        publish(connection, [queue], 1)

        assert [0] == [message.payload for message in received(connection, queue, 1)]
        assert VISIBILITY_MS_MAX / 1000 == connection.transport.visibility


def test_consumer_raises_if_the_cluster_calls_its_subscription_invalid(url, key, monkeypatch):
    monkeypatch.setattr(mufakat.celery, "VISIBILITY_SECONDS_MAX", 86_400)
    with (
        Connection(url, transport_options={"visibility_timeout": 86_400}) as connection,
        pytest.raises(mufakat.Refused, match="visibility"),
    ):
        received(connection, queues_of(key, 1)[0], 1)


def test_polling_skips_a_foreign_message_and_keeps_it_as_a_dead_letter(url, mk, key):
    mk.queue(key).send({"from": "curl"})
    with Connection(url) as connection, connection.SimpleQueue(key) as queue:
        queue.put("ours")

        assert "ours" == queue.get_nowait().payload

    (letter,) = wait_until(mk.queue(key).dead.list)
    assert letter.reason.startswith("the message cannot be decoded")


def test_busy_channel_does_not_starve_another_one(url, key):
    busy, quiet = queues_of(key, 2)
    order = []

    def on_message(message):
        order.append(message.delivery_info["routing_key"])
        message.ack()

    with Connection(url) as connection:
        publish(connection, [busy], 20)
        publish(connection, [quiet], 2)
        channels = [connection.channel(), connection.channel()]
        for channel, queue, count in zip(channels, (busy, quiet), (20, 2), strict=True):
            Consumer(channel, [queue], on_message=on_message, prefetch_count=count).consume()
        for channel, count in zip(channels, (20, 2), strict=True):
            assert not channel.has_delivered()
            wait_until(lambda channel=channel, count=count: len(channel._prefetcher._buffer) == count)
        for _ in range(4):
            connection.drain_events(timeout=10)

    assert sorted(order) == ["0", "0", "1", "1"]


def test_lower_prefetch_limit_applies_at_once_and_get_finds_prefetched_messages(url, key, mk):
    (queue,) = queues_of(key, 1)
    with Connection(url) as connection:
        publish(connection, [queue], 5)
        with Consumer(connection.channel(), [queue], prefetch_count=5) as consumer:
            consumer.channel.has_delivered()
            wait_until(lambda: len(consumer.channel._prefetcher._buffer) == 5)
            first = consumer.channel.basic_get(queue.name)

            consumer.qos(prefetch_count=1)

            wait_until(lambda: mk.queue(queue.name).stats()["in_flight"] == 1)
            assert first.decode() == 0


@pytest.mark.long
def test_unacknowledged_message_becomes_a_dead_letter_at_its_expiration(node, key, mk):
    with Connection(url_of(node)) as connection:
        queue = connection.SimpleQueue(key)
        queue.put("half done", expiration=2)
        queue.get(timeout=WITHIN_SECONDS)

    wait_until(lambda: mk.queue(key).stats()["dead"] == 1)
