"""Tests the limits and cost of message groups. `test_machine_random` covers their delivery order."""

from typing import Any

import pytest

from mufakat_server.services.base.replicated.versions import FIFO_SINCE
from mufakat_server.services.queue.replicated.model.commands import Ack, Configure, Dequeue, Enqueue, EnqueueBatch
from tests.helpers import count_instructions
from tests.services.queue.driver import Driver


def put_in(queue: Driver, *groups: str) -> None:
    """Enqueues one message for each given message group. The payload is the index of the message."""
    for place, group in enumerate(groups):
        queue(Enqueue("q", b"%d" % place, group=group))


def take(queue: Driver, count: int = 1, **more: Any) -> list[dict[str, Any]]:
    return queue(Dequeue("q", count, **more))["messages"]


def payloads(messages: list[dict[str, Any]]) -> list[int]:
    return [int(each["payload"]) for each in messages]


@pytest.mark.parametrize(("version", "delivered"), [(FIFO_SINCE - 1, [1]), (FIFO_SINCE, [])])
def test_delayed_message_blocks_its_group_in_a_fifo_queue_of_a_new_log_version(queue, version, delivered):
    queue.version = version
    queue(Enqueue("orders.fifo", b"0", delay_ms=9_000, group="g"))
    queue(Enqueue("orders.fifo", b"1", group="g"))

    assert payloads(queue(Dequeue("orders.fifo"))["messages"]) == delivered


@pytest.mark.parametrize(
    ("name", "groups", "delays_ms", "first", "later"),
    [("q", "aba", (9_000, 0, 0), [1, 2], [0]), ("q.fifo", "aaaab", (0, 9_000, 1_000, 0, 0), [0, 4], [1, 2, 3])],
)
def test_delayed_message_in_a_batch_does_not_change_the_order(queue, name, groups, delays_ms, first, later):
    """The message does not move its message group forward. In a FIFO queue, it blocks only later messages."""
    messages = tuple((name, b"%d" % place, 0, delay_ms, 0) for place, delay_ms in enumerate(delays_ms))
    queue(EnqueueBatch(messages, tuple((group, "", False, b"") for group in groups)))

    for expected, after_ms in ((first, 0), (later, 9_000)):
        delivered = queue(Dequeue(name, 9, several=True), after_ms)["messages"]
        assert payloads(delivered) == expected
        for each in delivered:
            queue(Ack(int(each["msg_id"])))


def test_consumer_blocked_by_a_message_group_gets_no_in_flight_limit_error(queue):
    queue.machine.limits.set([("in_flight_per_queue_max", 1)])
    put_in(queue, "a", "a")
    take(queue)

    assert queue(Dequeue("q", waits=True)) == {"waiting": True}


def test_expired_messages_of_a_message_group_are_dropped_together(queue):
    """Otherwise each message would need its own log entry, and consumers would see an empty queue in the meantime."""
    queue(Configure("q", message_ttl_ms=10_000))
    put_in(queue, *["a"] * 100)
    queue.advance(9_000)
    put_in(queue, "a")
    queue.time_ms += 2_000

    assert payloads(take(queue)) == [0]
    assert queue.machine.store.queues["q"].counters.expired == 100


@pytest.mark.parametrize(
    "name", [lambda place: f"group{place}", lambda place: "one"], ids=["many groups", "one large group"]
)
def test_request_cost_is_independent_of_the_message_group_backlog(name):
    """Measures enqueue, delivery and ack with a backlog of 1,000 and of 10,000 messages."""

    def cost(there: int) -> int:
        queue = Driver()
        more = tuple((name(place), "", False, b"") for place in range(there))
        queue(EnqueueBatch((("q", b"1", 0, 0, 0),) * there, more))
        (first,) = take(queue)

        def go_on() -> None:
            queue(Enqueue("q", b"1", group="new"))
            queue(Ack(int(first["msg_id"])))
            queue(Ack(int(take(queue)[0]["msg_id"])))

        return count_instructions(go_on)

    assert cost(10_000) < 1.1 * cost(1_000)
