"""Tests deduplication. A `dedup_id` is reserved until its message is done, or for a time window."""

from typing import Any

import pytest

from mufakat_server.services.queue.replicated.admission import old
from mufakat_server.services.queue.replicated.model.commands import (
    Cancel,
    Configure,
    Delete,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    Nack,
)
from mufakat_server.services.queue.replicated.model.settings import SQS_LABEL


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


@pytest.mark.parametrize("version", [8, 9])
def test_memory_for_dedup_windows_is_limited(queue, monkeypatch, version):
    """Duplicates are still detected at the limit. Deleting a queue or the end of the window frees the memory."""
    queue.version = version
    if version == 8:
        monkeypatch.setattr(old, "TEXT_IDS_BYTES_MAX", 2 * (300 + len("order-1")))
    else:
        queue.machine.limits.set([("dedup_bytes_max", 2 * (52 + 160))])
    queue(once(until_done=False))
    queue(Enqueue("q", b"", dedup_id="order-2"))

    refused = queue(Enqueue("q", b"", dedup_id="order-3"))

    assert refused["reason"] == "quota" and "dedup_window" in refused["detail"]
    assert queue(once())["duplicate"]
    queue(Delete("q"))
    assert queue(Enqueue("q", b"", dedup_id="order-3"))["ok"]
    queue.advance(300_000)
    assert queue.machine.store.dedup_bytes == 0


def batch(name: str, first: int) -> EnqueueBatch:
    ids = range(first, first + 1000)
    return EnqueueBatch(((name, b"1", 0, 0, 0),) * 1000, tuple(("", f"{each:064}", False, b"") for each in ids))


def test_one_queue_cannot_use_up_the_table(queue):
    queue.machine.limits.set([("dedup_bytes_per_queue_max", 1000 * (52 + 160))])
    assert queue(batch("busy", 0))["ok"]

    assert "dedup_bytes_per_queue_max" in queue(Enqueue("busy", b"1", dedup_id="a"))["detail"]
    assert queue(batch("other", 0))["ok"]


def test_the_documented_rate_fits_into_the_default_limit(queue):
    queue(batch("q", 0))
    table = queue.machine.store.queues["q"].ids.window.hashed

    assert table.bytes + table.growth(8_500 * 300, 8) < queue.machine.limits.in_force["dedup_bytes_per_queue_max"]


def test_expiry_keeps_up_with_large_batches(queue):
    queue(Configure("q", dedup_window_ms=2))
    for first in range(0, 8000, 1000):
        queue(batch("q", first), 1)

    assert queue.machine.used()["dedup_bytes_max"] == 2000 * (52 + 160)


@pytest.mark.catches("restored_queue_forgets_ids")
def test_a_window_continues_after_an_upgrade(queue):
    old, new = Enqueue("q", b"1", dedup_id="old"), Enqueue("q", b"1", dedup_id="new")
    queue.version = 8
    queue(old)
    queue.version = 9
    queue(new, 100_000)
    queue = queue.restored()

    assert [queue(old, 199_999)["msg_id"], queue(new)["msg_id"]] == ["1", "2"]
    assert [queue(old, 1)["msg_id"], queue(new)["msg_id"], queue(old)["msg_id"]] == ["3", "2", "3"]
    queue.advance(300_000)
    assert queue.machine.used()["dedup_bytes_max"] == 0
