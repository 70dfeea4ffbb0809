"""The transport `mufakat://` as programs of kombu see it, without a Celery worker."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import quote
from uuid import NAMESPACE_DNS, uuid3

import pytest
from aiohttp import web
from celery import Celery
from kombu import Connection, Consumer, Exchange, Message, Queue
from kombu.exceptions import OperationalError

import mufakat.celery  # noqa: F401 makes mufakat:// known
from mufakat import _celery_told, sync
from tests.library.scripted import ScriptedNode


@pytest.fixture
def url(node: str) -> str:
    return f"mufakat://{node.removeprefix('http://')}//"


@pytest.fixture
def mk(node: str) -> Iterator[sync.Client]:
    with sync.connect(node) as client:
        yield client


@pytest.fixture
def app(url: str, key: str) -> Iterator[Celery]:
    """Sends tasks to a queue of this test, where no worker is."""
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
    """So many messages, none of which is acknowledged."""
    messages: list[Message] = []
    with Consumer(connection.channel(), [queue], on_message=messages.append, **options):
        while len(messages) < count:
            connection.drain_events(timeout=10)
    return messages


def test_a_connection_that_is_closed_gives_back_what_it_had(url, key, mk):
    (queue,) = queues_of(key, 1)
    with Connection(url, transport_options={"visibility_timeout": 3_600}) as first:
        publish(first, [queue], 4)
        done, refused, *_ = received(first, queue, 4)
        done.ack()
        refused.reject()

    with Connection(url) as second:
        messages = received(second, queue, 2)
        assert [2, 3] == sorted(message.payload for message in messages)
        # Nobody had begun them, so they have as many tries as before.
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


def test_a_forked_process_gives_back_nothing_that_its_parent_has(url, key):
    command = [sys.executable, "-c", FORKS, url, key]

    assert "1\n" == subprocess.run(command, timeout=30, check=True, stdout=subprocess.PIPE, text=True).stdout


@pytest.mark.parametrize(("queues", "prefetch"), [(1, 2), (2, 1), (2, 3), (12, 4)])
def test_a_consumer_never_has_more_than_it_may_over_all_its_queues(url, key, mk, queues, prefetch):
    """What it was given beyond that went back, and was a dead letter after 20 times, though nobody had begun it."""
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


def test_a_message_of_any_queue_comes_soon_where_there_is_room_for_one(url, key):
    """Queues that are empty take turns."""
    consumed = queues_of(key, 3)
    messages: list[Message] = []
    with (
        Connection(url) as connection,
        Connection(url) as other,
        Consumer(connection.channel(), consumed, on_message=messages.append, prefetch_count=1),
    ):
        for queue in consumed * 2:
            with pytest.raises(TimeoutError):
                connection.drain_events(timeout=0.1)
            publish(other, [queue], 1)
            connection.drain_events(timeout=5)
            messages.pop().ack()


def test_a_consumer_that_ends_withdraws_what_it_asked_for(url, key, mk):
    """Its connection may stay open, and nobody would look at what comes."""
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
        {"expires": 5, "countdown": 10},
    ],
    ids=["at once", "a moment ago", "before it is due"],
)
def test_a_task_that_is_never_to_run_is_not_sent(app, key, mk, options):
    """A broker drops it. It is no error of whoever sends it."""
    app.send_task("some", **options)

    assert not mk.queue(key).stats()["exists"]


def test_a_task_waits_in_the_cluster_until_it_is_due_or_expires(app, key, mk):
    year = 365 * 86_400
    app.send_task("some", countdown=10, expires=20)
    app.send_task("some", countdown=2 * year, expires=3 * year)

    first, second = mk.ask("queue.peek", {"queue": key, "state": "delayed"}, changes=False)["messages"]

    assert (9, 19) < (first["due_in_s"], first["expires_in_s"]) <= (10, 20)
    # The cluster keeps nothing for longer. A worker looks at the times of the task itself.
    assert second["due_in_s"] > year
    assert second["expires_in_s"] is None


def test_the_eta_of_a_task_is_sent_as_a_date(app, monkeypatch):
    """An outage of the cluster would extend a delay."""
    sent = []
    monkeypatch.setattr("mufakat.sync.Queue.send", lambda self, message, **options: sent.append(options))
    eta = datetime.now(UTC) + timedelta(hours=8)

    app.send_task("some", eta=eta)
    app.send_task("some", eta=eta - timedelta(days=1))

    assert [(each["at"], each["delay"]) for each in sent] == [(eta, 0), (None, 0)]


def test_a_purge_drops_tasks_that_wait_for_their_time(app, key, mk):
    app.send_task("some")
    app.send_task("some", countdown=3_600)

    assert 2 == app.control.purge()

    assert (0, 0) == (mk.queue(key).stats()["ready"], mk.queue(key).stats()["delayed"])


def test_an_exclusive_queue_goes_with_its_connection(url, key, mk):
    with Connection(url) as connection:
        queue = Queue(key, exclusive=True)(connection.default_channel)
        queue.declare()
        connection.Producer().publish(1, routing_key=key)
        assert mk.queue(key).stats()["exists"]

    assert not mk.queue(key).stats()["exists"]


def test_a_queue_without_a_name_is_none_of_the_cluster(url, mk, monkeypatch):
    """It goes with its program, however that ends. Others know it by `reply_to`."""
    monkeypatch.setattr(_celery_told, "PAGE_MAX", 2)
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


#: Tokens with all that means something in an address, and one that looks as if it were encoded.
TOKENS = ["plain-token", "Qm/3+aB9x/Kz==", "p@ss:word#1?", "pa%2Fss12345", "pa%ss12345", "pa%0Ass12345"]


@pytest.mark.parametrize("token", TOKENS)
@pytest.mark.parametrize("typed", [str, lambda token: quote(token, safe="")], ids=["as it is", "encoded"])
async def test_a_token_in_the_address_is_the_same_encoded_and_as_it_is(token, typed):
    class Node(ScriptedNode):
        async def _stream(self, request: web.Request) -> web.WebSocketResponse:
            if request.headers.get("Authorization") != f"Bearer {token}":
                raise web.HTTPUnauthorized
            return await super()._stream(request)

    node = Node(queue_stats={"ready": 7})
    await node.start()
    try:
        with Connection(f"mufakat://:{typed(token)}@{node.address.removeprefix('http://')}//") as connection:
            assert 7 == await asyncio.to_thread(lambda: connection.SimpleQueue("q").qsize())
    finally:
        await asyncio.to_thread(connection.transport.site.close)
        await node.close()


@pytest.mark.parametrize("token", TOKENS)
@pytest.mark.parametrize("scheme", ["mufakat://", "mufakat+https://"])
def test_nothing_that_is_printed_shows_a_token(scheme, token):
    address = f"{scheme}:{token}@a:8000,b:8000//"
    for connection in Connection(address), Connection(address).clone(), Connection(address).clone().clone():
        info = connection.info()

        assert f"{scheme.removeprefix('mufakat+')}:**@a:8000,b:8000//" == connection.as_uri()
        # `celery inspect stats` prints the rest of this.
        assert token == info.pop("password")
        assert token not in repr((info, connection))
        assert token in connection.as_uri(include_password=True)
    with_option = Connection(f"{scheme}a:8000//", transport_options={"token": token})
    assert token == with_option.info().pop("password")
    assert {} == with_option.info()["transport_options"]


def test_nobody_is_told_that_he_is_connected_where_no_node_is():
    """A worker with a wrong address said "Connected to", and ten seconds later that the connection was lost."""
    with Connection("mufakat://127.0.0.1:9//") as connection:
        with pytest.raises(OperationalError, match=r"No node can be reached .*refused"):
            connection.ensure_connection(max_retries=1, interval_start=0)
        assert not connection.connected


def test_a_result_comes_as_the_program_awaits_it_that_sent_the_task(url, mk, key):
    """One with an earlier release of the library waits for a message in a queue. Its workers may be newer."""
    waits = str(uuid3(NAMESPACE_DNS, key))
    with Connection(url) as connection:
        producer = connection.Producer()
        producer.publish("task", routing_key=key, reply_to=waits)
        (asks,) = mk.ask("queue.peek", {"queue": key}, changes=False)["messages"]

        producer.publish("told", routing_key=asks["payload"]["properties"]["reply_to"])
        producer.publish("queued", routing_key=waits)

        assert "told" == connection.default_channel.basic_get(waits, no_ack=True).payload
    assert mk.queue(waits).stats()["ready"] == 1
