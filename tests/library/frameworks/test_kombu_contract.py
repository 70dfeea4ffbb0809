"""Runs the same kombu steps on Mufakat and on Redis.

`either(mufakat=..., redis=...)` marks a difference. docs/reference/python-rules.md lists these differences.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from queue import Empty
from typing import Any
from uuid import uuid4

import pytest
from kombu import Connection, Consumer, Exchange, Message, Queue, binding
from kombu.exceptions import ChannelError
from kombu.transport.virtual.base import UndeliverableWarning
from kombu.transport.virtual.exchange import TopicExchange

import mufakat.celery  # noqa: F401 makes mufakat:// known
from tests.cluster.tools import wait_until
from tests.library.brokers import BROKERS, declared, redis_server, url_of

pytestmark = pytest.mark.parametrize("broker", BROKERS, scope="module")


@pytest.fixture(scope="module")
def url(broker: str, node: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if broker == "mufakat":
        yield url_of(node)
    else:
        with redis_server(tmp_path_factory.mktemp("redis")) as address:
            yield address


@pytest.fixture
def either(broker: str) -> Callable[..., Any]:
    return lambda **values: values[broker]


def connect(url: str, **options: Any) -> Connection:
    # Closing a Redis connection waits for its blocking read, which takes `polling_interval`.
    return Connection(url, transport_options={"polling_interval": 0.05, **options})


@pytest.fixture
def one(url: str) -> Iterator[Connection]:
    with connect(url) as connection:
        yield connection


@pytest.fixture
def two(url: str) -> Iterator[Connection]:
    """A second connection. It shares no declarations with `one`, so it represents another program."""
    with connect(url) as connection:
        yield connection


@pytest.fixture
def name() -> str:
    return uuid4().hex


@pytest.fixture
def queue(one: Connection, name: str) -> Queue:
    """A queue that `one` has bound to a direct exchange with the key `k`."""
    return declared(one, Queue(name, Exchange(f"{name}-exchange"), "k"))


def send(connection: Connection, queue: Queue, *bodies: Any, key: str = "k", **options: Any) -> None:
    """Publishes to the exchange of the queue by its name, without declaring anything."""
    for body in bodies:
        connection.Producer().publish(body, exchange=queue.exchange.name, routing_key=key, **options)


def emptied(queue: Queue) -> list[Any]:
    """Removes all messages from the queue, and returns their payloads."""
    return [message.payload for message in iter(lambda: queue.get(no_ack=True), None)]


def size_of(connection: Connection, queue: str) -> int | str:
    """Returns the message count of a passive declaration, or its error code."""
    try:
        return connection.default_channel.queue_declare(queue, passive=True).message_count
    except ChannelError as error:
        return error.reply_code


def drain(connection: Connection, messages: list[Message], count: int) -> list[Any]:
    """Receives until `messages` has `count` items, and returns their payloads."""
    while len(messages) < count:
        connection.drain_events(timeout=10)
    return [message.payload for message in messages]


# Exchanges and bindings


def test_direct_exchange_routes_for_a_sender_that_declared_nothing(one, two, queue):
    second = declared(one, Queue(f"{queue.name}-2", [binding(queue.exchange, "k"), binding(queue.exchange, "j")]))

    send(two, queue, "both")
    send(two, queue, "second", key="j")
    send(two, queue, "nobody", key="k.j")

    assert (["both"], ["both", "second"]) == (emptied(queue), emptied(second))
    assert sorted([(queue.name, "k"), (second.name, "j"), (second.name, "k")]) == sorted(
        (row[2], row[0]) for row in two.default_channel.get_table(queue.exchange.name)
    )


def test_next_message_uses_a_new_binding_of_a_program_that_has_exited(url, one, queue):
    send(one, queue, "before")
    with connect(url) as other:
        late = declared(other, Queue(f"{queue.name}-late", queue.exchange, "k"))

    send(one, queue, "after")

    assert (["before", "after"], ["after"]) == (emptied(queue), emptied(late(one.default_channel)))


@pytest.mark.parametrize(
    ("patterns", "expected"),
    [
        (["a.b"], ["a.b"]),
        (["a.*"], ["a.b", "a.c"]),
        (["*.b"], ["a.b", "x.b"]),
        # In AMQP, `a.#` also matches `a`. kombu's patterns do not.
        (["a.#"], ["a.b", "a.c", "a.b.c"]),
        (["#"], ["a", "a.b", "a.c", "a.b.c", "x.b", "axb"]),
        (["a.*", "*.b"], ["a.b", "a.c", "x.b"]),
    ],
    ids=str,
)
def test_topic_exchange_sends_one_copy_if_any_pattern_matches(one, two, name, patterns, expected):
    if "a.*" in patterns and TopicExchange.wildcards["*"].startswith(".*"):
        pytest.skip("in this old version of kombu, `*` matches several words")
    topic = Exchange(name, "topic")
    queue = declared(one, Queue(name, [binding(topic, pattern) for pattern in patterns]))

    for key in "a", "a.b", "a.c", "a.b.c", "x.b", "axb":
        two.Producer(exchange=topic).publish(key, routing_key=key)

    assert expected == emptied(queue)


def test_sender_need_not_know_that_the_exchange_is_a_topic(one, two, name, either):
    queue = declared(one, Queue(name, Exchange(name, "topic"), "a.#"))

    send(two, queue, 1, key="a.b")

    assert either(mufakat=[1], redis=[]) == emptied(queue)


def test_unroutable_message_is_dropped_without_an_error(one, queue):
    send(one, queue, 1, key="unknown", mandatory=True)
    one.Producer().publish(2, exchange=f"{queue.name}-missing", routing_key=queue.name)

    assert [] == emptied(queue)


def test_unroutable_message_goes_to_the_deadletter_queue(url, queue):
    with connect(url, deadletter_queue=f"{queue.name}-lost") as connection:
        with pytest.warns(UndeliverableWarning, match="binding key 'unknown'"):
            send(connection, queue, 1, key="unknown")

        assert [1] == emptied(Queue(f"{queue.name}-lost", channel=connection.default_channel))


def test_unbind_removes_one_binding_for_all_programs(one, two, queue, either):
    """kombu's Redis transport never removes the binding from Redis."""
    queue.bind_to(queue.exchange, "j")

    queue(two.default_channel).unbind_from(queue.exchange, "k")
    send(one, queue, "unbound")
    send(one, queue, "bound", key="j")

    assert either(mufakat=["bound"], redis=["unbound", "bound"]) == emptied(queue)


