"""Tests the upgrade from log version 0 (release `fc3f489`). No data that the old rules would keep may be lost."""

import gc
import sys
from typing import Any

from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.lock.replicated.commands import Acquire, CancelWaits, Release
from mufakat_server.services.queue.replicated.commands import (
    Configure,
    Dequeue,
    Enqueue,
    EnqueueBatch,
    GiveBack,
    Pop,
    Purge,
    Redrive,
)
from mufakat_server.services.replicated.limits import SetLimits
from mufakat_server.services.replicated.versions import KNOWN, RaiseVersion, since
from tests.services.log import Log

DAY_MS = 86_400_000


class Version0Log(Log):
    """A log that starts at version 0."""

    def __init__(self, group: str) -> None:
        super().__init__(group, VERSION_0)

    def end_version0(self) -> None:
        assert self(RaiseVersion(KNOWN)) == {"ok": True, "version": KNOWN}


# Queues


def test_dead_letters_are_kept_and_get_no_expiry() -> None:
    """In version 0, only `max_messages` limited dead letters, and they stayed until a client removed them."""
    log = Version0Log("queue")
    log(Configure("q", max_deliveries=1, visibility_ms=1))
    log(EnqueueBatch((("q", b"1", 0, 0, 0),) * 2))
    log(Dequeue("q", 2))
    log.advance(10)

    log.end_version0()
    log.advance(400 * DAY_MS)

    queue = log.machine.inner.store.queues["q"]
    assert (list(queue.dead), queue.settings.max_dead, queue.settings.max_dead_bytes) == ([1, 2], 10**9, 1 << 40)
    assert log(Redrive("q"))["moved"] == 2


def test_a_queue_keeps_its_capacity() -> None:
    log = Version0Log("queue")
    log(Configure("q", max_bytes=10_000))
    for number in range(200):
        assert log(Enqueue("q", b"%03d" % number))["ok"]

    log.end_version0()

    assert log.machine.inner.store.queues["q"].ready == 200
    for _ in range(30):
        assert log(Enqueue("q", b"1"))["ok"]


def test_a_message_without_expiry_still_never_expires() -> None:
    """The message was enqueued before its queue had a TTL. The current rules would apply that TTL to it."""
    log = Version0Log("queue")
    log(Enqueue("q", b'"endless"'))
    log(Configure("q", message_ttl_ms=DAY_MS))
    log(Enqueue("q", b'"ends"'))

    log.end_version0()
    due_ms = log.machine.next_due_ms()
    log.advance(2 * DAY_MS)

    assert due_ms is not None and due_ms <= log.time_ms
    assert log.machine.next_due_ms() is None
    assert [log(Pop("q")).get("item") for _ in range(2)] == [b'"endless"', None]


def test_unused_queues_are_kept() -> None:
    log = Version0Log("queue")
    log(Enqueue("q", b"1"))
    log(Pop("q"))

    log.end_version0()
    log(Enqueue("new", b"1"))
    log(Pop("new"))
    log.advance(3 * DAY_MS)

    assert list(log.machine.inner.store.queues) == ["q"]


def test_a_retried_dequeue_returns_the_same_delivery() -> None:
    log = Version0Log("queue")
    log(Enqueue("q", b'"payload"'))
    first = log(Dequeue("q"), key="k")

    before = log(Dequeue("q"), key="k")
    log.end_version0()
    after = log(Dequeue("q"), key="k")

    assert before == after == {**first, "replayed": True}


# Locks and the cache


def test_requests_of_one_owner_merge_into_one_waiter_and_all_are_notified() -> None:
    log = Version0Log("lock")
    log(Acquire("k", "holder"))
    for waiter, owner in (("w1", "a"), ("w2", "b"), ("w3", "a")):
        log(Acquire("k", owner, wait_ms=DAY_MS, waiter=waiter))

    log.end_version0()
    places = [each["owner"] for each in log.machine.inner.status("k")["waiters"]]
    log(Release("k", "holder"))

    assert places == ["a", "b"]
    assert [told.waiter for topic, told in log.events if topic == "lock.told"] == ["w1", "w3"]


def test_a_retry_of_a_waiting_request_is_cancelled_and_can_be_sent_again() -> None:
    """In version 0, only the node that received the retry knows which waiter it depends on."""
    log = Version0Log("lock")
    log(Acquire("k", "holder"))
    log(Acquire("k", "a", wait_ms=DAY_MS, waiter="w1"), key="key")
    log(Acquire("k", "a", wait_ms=DAY_MS, waiter="w2"), key="key")

    log.end_version0()
    told = [(told.waiter, told.answer["reason"]) for topic, told in log.events if topic == "lock.told"]
    again = log(Acquire("k", "a", wait_ms=DAY_MS, waiter="w2"), key="key")
    log(Release("k", "holder"))

    assert told == [("w2", "cancelled")]
    assert again == {"waiting": True, "waiter": "w1", "replayed": True}
    assert [told.waiter for topic, told in log.events if topic == "lock.told"] == ["w1", "w2"]


def test_no_cache_line_is_evicted() -> None:
    """The current rules count more bytes per cache line than version 0."""
    log = Version0Log("cache")
    log.machine.limits.in_force["bytes_max"] = 1_000
    for number in range(100):
        log(Put(f"{number:03}", b"1234567", "n1"))

    log.end_version0()
    log.advance(1_000)

    assert log.machine.inner.statistics().lines == 100
    assert log.machine.inner.statistics().evicted == 0


# Cost of the upgrade


def calls_of_the_end(locks: int) -> int:
    """Counts the Python calls of the upgrade entry, in a group with `locks` held locks and stored responses."""
    log = Version0Log("lock")
    for number in range(locks):
        log(Acquire(f"k{number}", "me"), key=f"key{number}")
    calls = 0

    def count(frame: Any, event: str, argument: Any) -> None:
        nonlocal calls
        calls += event == "call"

    # The garbage collector could run finalizers of objects from other tests.
    gc.disable()
    sys.setprofile(count)
    try:
        log.end_version0()
    finally:
        sys.setprofile(None)
        gc.enable()
    return calls


def test_upgrade_cost_does_not_grow_with_locks_and_stored_responses() -> None:
    """A busy group stores 100,000 responses. Work for each one would stall all nodes at once and lose the leader."""
    calls_of_the_end(locks=1)  # warm-up

    assert calls_of_the_end(locks=10) == calls_of_the_end(locks=1_000)


# Commands before the upgrade


def test_commands_unknown_to_fc3f489_require_a_later_log_version() -> None:
    newer = (Purge("q", (0,)), GiveBack(((1, "1"),)), CancelWaits(()), SetLimits(()), Release("k", "a", token=1))

    assert all(since(command) > VERSION_0 for command in newer)
    assert since(Release("k", "a")) == since(Configure("q", paused=True)) == VERSION_0
