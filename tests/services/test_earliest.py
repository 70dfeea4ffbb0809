"""The end of the rules of `fc3f489`: nothing that they would have kept is lost at that entry, or by it."""

import gc
import sys
from typing import Any

from mufakat_server.raft.state_machine import EARLIEST_VERSION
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


class EarliestLog(Log):
    """One that begins with version 0."""

    def __init__(self, group: str) -> None:
        super().__init__(group, EARLIEST_VERSION)

    def end_earliest(self) -> None:
        assert self(RaiseVersion(KNOWN)) == {"ok": True, "version": KNOWN}


# Queues


def test_dead_letters_are_neither_dropped_nor_given_an_end() -> None:
    """Then they were bounded by the queue's `max_messages` alone, and stayed until somebody cleared them away."""
    log = EarliestLog("queue")
    log(Configure("q", max_deliveries=1, visibility_ms=1))
    log(EnqueueBatch((("q", b"1", 0, 0, 0),) * 2))
    log(Dequeue("q", 2))
    log.advance(10)

    log.end_earliest()
    log.advance(400 * DAY_MS)

    queue = log.machine.inner.store.queues["q"]
    assert (list(queue.dead), queue.settings.max_dead, queue.settings.max_dead_bytes) == ([1, 2], 10**9, 1 << 40)
    assert log(Redrive("q"))["moved"] == 2


def test_a_queue_has_as_much_room_as_before() -> None:
    log = EarliestLog("queue")
    log(Configure("q", max_bytes=10_000))
    for number in range(200):
        assert log(Enqueue("q", b"%03d" % number))["ok"]

    log.end_earliest()

    assert log.machine.inner.store.queues["q"].ready == 200
    for _ in range(30):
        assert log(Enqueue("q", b"1"))["ok"]


def test_a_message_without_an_end_gets_none() -> None:
    """It came in before its queue had a time to live; today's rules would give it that."""
    log = EarliestLog("queue")
    log(Enqueue("q", b'"endless"'))
    log(Configure("q", message_ttl_ms=DAY_MS))
    log(Enqueue("q", b'"ends"'))

    log.end_earliest()
    due_ms = log.machine.next_due_ms()
    log.advance(2 * DAY_MS)

    assert due_ms is not None and due_ms <= log.time_ms
    assert log.machine.next_due_ms() is None
    assert [log(Pop("q")).get("item") for _ in range(2)] == [b'"endless"', None]


def test_queues_that_nobody_uses_stay() -> None:
    log = EarliestLog("queue")
    log(Enqueue("q", b"1"))
    log(Pop("q"))

    log.end_earliest()
    log(Enqueue("new", b"1"))
    log(Pop("new"))
    log.advance(3 * DAY_MS)

    assert list(log.machine.inner.store.queues) == ["q"]


def test_a_delivery_is_told_again_to_who_asks_again() -> None:
    log = EarliestLog("queue")
    log(Enqueue("q", b'"payload"'))
    first = log(Dequeue("q"), key="k")

    before = log(Dequeue("q"), key="k")
    log.end_earliest()
    after = log(Dequeue("q"), key="k")

    assert before == after == {**first, "replayed": True}


# Locks and the cache


def test_requests_of_one_owner_share_its_place_and_all_are_told() -> None:
    log = EarliestLog("lock")
    log(Acquire("k", "holder"))
    for waiter, owner in (("w1", "a"), ("w2", "b"), ("w3", "a")):
        log(Acquire("k", owner, wait_ms=DAY_MS, waiter=waiter))

    log.end_earliest()
    places = [each["owner"] for each in log.machine.inner.status("k")["waiters"]]
    log(Release("k", "holder"))

    assert places == ["a", "b"]
    assert [told.waiter for topic, told in log.events if topic == "lock.told"] == ["w1", "w3"]


def test_who_asked_again_while_it_waits_hears_that_it_has_to_ask_anew() -> None:
    """What it would have been told by is known at its own node alone."""
    log = EarliestLog("lock")
    log(Acquire("k", "holder"))
    log(Acquire("k", "a", wait_ms=DAY_MS, waiter="w1"), key="key")
    log(Acquire("k", "a", wait_ms=DAY_MS, waiter="w2"), key="key")

    log.end_earliest()
    told = [(told.waiter, told.answer["reason"]) for topic, told in log.events if topic == "lock.told"]
    again = log(Acquire("k", "a", wait_ms=DAY_MS, waiter="w2"), key="key")
    log(Release("k", "holder"))

    assert told == [("w2", "cancelled")]
    assert again == {"waiting": True, "waiter": "w1", "replayed": True}
    assert [told.waiter for topic, told in log.events if topic == "lock.told"] == ["w1", "w2"]


def test_no_line_of_the_cache_has_to_go() -> None:
    """A line counts for more today."""
    log = EarliestLog("cache")
    log.machine.limits.in_force["bytes_max"] = 1_000
    for number in range(100):
        log(Put(f"{number:03}", b"1234567", "n1"))

    log.end_earliest()
    log.advance(1_000)

    assert log.machine.inner.statistics().lines == 100
    assert log.machine.inner.statistics().evicted == 0


# What it costs


def calls_of_the_end(locks: int) -> int:
    """Python functions that the entry calls in a group that holds so many locks, and the answer to each request."""
    log = EarliestLog("lock")
    for number in range(locks):
        log(Acquire(f"k{number}", "me"), key=f"key{number}")
    calls = 0

    def count(frame: Any, event: str, argument: Any) -> None:
        nonlocal calls
        calls += event == "call"

    # What other tests left behind may have functions that the collector calls.
    gc.disable()
    sys.setprofile(count)
    try:
        log.end_earliest()
    finally:
        sys.setprofile(None)
        gc.enable()
    return calls


def test_locks_and_kept_answers_go_over_at_once() -> None:
    """A busy group keeps 100,000 answers. If the entry took time for each, all nodes would stand still together, and
    nobody would lead."""
    calls_of_the_end(locks=1)  # what is done once in a process

    assert calls_of_the_end(locks=10) == calls_of_the_end(locks=1_000)


# What is said meanwhile


def test_what_that_release_does_not_know_is_not_for_such_a_log() -> None:
    newer = (Purge("q", (0,)), GiveBack(((1, "1"),)), CancelWaits(()), SetLimits(()), Release("k", "a", token=1))

    assert all(since(command) > EARLIEST_VERSION for command in newer)
    assert since(Release("k", "a")) == since(Configure("q", paused=True)) == EARLIEST_VERSION