def test_deleting_an_exchange_removes_its_bindings_and_keeps_the_messages(two, queue, either):
    send(two, queue, "before")

    queue.exchange.delete()
    send(two, queue, "after")

    assert either(mufakat=["before"], redis=["before", "after"]) == emptied(queue)


def test_passive_declaration_of_an_exchange(one, two, queue, either):
    def outcome(connection: Connection, exchange: str) -> str:
        try:
            Exchange(exchange, channel=connection.default_channel).declare(passive=True)
        except ChannelError as error:
            return error.reply_code
        return "exists"

    assert ("exists", "404") == (outcome(one, queue.exchange.name), outcome(one, f"{queue.name}-missing"))
    assert either(mufakat="exists", redis="404") == outcome(two, queue.exchange.name)


def listening(sender: Connection, exchange: Exchange, inboxes: dict[Connection, list[Message]]) -> None:
    """Broadcasts "ready" until each connection has received it. Both brokers subscribe in the background."""

    def have_all_received() -> bool:
        sender.Producer(exchange=exchange).publish("ready")
        for connection in inboxes:
            with suppress(TimeoutError):
                connection.drain_events(timeout=0.05)
        return all(inboxes.values())

    wait_until(have_all_received)


def broadcasts(connection: Connection, messages: list[Message]) -> list[Any]:
    """Receives until the broadcast "end", and returns the payloads other than "ready"."""
    while messages[-1].payload != "end":
        connection.drain_events(timeout=10)
    return [message.payload for message in messages if message.payload != "ready"]


def test_fanout_reaches_each_current_consumer(url, one, two, name, either):
    fanout = Exchange(name, "fanout")
    inboxes: dict[Connection, list[Message]] = {one: [], two: []}
    queues = [declared(each, Queue(f"{name}-{number}", fanout)) for number, each in enumerate(inboxes)]
    with connect(url) as sender, connect(url) as undeclared:
        sender.Producer(exchange=fanout).publish("too early")
        for queue, messages in zip(queues, inboxes.values(), strict=True):
            Consumer(queue.channel, [queue], on_message=messages.append, no_ack=True).consume()
        listening(sender, fanout, inboxes)

        sender.Producer(exchange=fanout).publish("declared")
        undeclared.Producer().publish("by name", exchange=name, routing_key="any")
        sender.Producer(exchange=fanout).publish("end")

        expected = either(mufakat=["declared", "by name", "end"], redis=["declared", "end"])
        assert [expected, expected] == [broadcasts(*each) for each in inboxes.items()]


