"""Tests that a prefix skips a dead letter in any queue, until a move or a redrive makes it a job again."""

import asyncio
import sys

import pytest

from mufakat_server.services.base.replicated.versions import DEAD_MARK_SINCE
from mufakat_server.services.queue.replicated.model.commands import (
    Configure,
    Delete,
    Dequeue,
    DequeueFromSet,
    Enqueue,
    Nack,
    Redrive,
    Reject,
)
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from tests.helpers import eventually


def ids_of(result):
    return [int(each["msg_id"]) for each in result["messages"]]


def by_prefix(queue):
    return ids_of(queue(DequeueFromSet("t:", max=100, several=True)))


def fail(queue, count, change=None, group=""):
    """Leaves dead letters in `t:dead`, which is then no longer a `dead_letter_queue`."""
    queue(Configure("t:jobs", dead_letter_queue="t:dead"))
    for _ in range(count):
        queue(Enqueue("t:jobs", b"1", group=group))
        queue(Reject(*ids_of(queue(Dequeue("t:jobs")))))
    queue(change or Configure("t:jobs", dead_letter_queue=""))


@pytest.mark.parametrize("group", ["", "a"])
@pytest.mark.parametrize("change", [None, Delete("t:jobs")], ids=["changed", "deleted"])
@pytest.mark.parametrize("failed_at", [DEAD_MARK_SINCE - 1, DEAD_MARK_SINCE])
def test_prefix_delivers_only_the_jobs_of_a_former_dead_letter_queue(queue, failed_at, change, group):
    queue.version = failed_at
    fail(queue, 2, change, group)
    queue.raise_to(DEAD_MARK_SINCE)
    queue(Nack(*ids_of(queue(Dequeue("t:dead"))), reason="inspected"), 5)

    job_id = int(queue(Enqueue("t:dead", b"1"))["msg_id"])

    assert by_prefix(queue.restored()) == by_prefix(queue) == [job_id]
    assert len(ids_of(queue(Dequeue("t:dead", 9, several=True)))) == 2


@pytest.mark.parametrize("to", ["", "t:other", None], ids=["moved back", "moved on", "redriven"])
def test_dead_letter_becomes_a_job_again(queue, to):
    fail(queue, 1)

    if to is None:
        queue(Reject(*ids_of(queue(Dequeue("t:dead")))))
        queue(Redrive("t:dead"))
    else:
        queue(MoveOn((Step(int(queue(Move("t:dead", to, 0, 0))["move_id"]), 0, 9),)))

    assert by_prefix(queue) == [1]
    queue(Nack(1, reason="failed again"))
    assert by_prefix(queue) == [1]


def test_job_that_was_redriven_and_has_failed_before_the_mark_is_still_delivered(queue):
    """Its record has the same fields as that of a dead letter that was nacked with a reason."""
    queue.version = DEAD_MARK_SINCE - 1
    fail(queue, 1)
    queue(MoveOn((Step(int(queue(Move("t:dead", "t:other", 0, 0))["move_id"]), 0, 9),)))
    queue(Reject(*by_prefix(queue)))
    queue(Redrive("t:other"))
    queue(Nack(*by_prefix(queue), reason="failed again"), 5)

    queue.raise_to(DEAD_MARK_SINCE)

    assert by_prefix(queue) == [1]


def test_cost_of_a_delivery_does_not_depend_on_the_dead_letters_ahead(queue):
    def lines_for_a_job():
        lines = []

        def trace(*_):
            lines.append(1)
            return trace

        queue(Enqueue("t:dead", b"1"))
        before = sys.gettrace()
        sys.settrace(trace)
        delivered = by_prefix(queue)
        sys.settrace(before)
        assert len(delivered) == 1
        return len(lines)

    fail(queue, 10)
    few = lines_for_a_job()
    fail(queue, 2_000)

    assert lines_for_a_job() < few + 30


def test_one_entry_passes_dead_letters_a_bounded_number_of_times(queue):
    fail(queue, 1)
    for _ in range(150):
        queue(Enqueue("t:dead", b"1"))

    assert [len(queue(DequeueFromSet("t:", max=1_000))["messages"]) for _ in range(3)] == [100, 50, 0]


async def test_consumer_of_a_prefix_does_not_get_the_wake_up_for_a_dead_letter(served):
    await served.ok("config", {"queue": "t:jobs", "dead_letter_queue": "t:dead"})
    await served.ok("push", {"queue": "t:jobs", "payload": 1})
    await served.ok("reject", await served.delivery("t:jobs"))
    await served.ok("delete", {"queue": "t:jobs"})
    delivery = await served.delivery("t:dead")
    of_prefix = asyncio.create_task(served.ok("deq", {"prefix": "t:", "wait": 30}))
    await eventually(lambda: served.wait_lists.waiting == 1)
    of_queue = asyncio.create_task(served.ok("deq", {"queue": "t:dead", "wait": 30}))
    await eventually(lambda: served.wait_lists.waiting == 2)

    await served.ok("nack", {**delivery, "delay": 0})
    assert (await of_queue)["payload"] == 1
    await served.ok("push", {"queue": "t:dead", "payload": 2})
    assert (await of_prefix)["payload"] == 2
