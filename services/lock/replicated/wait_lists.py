"""Advances the wait lists: removes expired holds and requests, grants locks, and reports the outcomes as events.

A *hold* is one grant of a key to an owner. A *waiter* is an owner's place in a wait list. It has one or more requests
(`Listener`). To *advance* a wait list is to grant the lock to its first waiters. To *sweep* is to remove expired
holds and requests. An *entry* is a Raft log entry.

Each entry sweeps only a limited number of items, so expired items may remain. They must never affect a result.
Commands therefore read a key through `lock_of`, `hold_of` and `live_waiter`, which first sweep that key.
"""

from itertools import takewhile

from msgspec.structs import replace

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE

from .commands import Acquire
from .outcomes import done, granted_all
from .queries import blocking_key, refusal_of
from .records import AWAY, Hold, Listener, Lock, Waiter
from .results import AcquireResult
from .state import LockState
from .tables import LockTables

#: A sweep stops once (items removed + events emitted) reaches this number, but not in the middle of a wait list.
SWEPT_PER_ENTRY_MAX = 1000
#: The limit for an entry that carries a command. It is small, so that responses stay fast while a million holds
#: expire. It is still enough to keep up, because a command adds at most 32 holds.
SWEPT_PER_COMMAND_MAX = 32

#: The step limit: the maximum number of waiters that one entry grants or removes. A waiter for three locks counts 3.
#: It applies from log version `BOUNDED_SINCE` on. Never change it: replaying a log would then give other results.
STEPS_PER_ENTRY_MAX = 500

#: Scanning this many waiters costs one work unit. After enough units, the node lets other tasks run.
WAITERS_PER_WORK = 100
#: Removing this many holds from one lock at once costs one work unit.
HOLDS_PER_WORK = 8

#: `(the waiter before the timeout, its requests that timed out)`.
TimedOut = tuple[Waiter, tuple[Listener, ...]]


def sweep(state: LockState, context: ApplyContext, *, has_command: bool) -> None:
    """Sweeps the holds and requests that have expired by `context.time_ms`, and advances their wait lists. Stops
    at a limit, which is lower if the entry has a command. The next entry continues the work."""
    tables = state.tables
    swept_max = SWEPT_PER_COMMAND_MAX if has_command else SWEPT_PER_ENTRY_MAX
    timeouts: list[TimedOut] = []
    ended = 0
    # Remove timed-out waiters before expired holds. Otherwise the end of a hold could grant the lock to a
    # waiter whose deadline has passed.
    while ended + len(context.events) < swept_max and not _is_out_of_steps(context):
        if tables.unmoved:
            key = next(iter(tables.unmoved))
            del tables.unmoved[key]
            timeouts += _advance_wait_list(state, context, key, tables.locks[key])
            continue
        expired = tables.first_late() or tables.first_expired()
        if expired is None:
            break
        ended += 1
        if isinstance(expired, Waiter):
            timeouts.append(_time_out(tables, context, expired))
        else:
            tables.remove_hold(expired)
        timeouts += _advance_wait_list(state, context, expired.key, tables.locks[expired.key])
    for waiter, requests in sorted(timeouts, key=lambda each: (each[0].deadline_ms, each[0].id)):
        notify_timeout(state, context, waiter, requests)
    context.spend(ended)


# Lookups for commands


