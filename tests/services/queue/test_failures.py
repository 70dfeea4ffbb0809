"""Tests the retry backoff of failed messages, the `suspect` flag and the recorded failure details."""


import pytest

from mufakat_server.services.queue.replicated.commands import Dequeue, Enqueue
from mufakat_server.services.queue.replicated.state import QueueSettings
from mufakat_server.services.queue.replicated.store import UNANSWERED_SINCE


def test_retry_delay_grows_up_to_the_maximum():
    settings = QueueSettings(retry_ms=1_000, retry_factor=3.0, retry_ms_max=20_000)

    assert [settings.pause_ms(deliveries) for deliveries in range(1, 6)] == [1_000, 3_000, 9_000, 20_000, 20_000]
    assert QueueSettings(retry_ms=5, retry_factor=1.0).pause_ms(1_000_000) == 5
    assert QueueSettings(retry_ms=7_200_000).pause_ms(3) == 7_200_000, "a delay above the maximum does not grow"


@pytest.mark.parametrize("version", [UNANSWERED_SINCE - 1, UNANSWERED_SINCE])
def test_third_unanswered_delivery_is_suspect_only_in_a_new_log_version(queue, version):
    queue.version = version
    queue(Enqueue("q", b"1"))

    deliveries = [queue(Dequeue("q", visibility_ms=1_000), after_ms=1_000)["messages"][0] for _ in range(3)]

    assert ["suspect" in each for each in deliveries] == [False, False, version == UNANSWERED_SINCE]


async def test_dead_letter_records_deliveries_time_consumer_and_reason(served):
    """Covers a reject, a nack at the delivery limit and a visibility timeout. A redrive clears the details."""
    await served.ok("config", {"max_deliveries": 1})
    await served.ok("enq_batch", {"messages": [{"value": place} for place in range(3)]})
    rejected, failed, _ = (await served.ok("deq", {"max": 3, "visibility": 5, "consumer": "mailer-2"}))["messages"]
    await served.ok("reject", {"msg_id": rejected["msg_id"], "reason": "no such address"})
    await served.ok("nack", {"msg_id": failed["msg_id"], "reason": "greylisted"})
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

    await served.ok("nack", {"msg_id": "1", "delay": 9, "reason": "greylisted"})

    (message,) = (await served.get("peek", state="delayed"))[1]["messages"]
    assert message["failed"]["reason"] == "greylisted"
