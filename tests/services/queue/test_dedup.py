"""Tests deduplication. A `dedup_id` is reserved until its message is done, or for a time window."""

from typing import Any

import pytest

from mufakat_server.services.queue.replicated.commands import Cancel, Configure, Delete, Dequeue, Enqueue, Nack
from mufakat_server.services.queue.replicated.state import SQS_LABEL


def once(payload: bytes = b"1", *, until_done: bool = True, **more: Any) -> Enqueue:
    return Enqueue("q", payload, dedup_id="order-1", until_done=until_done, **more)


@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("is_with_consumer", [False, True])
def test_undeliverable_message_releases_its_dedup_id(queue, is_with_consumer, is_restarted):
    """The first message expires while delayed, or is cancelled in flight. The second message must not be lost too."""
    queue(Configure("q", message_ttl_ms=10_000, labels=((SQS_LABEL, "1"),)))
    queue(once(b"1", delay_ms=0 if is_with_consumer else 60_000))
    if is_with_consumer:
        queue(Dequeue("q"))
        queue(Cancel((1,)))
    else:
        queue.advance(20_000)

    second = queue(once(b"2"))
    if is_restarted:
        queue = queue.restored()
    queue(Nack(1))

    assert second == {"ok": True, "msg_id": "2"}
    assert queue(once()) == {"ok": True, "msg_id": "2", "duplicate": True}
    assert [each["payload"] for each in queue(Dequeue("q", 9))["messages"]] == [b"2"]
    assert list(queue.machine.store.queues["q"].ids.holders_of("order-1")) == [2]


def test_memory_for_dedup_windows_is_limited(queue, monkeypatch):
    """Duplicates are still detected at the limit. Deleting a queue or the end of the window frees the memory."""
    monkeypatch.setattr(
        "mufakat_server.services.queue.replicated.capacity.DEDUP_BYTES_MAX", 2 * (300 + len("order-1"))
    )
    queue(once(until_done=False))
    queue(Enqueue("q", b"", dedup_id="order-2"))

    refused = queue(Enqueue("q", b"", dedup_id="order-3"))

    assert refused["reason"] == "quota" and "dedup_window" in refused["detail"]
    assert queue(once())["duplicate"]
    queue(Delete("q"))
    assert queue(Enqueue("q", b"", dedup_id="order-3"))["ok"]
    queue.advance(300_000)
    assert queue.machine.store.dedup_bytes == 0
