"""Tests the cancellation of messages in every state."""


import pytest

from mufakat_server.services.queue.replicated.commands import (
    Ack,
    Cancel,
    Dequeue,
    Enqueue,
    Extend,
    GiveBack,
    Nack,
    Reject,
)


@pytest.mark.parametrize(
    "end",
    [Ack(1), Nack(1), Nack(1, delay_ms=5), Reject(1), GiveBack(((1, "1"),)), GiveBack(((1, "1"),), seen=True), None],
    ids=["ack", "nack", "nack with a delay", "reject", "undelivered response", "lost consumer", "timeout"],
)
def test_cancelled_message_is_never_redelivered(queue, end):
    """The message counts once, as purged. An ack still counts as an ack, because the consumer has done the work."""
    queue(Enqueue("q", b"1"))
    queue(Dequeue("q"))
    queue(Cancel((1,)))
    queue = queue.restored()

    assert queue(Extend(1)) == {"ok": False, "reason": "message_cancelled"}
    assert end is None or queue(end)["ok"]
    queue.advance(0 if end else 30_000)

    held, is_acked = queue.machine.store.queues["q"], end == Ack(1)
    assert (len(held), held.bytes, len(queue.machine.store.messages)) == (0, 0, 0)
    assert (held.counters.acknowledged, held.counters.purged, held.counters.expired) == (is_acked, not is_acked, 0)


async def test_cancel_returns_a_result_for_each_message(served):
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
