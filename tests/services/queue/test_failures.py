"""Tests deliveries that do not succeed: the retry backoff, cancelled messages and the recorded failure details."""

import pytest

from mufakat_server.services.queue.replicated.model.commands import (
    Ack,
    Cancel,
    Dequeue,
    Enqueue,
    Extend,
    GiveBack,
    Nack,
    Reject,
)
from mufakat_server.services.queue.replicated.model.settings import QueueSettings


def test_retry_delay_grows_up_to_the_maximum():
    settings = QueueSettings(retry_ms=1_000, retry_factor=3.0, retry_ms_max=20_000)

    assert [settings.pause_ms(deliveries) for deliveries in range(1, 6)] == [1_000, 3_000, 9_000, 20_000, 20_000]
    assert QueueSettings(retry_ms=5, retry_factor=1.0).pause_ms(1_000_000) == 5
    assert QueueSettings(retry_ms=7_200_000).pause_ms(3) == 7_200_000, "a delay above the maximum does not grow"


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


async def test_dead_letter_records_deliveries_time_consumer_and_reason(served):
    """Covers a reject, a nack at the delivery limit and a visibility timeout. A redrive clears the details."""
    await served.ok("config", {"max_deliveries": 1})
    await served.ok("enq_batch", {"messages": [{"value": place} for place in range(3)]})
    rejected, failed, _ = (await served.ok("deq", {"max": 3, "visibility": 5, "consumer": "mailer-2"}))["messages"]
    await served.ok(
        "reject", {"msg_id": rejected["msg_id"], "receipt": rejected["receipt"], "reason": "no such address"}
    )
    await served.ok("nack", {"msg_id": failed["msg_id"], "receipt": failed["receipt"], "reason": "greylisted"})
    served.node.log.advance(7_000)

    _, page = await served.get("peek", state="dead")
    await served.ok("redrive")
    _, again = await served.get("peek")

    assert [each["failed"] for each in page["messages"]] == [
        {"ago_s": 7.0, "consumer": "mailer-2", "node": "node1", "reason": "no such address"},
        {"ago_s": 7.0, "consumer": "mailer-2", "node": "node1", "reason": "greylisted"},
        {"ago_s": 0.0, "consumer": "mailer-2", "node": "node1", "reason": "it was not acknowledged in time"},
    ]
    assert [each["deliveries"] for each in page["messages"]] == [1, 1, 1]
    assert not any("failed" in each for each in again["messages"])


async def test_peek_shows_the_failure_reason_of_a_requeued_message(served):
    await served.ok("enq", {"value": 1})
    await served.ok("deq")

    await served.ok("nack", {"msg_id": "1", "receipt": "1", "delay": 9, "reason": "greylisted"})

    (message,) = (await served.get("peek", state="delayed"))[1]["messages"]
    assert message["failed"]["reason"] == "greylisted"
