"""Tests `ack` with `then`, which atomically acknowledges a message and enqueues follow-up messages."""

from collections.abc import AsyncIterator
from typing import Any

import pytest_asyncio

from tests.services.queue.server import Queues, queues

PAID = {"queue": "paid", "payload": {"order": 1}}


@pytest_asyncio.fixture
async def served(over: Any) -> AsyncIterator[Queues]:
    async with queues(over) as served:
        await served.upgrade().ok("enq", {"value": 1, "dedup_id": "order-1"})
        await served.ok("deq")
        yield served


async def test_ack_and_enqueue_happen_in_one_step(served: Queues) -> None:
    """A retry with the same idempotency key has no effect. A follow-up message may reuse the `dedup_id`."""
    again = {"queue": "default", "payload": 2, "dedup_id": "order-1", "delay": 9}
    key = {"headers": {"Idempotency-Key": "a"}}

    answers = [await served.ok("ack", {"msg_id": "1", "then": [PAID, again]}, **key) for _ in range(2)]

    assert answers == [{"ok": True, "msg_ids": ["2", "3"]}, {"ok": True, "msg_ids": ["2", "3"], "replayed": True}]
    assert (await served.ok("deq", {"queue": "paid"}))["payload"] == {"order": 1}
    stats = (await served.get("stats"))[1]
    assert (stats["acknowledged_total"], stats["in_flight"], stats["delayed"]) == (1, 0, 1)


async def test_follow_up_messages_count_in_the_push_metric(served: Queues) -> None:
    for receipt in ("99", None):
        await served.ok("ack", {"msg_id": "1", "receipt": receipt, "then": [PAID, PAID]})

    assert served.host.metrics.served.queue_push == 3, "the acknowledged message and two follow-ups"


async def test_ack_with_a_stale_receipt_enqueues_nothing(served: Queues) -> None:
    answer = await served.ok("ack", {"msg_id": "1", "receipt": "99", "then": [PAID]})

    assert answer == {"ok": False, "reason": "stale_receipt"}
    assert not (await served.get("stats", queue="paid"))[1]["exists"]


async def test_message_stays_in_flight_if_the_target_queue_is_full(served: Queues) -> None:
    await served.ok("config", {"queue": "paid", "max_messages": 1})

    status, answer = await served.post("ack", {"msg_id": "1", "then": [PAID, PAID]})

    assert (status, answer["reason"]) == (429, "quota")
    assert (await served.get("stats"))[1]["in_flight"] == 1


async def test_follow_up_message_can_use_the_space_of_the_acknowledged_message(served: Queues) -> None:
    """Otherwise a multi-step job that uses a single queue would get stuck when the queue is full."""
    await served.ok("config", {"max_messages": 1})

    answer = await served.ok("ack", {"msg_id": "1", "then": [{"queue": "default", "payload": 2}]})
    status, refused = await served.post("enq", {"value": 3})

    assert answer["msg_ids"] == ["2"]
    assert (status, refused["reason"]) == (429, "quota")


async def test_then_requires_a_single_msg_id(served: Queues) -> None:
    status, answer = await served.post("ack", {"messages": ["1"], "then": [PAID]})

    assert (status, answer["detail"]) == (400, "The field `then` requires a single `msg_id`.")
