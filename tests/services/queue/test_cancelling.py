"""Messages that are taken back: by their senders, at any moment of their lives."""

from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio

from mufakat_server.services.queue.replicated.commands import (
    Ack,
    Cancel,
    Configure,
    Dequeue,
    Enqueue,
    Extend,
    GiveBack,
    Nack,
    Redrive,
    Reject,
)
from tests.services.queue.driving import Driver
from tests.services.queue.hosting import Queues, queues

#: How a delivery ends without an ack.
ENDS: dict[str, Callable[[Driver, int, str], Any]] = {
    "nack": lambda queue, id, receipt: queue(Nack(id, receipt)),
    "nack with a delay": lambda queue, id, receipt: queue(Nack(id, receipt, 5)),
    "time-out": lambda queue, id, receipt: queue.advance(30_000),
    "lost consumer": lambda queue, id, receipt: queue(GiveBack(((id, receipt),), seen=True)),
    "unheard delivery": lambda queue, id, receipt: queue(GiveBack(((id, receipt),))),
    "reject": lambda queue, id, receipt: queue(Reject(id, receipt)),
}


@pytest_asyncio.fixture
async def served(over: Any) -> AsyncIterator[Queues]:
    async with queues(over) as served:
        yield served.upgrade()


def cancelled_in_flight() -> tuple[Driver, int, str]:
    queue = Driver()
    queue(Enqueue("q", b"1"))
    (message,) = queue(Dequeue("q"))["messages"]
    queue(Cancel((1,)))
    return queue, 1, message["receipt"]


@pytest.mark.parametrize("is_restarted", [False, True], ids=["going on", "restarted"])
@pytest.mark.parametrize("end", ENDS.values(), ids=ENDS)
def test_a_cancelled_message_never_comes_again(end: Callable[..., Any], is_restarted: bool) -> None:
    """However its delivery ends, also on a replica that begins with a snapshot. It ends once in the counters."""
    queue, *delivery = cancelled_in_flight()
    if is_restarted:
        queue = queue.restored()

    end(queue, *delivery)
    queue(Redrive("q"))
    queue.advance(1_000)

    held = queue.machine.store.queues["q"]
    assert queue(Dequeue("q")) == {"messages": []}
    assert (len(held), held.bytes, len(queue.machine.store.messages)) == (0, 0, 0)
    assert (held.counters.enqueued, held.counters.purged, held.counters.expired) == (1, 1, 0)


def test_an_ack_of_a_cancelled_message_still_counts() -> None:
    """The work was done, and whoever asks is told so. The refusal before it changed nothing."""
    queue, *delivery = cancelled_in_flight()

    extended = queue(Extend(*delivery))
    done = queue(Ack(*delivery))

    counters = queue.machine.store.queues["q"].counters
    assert (extended, done) == ({"ok": False, "reason": "message_cancelled"}, {"ok": True})
    assert (counters.acknowledged, counters.purged) == (1, 0)


def test_a_message_past_its_time_is_not_cancelled() -> None:
    """It lies behind one that lives, and only its room is still taken: nobody would have got it."""
    queue = Driver()
    queue(Enqueue("q", b"lives", ttl_ms=9_000))
    queue(Enqueue("q", b"too old"))
    queue(Configure("q", message_ttl_ms=1_000))
    queue.advance(1_000)

    assert queue(Cancel((2, 1)))["results"] == [
        {"msg_id": "2", "state": "not_found"}, {"msg_id": "1", "state": "cancelled"},
    ]  # fmt: skip


async def test_each_message_is_told_what_became_of_it(served: Queues) -> None:
    """Those that wait or are delayed are gone, one with a consumer is its last, and dead letters have a purge."""
    for value in ("done", "dead", "in flight"):
        await served.ok("enq", {"value": value})
    done, dead, in_flight = (await served.ok("deq", {"max": 3}))["messages"]
    await served.ok("ack", {"msg_id": done["msg_id"]})
    await served.ok("reject", {"msg_id": dead["msg_id"]})
    ready = await served.ok("enq", {"value": "ready"})
    delayed = await served.ok("push", {"queue": "other", "payload": "delayed", "delay": 9})
    ids = [each["msg_id"] for each in (done, dead, in_flight, ready, delayed, ready)]

    answer = await served.ok("cancel", {"msg_ids": [*ids, "none of ours"]})

    states = ["not_found", "not_found", "in_flight", "cancelled", "cancelled", "not_found", "not_found"]
    assert [each["state"] for each in answer["results"]] == states
    assert [each["msg_id"] for each in answer["results"]] == [*ids, "none of ours"]
    assert await served.ok("extend", {"msg_id": in_flight["msg_id"]}) == {"ok": False, "reason": "message_cancelled"}
    assert await served.ok("nack", {"msg_id": in_flight["msg_id"]}) == {"ok": True, "state": "cancelled"}
    assert (await served.ok("deq"))["reason"] == "empty"
    assert (await served.get("stats"))[1]["purged_total"] == 2


async def test_a_repeated_deq_leaves_out_what_was_cancelled(served: Queues) -> None:
    """Whoever asks again has not begun it."""
    ids = (await served.ok("enq_batch", {"messages": [{"value": 1}, {"value": 2}]}))["msg_ids"]
    key = {"headers": {"Idempotency-Key": "get"}}
    await served.ok("deq", {"max": 2}, **key)
    await served.ok("cancel", {"msg_ids": ids[:1]})

    again = await served.ok("deq", {"max": 2}, **key)

    assert [each["msg_id"] for each in again["messages"]] == ids[1:]


async def test_a_group_with_older_nodes_refuses(over: Any) -> None:
    """They would stop at such an entry."""
    async with queues(over) as served:
        status, answer = await served.post("cancel", {"msg_ids": ["1"]})

    assert (status, answer["reason"]) == (503, "not_ready")
