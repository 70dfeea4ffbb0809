"""Tests `ack` with `then`, which atomically acknowledges a message and enqueues follow-up messages."""

import pytest

PAID = {"queue": "paid", "payload": {"order": 1}}


@pytest.fixture(autouse=True)
async def delivered(served):
    await served.ok("enq", {"value": 1, "dedup_id": "order-1"})
    await served.ok("deq")


async def test_ack_and_enqueue_happen_in_one_step(served):
    """A retry with the same idempotency key has no effect. A follow-up message may reuse the `dedup_id`."""
    again = {"queue": "default", "payload": 2, "dedup_id": "order-1", "delay": 9}
    key = {"headers": {"Idempotency-Key": "a"}}

    answers = [await served.ok("ack", {"msg_id": "1", "then": [PAID, again]}, **key) for _ in range(2)]

    assert answers == [{"ok": True, "msg_ids": ["2", "3"]}, {"ok": True, "msg_ids": ["2", "3"], "replayed": True}]
    assert (await served.ok("deq", {"queue": "paid"}))["payload"] == {"order": 1}
    stats = (await served.get("stats"))[1]
    assert (stats["acknowledged_total"], stats["in_flight"], stats["delayed"]) == (1, 0, 1)


async def test_ack_with_a_stale_receipt_enqueues_nothing(served):
    answer = await served.ok("ack", {"msg_id": "1", "receipt": "99", "then": [PAID]})

    assert answer == {"ok": False, "reason": "stale_receipt"}
    assert not (await served.get("stats", queue="paid"))[1]["exists"]
    await served.ok("ack", {"msg_id": "1", "then": [PAID, PAID]})
    assert served.host.metrics.served.queue_push == 3, "the first message and the follow-ups of the valid ack"


async def test_ack_needs_space_for_its_follow_up_messages_but_frees_its_own(served):
    """A multi-step job that uses a single queue must not get stuck when the queue is full."""
    for name in ("default", "paid"):
        await served.ok("config", {"queue": name, "max_messages": 1})

    too_many = await served.post("ack", {"msg_id": "1", "then": [PAID, PAID]})
    answer = await served.ok("ack", {"msg_id": "1", "then": [{"queue": "default", "payload": 2}]})
    full = await served.post("enq", {"value": 3})

    assert answer["msg_ids"] == ["2"], "the message stayed in flight"
    assert [(status, refused["reason"]) for status, refused in (too_many, full)] == [(429, "quota")] * 2
