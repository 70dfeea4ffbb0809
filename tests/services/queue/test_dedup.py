"""Tests deduplication. A `dedup_id` is reserved until its message is done, or for a time window."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from mufakat_server.services.queue.replicated.commands import (
    Ack,
    Cancel,
    Configure,
    Delete,
    Dequeue,
    Enqueue,
    Nack,
    Reject,
)
from tests.services.queue.driver import Driver
from tests.services.queue.server import Queues, queues


@pytest_asyncio.fixture
async def served(over: Any) -> AsyncIterator[Queues]:
    async with queues(over) as served:
        yield served.upgrade()


def once(payload: bytes = b"1", *, until_done: bool = True, **more: Any) -> Enqueue:
    return Enqueue("q", payload, dedup_id="order-1", until_done=until_done, **more)


@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
def test_dedup_id_is_reserved_until_the_message_is_done(is_restarted: bool) -> None:
    """The id is reserved while the message is delayed, ready or in flight. The payloads do not have to match."""
    queue = Driver()
    first = queue(once(b"1", delay_ms=1_000))["msg_id"]
    answers = [queue(once(b"2"))]
    queue.advance(1_000)
    answers.append(queue(once()))
    queue(Dequeue("q"))
    if is_restarted:
        queue = queue.restored()
    answers.append(queue(once()))

    assert answers == [{"ok": True, "msg_id": first, "duplicate": True}] * 3
    queue(Ack(int(first)))
    assert queue(once()) == {"ok": True, "msg_id": "2"}


def test_dead_letter_releases_its_dedup_id() -> None:
    """Otherwise a failed job would block new ones until an operator removes it."""
    queue = Driver()
    queue(once(b"1"))
    queue(Dequeue("q"))
    queue(Reject(1))

    assert queue(once(b"2")) == {"ok": True, "msg_id": "2"}


@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("is_with_consumer", [False, True])
def test_undeliverable_message_releases_its_dedup_id(is_with_consumer: bool, is_restarted: bool) -> None:
    """The first message expires while delayed, or is cancelled in flight. The second message must not be lost too."""
    queue = Driver()
    queue(Configure("q", message_ttl_ms=10_000))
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


@pytest.mark.parametrize("is_restarted", [False, True], ids=["running", "restarted"])
def test_dedup_id_stays_reserved_for_the_window_even_after_an_ack(is_restarted: bool) -> None:
    """The memory of the id is freed when the window ends, without a further request."""
    queue = Driver()
    queue(Configure("q", dedup_window_ms=2_000))
    queue(once(until_done=False))
    queue(Dequeue("q"))
    queue(Ack(1))
    queue.advance(1_999)
    if is_restarted:
        queue = queue.restored()

    again = queue(once(until_done=False))
    due_ms = queue.machine.next_due_ms()
    queue.advance(1)

    assert again == {"ok": True, "msg_id": "1", "duplicate": True}
    assert (due_ms, queue.machine.store.dedup_bytes) == (queue.time_ms, 0)
    assert queue(once(until_done=False)) == {"ok": True, "msg_id": "2"}


def test_memory_for_dedup_windows_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Duplicates are still detected at the limit. Deleting a queue frees the memory of its ids."""
    queue = Driver()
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


async def test_batch_response_lists_the_duplicates(served: Queues) -> None:
    """Duplicates within the batch count too. Each queue has its own set of ids."""
    first = await served.ok("enq", {"value": 1, "dedup_id": "a"})

    wanted = (("a", "default"), ("b", "x"), ("b", "x"))
    answer = await served.ok(
        "enq_batch", {"messages": [{"payload": 1, "dedup_id": id, "queue": queue} for id, queue in wanted]}
    )
    other = await served.ok("push", {"queue": "x", "payload": 1, "dedup_id": "a", "dedup": "window"})

    assert answer == {"ok": True, "msg_ids": [first["msg_id"], "2", "2"], "duplicates": [first["msg_id"], "2"]}
    assert other == {"ok": True, "msg_id": "3"}
    assert (await served.get("peek"))[1]["messages"][0]["dedup_id"] == "a"


async def test_dedup_mode_requires_a_dedup_id(served: Queues) -> None:
    status, answer = await served.post("enq", {"value": 1, "dedup": "window"})

    assert (status, answer["reason"]) == (400, "bad_request")
    assert "`dedup_id`" in answer["detail"]
