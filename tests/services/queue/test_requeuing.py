"""Tests the `dedup_id` and the position in its message group of a redriven or moved message."""

from collections.abc import Callable

import pytest

from mufakat_server.services.base.replicated.versions import REQUEUE_SINCE
from mufakat_server.services.queue.replicated.model.commands import Ack, Cancel, Configure, Dequeue, Enqueue, Redrive
from tests.services.queue.driver import Driver
from tests.services.queue.move_tools import begin, fail_first, go_on, put, ready

ONCE = Enqueue("q", b"1", dedup_id="index", until_done=True)

#: A function that sends the dead letters of `q` back to `q`.
Requeue = Callable[[Driver], object]

WAYS = pytest.mark.parametrize(
    ("dead_letter_queue", "requeue"),
    [("", lambda queue: queue(Redrive("q"))), ("dead", lambda queue: go_on(queue, begin(queue)))],
    ids=["redrive", "move from a dead letter queue"],
)


def with_two_holders(queue: Driver, dead_letter_queue: str, requeue: Requeue) -> Driver:
    """Message 1 fails, message 2 reserves its id, and message 1 is requeued. Returns a restored driver."""
    queue(Configure("q", dead_letter_queue=dead_letter_queue))
    queue(ONCE)
    fail_first(queue, "q")
    assert queue(ONCE) == {"ok": True, "msg_id": "2"}
    requeue(queue)
    return queue.restored()


@WAYS
@pytest.mark.parametrize(("done", "left"), [(1, 2), (2, 1)])
def test_dedup_id_is_reserved_until_all_its_messages_are_done(dead_letter_queue, requeue, done, left):
    queue = with_two_holders(Driver(), dead_letter_queue, requeue)
    queue(Dequeue("q", 2))

    queue(Ack(done))
    assert queue(ONCE) == {"ok": True, "msg_id": str(left), "duplicate": True}

    queue(Ack(left))
    assert queue(ONCE) == {"ok": True, "msg_id": "3"}


@WAYS
def test_a_cancelled_message_does_not_hide_another_with_its_id(dead_letter_queue, requeue):
    queue = with_two_holders(Driver(), dead_letter_queue, requeue)
    queue(Dequeue("q"))
    queue(Cancel((2,)))

    assert queue(ONCE) == {"ok": True, "msg_id": "1", "duplicate": True}


def test_moved_message_reserves_its_dedup_id_in_the_target_queue(queue):
    queue(ONCE)

    go_on(queue, begin(queue, "q", "other"))

    assert queue(Enqueue("other", b"2", dedup_id="index", until_done=True))["duplicate"]
    assert "duplicate" not in queue(ONCE)


def with_a_requeued_head(queue: Driver, dead_letter_queue: str, requeue: Requeue) -> Driver:
    """Rejects and requeues the first of four messages of a message group, then enqueues a fifth."""
    queue(Configure("q", dead_letter_queue=dead_letter_queue))
    put(queue, "q", b"0", b"1", b"2", b"3", group="g")
    fail_first(queue, "q")
    requeue(queue)
    put(queue, "q", b"4", group="g")
    return queue


@WAYS
def test_message_goes_last_in_its_message_group(queue, dead_letter_queue, requeue):
    with_a_requeued_head(queue, dead_letter_queue, requeue)

    assert queue.all_pages("ready", 1) == [2, 3, 4, 1, queue.machine.store.next_id - 1]
    assert ready(queue.restored(), "q") == ready(queue, "q") == [b"1", b"2", b"3", b"0", b"4"]


@WAYS
def test_older_log_versions_keep_the_old_behaviour(dead_letter_queue, requeue):
    grouped, once = Driver(), Driver()
    grouped.version = once.version = REQUEUE_SINCE - 1

    grouped = with_a_requeued_head(grouped, dead_letter_queue, requeue)
    once = with_two_holders(once, dead_letter_queue, requeue)
    once(Cancel((2,)))

    assert ready(grouped, "q") == [b"1", b"0", b"2", b"3", b"4"]
    assert once(ONCE) == {"ok": True, "msg_id": "3"}