# Queues


def test_passive_declaration_of_a_missing_queue_fails_with_404(one, name):
    with pytest.raises(ChannelError, match=rf"\(404\) NOT_FOUND - no queue '{name}'"):
        Queue(name, channel=one.default_channel).queue_declare(passive=True)

    assert "404" == size_of(one, name), "the first attempt has not created the queue"


def test_passive_declaration_of_an_empty_queue(one, two, queue, either):
    """Redis has no empty lists."""
    assert either(mufakat=(0, 0), redis=("404", "404")) == (size_of(one, queue.name), size_of(two, queue.name))


def test_declaration_counts_the_ready_messages(one, two, queue):
    send(one, queue, 1, 2, 3)
    queue.get()

    assert (queue.name, 2, 0) == tuple(queue.queue_declare())
    assert 2 == size_of(two, queue.name)


def test_purge_keeps_the_binding_and_the_unacknowledged_messages(one, queue):
    assert not queue.purge(), "a declared queue has had no message yet"
    send(one, queue, 1, 2, 3)
    held = queue.get()

    assert (2, 0) == (queue.purge(), queue.purge())

    held.requeue()
    send(one, queue, 4)
    assert [1, 4] == emptied(queue)


def test_delete_removes_the_messages_and_the_bindings(one, two, queue):
    send(one, queue, 1)

    queue.delete()
    send(one, queue, 2)
    send(two, queue, 3)

    assert ("404", "404") == (size_of(one, queue.name), size_of(two, queue.name))

    queue.declare()
    send(two, queue, 4)
    assert [4] == emptied(queue)


def test_program_can_delete_a_queue_that_it_has_not_declared(one, two, queue, either):
    send(one, queue, 1)

    two.default_channel.queue_delete(queue.name)
    send(one, queue, 2)

    assert either(mufakat=[], redis=[1, 2]) == emptied(queue)


def test_delete_if_empty_keeps_a_queue_with_messages(one, queue):
    send(one, queue, 1)

    queue.delete(if_empty=True)
    send(one, queue, 2)
    assert [1, 2] == emptied(queue)

    queue.delete(if_empty=True)
    send(one, queue, 3)
    assert "404" == size_of(one, queue.name)


def test_delete_if_unused_keeps_a_queue_with_a_consumer(one, two, queue, either):
    send(one, queue, 1)
    with Consumer(one.default_channel, [queue], on_message=print):
        queue.delete(if_unused=True)
        assert either(mufakat=1, redis="404") == size_of(two, queue.name)

    queue.delete(if_unused=True)
    assert "404" == size_of(two, queue.name)


def test_exclusive_queue_ends_with_its_connection(url, one, name, either):
    with connect(url) as other:
        queue = declared(other, Queue(name, Exchange(f"{name}-exchange"), "k", exclusive=True))
        send(one, queue, 1)
        assert 1 == size_of(one, name)

    send(one, queue, 2)

    assert either(mufakat="404", redis=2) == size_of(one, name)


def test_anonymous_queue_receives_from_an_exchange(one, two, name):
    queue = declared(one, Queue("", Exchange(name), "k", exclusive=True))

    send(two, queue, 1, 2)

    assert [1, 2] == emptied(queue)


# Deliveries


def is_redelivered(message: Message) -> bool:
    return bool(message.delivery_info.get("redelivered"))


def test_message_keeps_its_properties(one, queue):
    send(one, queue, {"n": 1}, headers={"a": [1], "eta": "soon"}, correlation_id="c", reply_to="r", priority=3)

    message = queue.get()

    assert ({"n": 1}, {"a": [1], "eta": "soon"}) == (message.payload, message.headers)
    assert ["c", "r", 3] == [message.properties[each] for each in ("correlation_id", "reply_to", "priority")]
    assert [queue.exchange.name, "k"] == [message.delivery_info[each] for each in ("exchange", "routing_key")]
    assert not is_redelivered(message)


def test_date_in_a_header(one, queue):
    date = datetime(2030, 1, 2, tzinfo=UTC)

    send(one, queue, 1, headers={"date": date})

    assert date == queue.get().headers["date"]


