"""Worst-case log entries of the lock manager."""

from functools import partial

from bench.costs.entries.case import Case, Group, Ready
from mufakat_server.services.base.replicated.cancellations import CANCELLED_PER_ENTRY_MAX
from mufakat_server.services.lock.bodies import RENEWALS_MAX
from mufakat_server.services.lock.replicated.commands import (
    Acquire,
    AcquireMany,
    CancelWait,
    CancelWaits,
    DropWaiters,
    ForceRelease,
    Release,
    Renew,
    RenewMany,
)
from mufakat_server.services.lock.replicated.machine import LockMachine

#: Number of waiters for one lock, and number of shared holders of one lock.
LINE = 9_999
HOLDERS = 10_000
#: Maximum number of locks in one request.
SEVERAL = 32
HOUR_MS = 3_600_000
MINUTE_MS = 60_000


def waiting(
    count: int = LINE,
    *,
    exclusive: bool = True,
    period: str = "",
    wait_ms: int = HOUR_MS,
    first: str = "holder",
) -> Group:
    """Returns a state in which `first` holds the lock `key` and `count` other owners wait for it."""
    group = Group(LockMachine)
    group.apply(Acquire("key", first, period=period))
    for number in range(count):
        name = f"owner-{number}"
        group.apply(Acquire("key", name, exclusive, None, wait_ms, name, "n1", "boot", period))
    return group


def waiting_for_several(count: int, *, exclusive: bool, wait_ms: int = HOUR_MS) -> Group:
    """Returns a state in which `count` owners each wait for the same 32 locks. `holder` holds the first lock."""
    group = Group(LockMachine)
    locks = tuple((f"key-{number}", exclusive) for number in range(SEVERAL))
    group.apply(Acquire("key-0", "holder"))
    for number in range(count):
        name = f"owner-{number}"
        group.apply(AcquireMany(locks, name, None, wait_ms, name, "n1", "boot"))
    return group


def release_readers() -> Ready:
    return Ready(waiting(exclusive=False), (Release("key", "holder"),))


def release_readers_of_several() -> Ready:
    return Ready(waiting_for_several(LINE, exclusive=False), (Release("key-0", "holder"),))


def release_done() -> Ready:
    return Ready(waiting(period="today"), (Release("key", "holder", done=True),))


def waits_end() -> Ready:
    return Ready(waiting(wait_ms=MINUTE_MS), after_ms=2 * MINUTE_MS)


def waits_for_several_end() -> Ready:
    return Ready(waiting_for_several(LINE, exclusive=True, wait_ms=MINUTE_MS), after_ms=2 * MINUTE_MS)


def acquire_after_waits_end() -> Ready:
    """The command reads the wait list before the sweep has removed all expired waiters."""
    return Ready(waiting(wait_ms=MINUTE_MS), (Acquire("key", "late"),), after_ms=2 * MINUTE_MS)


def engaged_behind_a_line() -> Ready:
    """The deadlock check must consider 9,999 waiters, because any of them might be waiting for the requester."""
    group = waiting()
    group.apply(Acquire("own", "asks"))
    for number in range(LINE):
        name = f"other-{number}"
        group.apply(Acquire("own", name, True, None, HOUR_MS, name, "n1", "boot"))
    return Ready(group, (Acquire("key", "asks", True, None, HOUR_MS, "w", "n1", "boot"),))


def engaged_behind_readers() -> Ready:
    """Like `engaged_behind_a_line`, but 10,000 readers hold the lock."""
    group = Group(LockMachine)
    for number in range(HOLDERS):
        group.apply(Acquire("key", f"reader-{number}", exclusive=False))
    for number in range(LINE):
        name = f"owner-{number}"
        group.apply(Acquire("key", name, True, None, HOUR_MS, name, "n1", "boot"))
    group.apply(Acquire("own", "asks"))
    for number in range(LINE):
        name = f"other-{number}"
        group.apply(Acquire("own", name, True, None, HOUR_MS, name, "n1", "boot"))
    return Ready(group, (Acquire("key", "asks", True, None, HOUR_MS, "w", "n1", "boot"),))


def several_behind_lines() -> Ready:
    group = waiting_for_several(LINE, exclusive=True)
    group.apply(Acquire("own", "asks"))
    group.apply(Acquire("own", "waits", True, None, HOUR_MS, "waits", "n1", "boot"))
    locks = tuple((f"key-{number}", True) for number in range(SEVERAL))
    return Ready(group, (AcquireMany(locks, "asks", None, HOUR_MS, "w", "n1", "boot"),))


def passing(count: int, width: int = 1) -> Ready:
    """The requester overtakes the first of the waiters for a lock that it holds.

    `count` other owners wait for that lock, each requesting `width` locks. The cases choose `count` just below the
    step limit of the deadlock search.
    """
    group = Group(LockMachine)
    group.apply(Acquire("key-0", "asks"))
    group.apply(AcquireMany((("key-0", True), ("free", True)), "first", None, HOUR_MS, "first", "n1", "boot"))
    locks = tuple((f"key-{number}", True) for number in range(width))
    for number in range(count):
        name = f"owner-{number}"
        group.apply(AcquireMany(locks, name, None, HOUR_MS, name, "n1", "boot"))
    return Ready(group, (Acquire("free", "asks", True, None, HOUR_MS, "w", "n1", "boot"),))


