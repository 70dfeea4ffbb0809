"""Tests that a redriven or moved message keeps its `dedup_id` and goes to the end of its message group."""

from collections.abc import Callable

import pytest

from mufakat_server.services.queue.replicated import queries
from mufakat_server.services.queue.replicated.commands import (
    Ack,
    Cancel,
    Configure,
    Dequeue,
    Enqueue,
    Redrive,
    Reject,
)
from mufakat_server.services.queue.replicated.contents import REQUEUE_SINCE
from tests.services.queue.driver import Driver
from tests.services.queue.test_move_commands import begin, go_on, put, ready

ONCE = Enqueue("q", b"1", dedup_id="index", until_done=True)

#: A function that sends the dead letters of `q` back to `q`.
Requeue = Callable[[Driver], object]

WAYS = pytest.mark.parametrize(
    ("dead_letter_queue", "requeue"),
    [("", lambda queue: queue(Redrive("q"))), ("dead", lambda queue: go_on(queue, begin(queue)))],
    ids=["redrive", "move from a dead letter queue"],
)


def reject_next(queue: Driver) -> None:
    (delivery,) = queue(Dequeue("q"))["messages"]
    queue(Reject(int(delivery["msg_id"])))


def with_two_holders(queue: Driver, dead_letter_queue: str, requeue: Requeue) -> Driver:
    """Message 1 fails, message 2 reserves its id, and message 1 is requeued. Returns a restored driver."""
    queue(Configure("q", dead_letter_queue=dead_letter_queue))
    queue(ONCE)
    reject_next(queue)
    assert queue(ONCE) == {"ok": True, "msg_id": "2"}
    requeue(queue)
    return queue.restored()


@WAYS
@pytest.mark.parametrize(("done", "left"), [(1, 2), (2, 1)])
def test_dedup_id_is_reserved_until_all_its_messages_are_done(
    dead_letter_queue: str, requeue: Requeue, done: int, left: int
) -> None:
    queue = with_two_holders(Driver(), dead_letter_queue, requeue)
    queue(Dequeue("q", 2))

    queue(Ack(done))
    assert queue(ONCE) == {"ok": True, "msg_id": str(left), "duplicate": True}

    queue(Ack(left))
    assert queue(ONCE) == {"ok": True, "msg_id": "3"}


@WAYS
def test_a_cancelled_message_does_not_hide_another_with_its_id(dead_letter_queue: str, requeue: Requeue) -> None:
    queue = with_two_holders(Driver(), dead_letter_queue, requeue)
    queue(Dequeue("q"))
    queue(Cancel((2,)))

    assert queue(ONCE) == {"ok": True, "msg_id": "1", "duplicate": True}


def test_message_reserves_no_dedup_id_in_a_dead_letter_queue() -> None:
    """Many queues can share a dead letter queue, and their ids are unrelated."""
    queue = Driver()
    queue(Configure("q", dead_letter_queue="dead"))
    queue(ONCE)
    reject_next(queue)

    assert queue(Enqueue("dead", b"2", dedup_id="index", until_done=True)) == {"ok": True, "msg_id": "2"}


def test_moved_message_reserves_its_dedup_id_in_the_target_queue() -> None:
    queue = Driver()
    queue(ONCE)

    go_on(queue, begin(queue, "q", "other"))

    assert queue(Enqueue("other", b"2", dedup_id="index", until_done=True))["duplicate"]
    assert "duplicate" not in queue(ONCE)


def with_a_requeued_head(queue: Driver, dead_letter_queue: str, requeue: Requeue) -> Driver:
    """Rejects and requeues the first of four messages of a message group, then enqueues a fifth."""
    queue(Configure("q", dead_letter_queue=dead_letter_queue))
    put(queue, "q", b"0", b"1", b"2", b"3", group="g")
    reject_next(queue)
    requeue(queue)
    put(queue, "q", b"4", group="g")
    return queue


@WAYS
@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
def test_message_goes_last_in_its_message_group(dead_letter_queue: str, requeue: Requeue, is_restarted: bool) -> None:
    queue = with_a_requeued_head(Driver(), dead_letter_queue, requeue)

    assert ready(queue.restored() if is_restarted else queue, "q") == [b"1", b"2", b"3", b"0", b"4"]


@WAYS
def test_peek_shows_a_message_group_in_delivery_order(dead_letter_queue: str, requeue: Requeue) -> None:
    queue = with_a_requeued_head(Driver(), dead_letter_queue, requeue)

    payloads, after = [], None
    for _ in range(5):
        page = queries.peek(queue.machine.store, "q", "ready", 1, queue.time_ms, after, wall_ms=0)
        payloads += [each["payload"] for each in page["messages"]]
        after = queries.parse_cursor(page["next"] or "", "ready")

    assert (payloads, after) == ([b"1", b"2", b"3", b"0", b"4"], None)


def test_dead_letter_queue_orders_a_message_group_by_failure_time() -> None:
    queue = Driver()
    queue(Configure("q", dead_letter_queue="dead"))
    put(queue, "q", b"0", b"1", b"2", group="g")
    queue(Dequeue("q", 3, several=True))

    for message_id in (3, 2, 1):
        queue(Reject(message_id))

    assert ready(queue, "dead") == [b"2", b"1", b"0"]


@WAYS
def test_older_log_versions_keep_the_old_behaviour(dead_letter_queue: str, requeue: Requeue) -> None:
    grouped, once = Driver(), Driver()
    grouped.version = once.version = REQUEUE_SINCE - 1

    grouped = with_a_requeued_head(grouped, dead_letter_queue, requeue)
    once = with_two_holders(once, dead_letter_queue, requeue)
    once(Cancel((2,)))

    assert ready(grouped, "q") == [b"1", b"0", b"2", b"3", b"4"]
    assert once(ONCE) == {"ok": True, "msg_id": "3"}
