"""Tests the cancellation of messages in every state."""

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
from tests.services.queue.driver import Driver
from tests.services.queue.server import Queues, queues

#: All ways in which a delivery can end without an ack.
ENDS: dict[str, Callable[[Driver, int, str], Any]] = {
    "nack": lambda queue, id, receipt: queue(Nack(id, receipt)),
    "nack with a delay": lambda queue, id, receipt: queue(Nack(id, receipt, 5)),
    "time-out": lambda queue, id, receipt: queue.advance(30_000),
    "lost consumer": lambda queue, id, receipt: queue(GiveBack(((id, receipt),), seen=True)),
    "undelivered response": lambda queue, id, receipt: queue(GiveBack(((id, receipt),))),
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


@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("end", ENDS.values(), ids=ENDS)
def test_cancelled_message_is_never_redelivered(end: Callable[..., Any], is_restarted: bool) -> None:
    """The counters record the message exactly once, as purged."""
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


def test_ack_of_a_cancelled_message_still_counts() -> None:
    """The consumer has done the work, so the counters report an ack. The rejected `Extend` has no effect."""
    queue, *delivery = cancelled_in_flight()

    extended = queue(Extend(*delivery))
    done = queue(Ack(*delivery))

    counters = queue.machine.store.queues["q"].counters
    assert (extended, done) == ({"ok": False, "reason": "message_cancelled"}, {"ok": True})
    assert (counters.acknowledged, counters.purged) == (1, 0)


def test_cancelling_an_expired_message_returns_not_found() -> None:
    """The expired message is still stored because it is behind a live message, but it can no longer be delivered."""
    queue = Driver()
    queue(Enqueue("q", b"lives", ttl_ms=9_000))
    queue(Enqueue("q", b"too old"))
    queue(Configure("q", message_ttl_ms=1_000))
    queue.advance(1_000)

    assert queue(Cancel((2, 1)))["results"] == [
        {"msg_id": "2", "state": "not_found"}, {"msg_id": "1", "state": "cancelled"},
    ]  # fmt: skip


async def test_cancel_returns_a_result_for_each_message(served: Queues) -> None:
    """Ready and delayed messages are removed, in-flight ones are not redelivered, and dead letters stay."""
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


async def test_retried_deq_omits_cancelled_messages(served: Queues) -> None:
    """A consumer that retries the request has not started to process the messages."""
    ids = (await served.ok("enq_batch", {"messages": [{"value": 1}, {"value": 2}]}))["msg_ids"]
    key = {"headers": {"Idempotency-Key": "get"}}
    await served.ok("deq", {"max": 2}, **key)
    await served.ok("cancel", {"msg_ids": ids[:1]})

    again = await served.ok("deq", {"max": 2}, **key)

    assert [each["msg_id"] for each in again["messages"]] == ids[1:]


async def test_cancel_is_rejected_until_all_nodes_are_upgraded(over: Any) -> None:
    """Older nodes would stop at the unknown log entry."""
    async with queues(over) as served:
        status, answer = await served.post("cancel", {"msg_ids": ["1"]})

    assert (status, answer["reason"]) == (503, "not_ready")