def passing_with_readers(count: int) -> Ready:
    """Readers hold the lock that the requester needs. Each reader is queued behind a waiter that the requester
    blocks."""
    group = Group(LockMachine)
    group.apply(Acquire("own", "asks"))
    group.apply(AcquireMany((("own", True), ("free", True)), "first", None, HOUR_MS, "first", "n1", "boot"))
    for number in range(count):
        name = f"reader-{number}"
        group.apply(Acquire("key", name, exclusive=False))
        group.apply(Acquire("free", name, False, None, HOUR_MS, name, "n1", "boot"))
    return Ready(group, (Acquire("key", "asks", True, None, HOUR_MS, "w", "n1", "boot"),))


def force_release() -> Ready:
    group = Group(LockMachine)
    for number in range(HOLDERS):
        group.apply(Acquire("key", f"reader-{number}", exclusive=False, ttl_ms=HOUR_MS))
    return Ready(group, (ForceRelease("key"),))


def cancel_first_writer() -> Ready:
    """Readers hold the lock, and a writer at the head of the wait list blocks 9,998 more readers."""
    group = Group(LockMachine)
    group.apply(Acquire("key", "reader", exclusive=False))
    group.apply(Acquire("key", "writer", True, None, HOUR_MS, "writer", "n1", "boot"))
    for number in range(LINE - 1):
        name = f"owner-{number}"
        group.apply(Acquire("key", name, False, None, HOUR_MS, name, "n1", "boot"))
    return Ready(group, (CancelWait("key", "writer", "writer"),))


def cancel_many() -> Ready:
    """Each multi-lock request is cancelled once for each of its keys."""
    group = waiting_for_several(LINE, exclusive=True)
    waits = [(f"key-{key}", f"owner-{number}", f"owner-{number}") for number in range(LINE) for key in range(SEVERAL)]
    return Ready(group, (CancelWaits(tuple(waits[:CANCELLED_PER_ENTRY_MAX])),))


def cancel_granted() -> Ready:
    """Each cancelled hold has a waiter and belongs to an owner with other holds."""
    group = Group(LockMachine)
    names = [f"name-{number}" for number in range(CANCELLED_PER_ENTRY_MAX)]
    for name in names:
        group.apply(Acquire(name, "holder", True, HOUR_MS, HOUR_MS, name, "n1", "boot"))
        group.apply(Acquire(name, name, True, HOUR_MS, HOUR_MS, f"behind-{name}", "n1", "boot"))
    return Ready(group, (CancelWaits(tuple((name, "holder", name) for name in names)),))


def drop_node() -> Ready:
    return Ready(waiting(), (DropWaiters("n1"),))


def drop_node_of_several() -> Ready:
    return Ready(waiting_for_several(LINE, exclusive=True), (DropWaiters("n1"),))


def holds_end() -> Ready:
    """The holds of 10,000 readers expire, and then a command accesses their lock."""
    group = Group(LockMachine)
    for number in range(HOLDERS):
        group.apply(Acquire("key", f"reader-{number}", exclusive=False, ttl_ms=MINUTE_MS, slots=HOLDERS, take=1))
    return Ready(group, (Renew("key", "reader-5000", MINUTE_MS),), after_ms=2 * MINUTE_MS)


def renew_many() -> Ready:
    group = Group(LockMachine)
    names = [f"name-{number}" for number in range(RENEWALS_MAX)]
    for name in names:
        group.apply(Acquire(name, name, ttl_ms=HOUR_MS))
    holds = tuple((name, name, token) for token, name in enumerate(names, 1))
    return Ready(group, (RenewMany(holds, MINUTE_MS),))


def one_more() -> Ready:
    """At this size, one more lock makes a dict resize and copy all of its items."""
    group = Group(LockMachine)
    for number in range(699_050):
        group.apply(Acquire(f"key-{number}", f"owner-{number}", ttl_ms=HOUR_MS))
    return Ready(group, (Acquire("another", "another"),))


CASES = (
    Case("release a lock for which 9,999 readers wait", (Release,), release_readers),
    Case("release a lock awaited by 9,999 readers of 32 locks", (Release,), release_readers_of_several),
    Case("release a lock as done, for whose period 9,999 wait", (Release,), release_done),
    Case("9,999 waits for a lock time out", (), waits_end),
    Case("9,999 waits for 32 locks time out", (), waits_for_several_end),
    Case("acquire a lock for which 9,999 waits have timed out", (Acquire,), acquire_after_waits_end),
    Case("wait behind 9,999 others while 9,999 others wait for the owner", (Acquire,), engaged_behind_a_line),
    Case("the same behind 10,000 readers as well", (Acquire,), engaged_behind_readers),
    Case("wait for 32 locks behind 9,999 others", (AcquireMany,), several_behind_lines),
    Case("pass an owner behind which 7,900 others wait", (Acquire,), partial(passing, 7_900)),
    Case("pass an owner behind which 240 others wait for 32 locks", (Acquire,), partial(passing, 240, SEVERAL)),
    Case("pass an owner together with 1,200 readers", (Acquire,), partial(passing_with_readers, 1_200)),
    Case("take a lock away from 10,000 readers", (ForceRelease,), force_release),
    Case("a writer leaves a line in which 9,998 readers wait", (CancelWait,), cancel_first_writer),
    Case("requests for 32 locks are withdrawn, 500 locks in all", (CancelWaits,), cancel_many),
    Case("500 granted requests are withdrawn", (CancelWaits,), cancel_granted),
    Case("a node has gone at which 9,999 requests wait", (DropWaiters,), drop_node),
    Case("a node fails at which 9,999 requests for 32 locks wait", (DropWaiters,), drop_node_of_several),
    Case("take one more of 700,000 locks", (Acquire,), one_more, is_counted=False),
    Case("renew one of 10,000 shared holds that have all ended", (Renew,), holds_end),
    Case("renew 1,000 holds", (RenewMany,), renew_many),
)