def lock_of(state: LockState, context: ApplyContext, key: str) -> Lock | None:
    """Returns the lock of `key`, after removing expired items from the front of its holders and its wait list."""
    tables = state.tables
    lock = tables.locks.parts[hash(key) & PART_MASK].get(key)
    if lock is None or not tables.has_unswept:
        return lock
    if lock.first is not None and lock.first.slots:
        # In a semaphore, any expired hold occupies slots, so check all holds and not only the first ones.
        ended = [hold for hold in lock.holds() if hold.has_ended(tables.time_ms)]
        tables.remove_holds(lock, ended)
        context.spend(len(ended) // HOLDS_PER_WORK)
    serve(state, context, key, lock)
    return tables.locks.get(key)


def is_waited_for(tables: LockTables, context: ApplyContext, lock: Lock, asked: Acquire | Waiter) -> bool:
    """Returns True if the request `asked` must queue behind a waiter. Normally, any waiter is enough for that.

    But if the step limit has interrupted the advance of this list, some waiters are only left over. These do not
    count: timed-out waiters, waiters for run-once work (a `period`) that is already done, and, if `asked` is
    shared, waiters for just this one lock in shared mode.
    """
    if not lock.queue or asked.key not in tables.unmoved:
        return bool(lock.queue)
    done, conflicts_with_all = tables.done.get(asked.key, ()), asked.exclusive or asked.slots > 0
    for waiter in lock.queue.values():
        conflicts = conflicts_with_all or waiter.exclusive or waiter.slots > 0 or bool(waiter.also)
        if conflicts and waiter.period not in done and waiter.at(context.time_ms) is not None:
            return True
    return False


def hold_of(state: LockState, context: ApplyContext, key: str, owner: str, token: int | None = None) -> Hold | None:
    lock = lock_of(state, context, key)
    hold = None if lock is None else hold_in(state.tables, lock, owner)
    return None if hold is None or token not in (None, hold.token) else hold


def hold_in(tables: LockTables, lock: Lock, owner: str) -> Hold | None:
    """Returns the owner's hold, or None. Removes the hold if it has expired. That cannot free the lock for a
    waiter: the caller got `lock` from `lock_of`, so the first hold has not expired and stays in place."""
    hold = lock.hold_of(owner)
    if hold is None or not tables.has_expired(hold):
        return hold
    tables.remove_hold(hold)
    return None


def live_waiter(state: LockState, context: ApplyContext, key: str, owner: str) -> Waiter | None:
    """Returns the owner's waiter for `key`, or None. First removes its requests that have timed out."""
    waiter = state.tables.waiter_of(key, owner)
    if waiter is None or waiter.deadline_ms > context.time_ms:
        return waiter
    waiter, requests = _time_out(state.tables, context, waiter)
    serve(state, context, key, state.tables.locks[key])
    notify_timeout(state, context, waiter, requests)
    return state.tables.waiter_of(key, owner)


# Changes of holds and wait lists


def refresh(
    tables: LockTables, context: ApplyContext, hold: Hold, ttl_ms: int | None, unheard: tuple[str, ...] = ()
) -> Hold:
    """Updates a hold that its owner has renewed or requested again. If `ttl_ms` is given, it counts from now.

    `unheard` lists the requests whose clients may not know about the grant. If all of them are cancelled, the
    hold ends. The default is empty: the owner now knows about the hold, so a late cancellation must not end it.
    """
    if ttl_ms is None and not hold.unheard:
        return hold
    expires_ms = hold.expires_ms if ttl_ms is None else context.time_ms + ttl_ms
    return tables.change_hold(hold, expires_ms=expires_ms, unheard=unheard)


def leave(tables: LockTables, waiter: Waiter, removed: tuple[Listener, ...], keep_ms: int = 0) -> Lock:
    """Removes requests from a waiter, and returns its lock. If no request remains, the waiter is removed, or
    keeps its place for `keep_ms` but not beyond the deadline of its requests."""
    remaining = tuple(listener for listener in waiter.listeners if listener not in removed)
    if not remaining and keep_ms:
        deadline_ms = min(tables.time_ms + keep_ms, max(each.deadline_ms for each in removed))
        remaining = (Listener("", waiter.exclusive, deadline_ms, waiter.node, AWAY),)
    if remaining:
        tables.change_waiter(tables.waiters[waiter.id], remaining)
    else:
        tables.remove_waiter(tables.waiters[waiter.id])
    return tables.locks[waiter.key]


def _time_out(tables: LockTables, context: ApplyContext, waiter: Waiter) -> TimedOut:
    """Removes the timed-out requests from a waiter and returns them. The caller must notify them."""
    removed = tuple(each for each in waiter.listeners if each.deadline_ms <= context.time_ms)
    wanted = tables.waiters[waiter.id].wanted
    leave(tables, waiter, removed)
    context.steps += len(wanted)
    context.spend(len(wanted))
    # The timeout result names the blocking key. Find it now, before other owners get this waiter's locks.
    return replace(waiter, key=blocking_key(tables, wanted)) if waiter.also else waiter, removed


def serve(state: LockState, context: ApplyContext, key: str, lock: Lock) -> None:
    """Advances the wait list, and emits a timeout result for each timed-out request that it removes."""
    for waiter, requests in _advance_wait_list(state, context, key, lock):
        notify_timeout(state, context, waiter, requests)


def defer_admitted(tables: LockTables, version: int) -> None:
    """Lets the next entries advance each semaphore whose first waiter fits by the rules of a new log version."""
    for key in tables.contended:
        lock = tables.locks[key]
        waiter = next(iter((lock.queue or {}).values()))
        if waiter.slots and not waiter.is_away and lock.admits(waiter, version):
            tables.defer(key)


def _advance_wait_list(state: LockState, context: ApplyContext, key: str, lock: Lock) -> list[TimedOut]:
    """Grants the lock to the first waiters until one conflicts with a holder. Removes the lock if it is unused.

    Also removes expired holds and timed-out requests at the front, and returns those requests. When a waiter for
    several locks leaves, its other lists are advanced, too. Work beyond the step limit is left to later entries.
    """
    tables = state.tables
    timeouts: list[TimedOut] = []
    while True:
        if lock.first is not None and lock.first.has_ended(tables.time_ms):
            ended = list(takewhile(tables.has_expired, lock.holds()))
            tables.remove_holds(lock, ended)
            context.spend(1 + len(ended) // HOLDS_PER_WORK)
        if key in tables.done:
            _drop_done(state, context, key, lock)
        while lock.queue and key not in tables.done:
            waiter = next(iter(lock.queue.values()))
            timed_out = waiter.deadline_ms <= context.time_ms
            if not timed_out and (waiter.is_away or not lock.admits(waiter, context.version)):
                break
            if _is_out_of_steps(context):
                tables.defer(key)
                break
            if timed_out:
                timeouts.append(_time_out(tables, context, waiter))
            elif not waiter.also:
                state.grant(context, waiter)
            elif not _grant_all(state, context, waiter):
                break
        if lock.first is None and not lock.queue:
            tables.remove_lock(key)
        if _is_out_of_steps(context):
            while tables.to_advance:
                tables.defer(tables.to_advance.pop())
        while tables.to_advance and tables.to_advance[-1] not in tables.locks:
            tables.to_advance.pop()
        if not tables.to_advance:
            return timeouts
        key = tables.to_advance.pop()
        lock = tables.locks[key]


def _grant_all(state: LockState, context: ApplyContext, head: Waiter) -> bool:
    """Grants all locks of a waiter and returns True, if it is first in each list and no holder blocks it."""
    waiter = state.tables.waiters[head.id]
    context.spend(1)
    context.steps += 1
    for key in waiter.keys:
        lock = state.tables.locks[key]
        first = next(iter((lock.queue or {}).values()))
        if first.id != head.id or not lock.admits(first, context.version):
            return False
    state.tables.remove_waiter(waiter)
    result = hold_all(state.tables, context, waiter, tuple(listener.id for listener in waiter.listeners))
    state.notify(context, waiter, waiter.listeners, result)
    return True


def hold_all(tables: LockTables, context: ApplyContext, waiter: Waiter, unheard: tuple[str, ...]) -> AcquireResult:
    context.steps += len(waiter.wanted)
    context.spend(len(waiter.wanted))
    return granted_all([tables.add_hold(each, waiter.id, unheard) for each in waiter.per_key()])


def _drop_done(state: LockState, context: ApplyContext, key: str, lock: Lock) -> None:
    """Rejects the waiters whose `period` (a label for work that runs only once) is done, up to the step limit.
    The lock is not granted to other waiters until all of these are rejected."""
    tables = state.tables
    periods = tables.done[key]
    obsolete = [waiter for waiter in (lock.queue or {}).values() if waiter.period in periods]
    context.spend(lock.queue_length // WAITERS_PER_WORK)
    for waiter in obsolete:
        if _is_out_of_steps(context):
            return tables.defer(key)
        tables.remove_waiter(waiter)
        context.steps += 1
        state.notify(context, waiter, waiter.listeners, done())
    del tables.done[key]


def notify_timeout(state: LockState, context: ApplyContext, waiter: Waiter, requests: tuple[Listener, ...]) -> None:
    if waiter.is_away:
        return
    result = refusal_of(state.tables, "timeout", waiter.key, waiter.slots, context.version)
    state.notify(context, waiter, requests, {**result, "key": waiter.key} if waiter.also else result)


def _is_out_of_steps(context: ApplyContext) -> bool:
    """Returns True if the entry has reached its step limit and must leave the remaining work to later entries."""
    return context.steps >= STEPS_PER_ENTRY_MAX and context.version >= BOUNDED_SINCE