@pytest.mark.parametrize(
    ("body", "options"),
    [
        ({"text": "ü\0", "date": datetime(2030, 1, 2, tzinfo=UTC)}, {"serializer": "json"}),
        ({"pair": (1, 2), "set": {3}}, {"serializer": "pickle"}),
        ({"bytes": b"\xff"}, {"serializer": "msgpack"}),
        ({"list": [1, None]}, {"serializer": "yaml"}),
        (b"\xff\0", {"content_type": "application/data", "content_encoding": "binary"}),
        ("text" * 100, {"compression": "zlib"}),
    ],
    ids=["json", "pickle", "msgpack", "yaml", "bytes", "zlib"],
)
def test_body_survives_each_serializer(one, queue, body, options):
    send(one, queue, body, **options)

    assert body == queue.get(accept=["json", "pickle", "msgpack", "yaml", "application/data", "text/plain"]).payload


def test_closing_a_connection_returns_only_its_open_messages(url, one, queue, either):
    send(one, queue, "acknowledged", "rejected", "automatic", "open")
    with connect(url) as other:
        same = queue(other.default_channel)
        same.get().ack()
        same.get().reject()
        same.get(no_ack=True)
        same.get()

    (message,) = iter(queue.get, None)
    assert ("open", either(mufakat=False, redis=True)) == (message.payload, is_redelivered(message))


def test_requeued_message_is_marked_as_redelivered(one, queue, either):
    send(one, queue, 1, 2)

    queue.get().requeue()

    expected = either(mufakat=[(1, True), (2, False)], redis=[(2, False), (1, True)])
    assert expected == [(message.payload, is_redelivered(message)) for message in iter(queue.get, None)]


def test_requeued_message_returns_only_to_its_own_queue(one, queue, either):
    """kombu's Redis transport publishes the message again."""
    second = declared(one, Queue(f"{queue.name}-2", queue.exchange, "k"))
    send(one, queue, 1)

    queue.get().requeue()

    assert ([1], either(mufakat=[1], redis=[1, 1])) == (emptied(queue), emptied(second))


def test_recover_redelivers_the_unacknowledged_messages(one, queue):
    send(one, queue, 1, 2, 3)
    done, _, _ = queue.get(), queue.get(), queue.get()
    done.ack()

    one.default_channel.basic_recover(requeue=True)

    assert [(2, True), (3, True)] == sorted((each.payload, is_redelivered(each)) for each in iter(queue.get, None))
    with pytest.raises(NotImplementedError):
        one.default_channel.basic_recover(requeue=False)


@pytest.mark.long
def test_prefetch_limits_the_unacknowledged_messages(one, two, queue):
    send(one, queue, *range(6))
    messages: list[Message] = []
    with Consumer(one.channel(), [queue], on_message=messages.append, prefetch_count=2) as consumer:
        assert [0, 1] == drain(one, messages, 2)
        with pytest.raises(TimeoutError):
            one.drain_events(timeout=0.1)
        assert 4 == size_of(two, queue.name)

        messages[0].ack()
        assert [0, 1, 2] == drain(one, messages, 3)
        assert 3 == size_of(two, queue.name)

        consumer.qos(prefetch_count=0)
        assert [*range(6)] == drain(one, messages, 6)


def test_order_of_priorities(one, queue, either):
    for priority in 3, 0, 9, 6:
        send(one, queue, priority, priority=priority)

    assert either(mufakat=[9, 6, 3, 0], redis=[0, 3, 6, 9]) == emptied(queue)


def test_expired_message(one, queue, either):
    send(one, queue, "expired", expiration=0.05)
    send(one, queue, "valid", expiration=600)

    wait_until(lambda: size_of(one, queue.name) == either(mufakat=1, redis=2))

    assert either(mufakat=["valid"], redis=["expired", "valid"]) == emptied(queue)


def test_simple_queue_connects_two_programs(one, two, name):
    with one.SimpleQueue(name) as sending, two.SimpleQueue(name) as receiving:
        for number in range(3):
            sending.put({"n": number})
        assert 3 == receiving.qsize()
        assert {"n": 0} == receiving.get_nowait().payload
        assert 2 == sending.clear()
        with pytest.raises(Empty):
            receiving.get(timeout=0.05)

        sending.put("last")
        assert "last" == receiving.get(timeout=10).payload
