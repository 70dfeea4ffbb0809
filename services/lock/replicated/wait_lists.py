"""Advances the wait lists: removes expired holds and requests, grants locks, and reports the outcomes as events.

A *hold* is one grant of a key to an owner. A *waiter* is an owner's place in a wait list. It has one or more requests
(`Listener`). To *advance* a wait list is to grant the lock to its first waiters. To *sweep* is to remove expired
holds and requests. An *entry* is a Raft log entry.

Each entry sweeps only a limited number of items, so expired items may remain. They must never affect a result.
Commands therefore read a key through `_lock`, `_hold_of` and `_live_waiter`, which first sweep that key.
"""

from collections.abc import Callable, Container
from itertools import takewhile
from typing import NamedTuple

from msgspec.structs import replace

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.idempotency import CANCELLED
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE

from . import queries
from .commands import Acquire
from .queries import Answer, Holding
from .records import AWAY, MODES, Hold, Listener, Lock, Waiter
from .tables import NEVER_MS, LockTables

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

#: Topic of the `WaitOutcome` events. Each reports that a request that was allowed to wait got a lock or failed.
OUTCOME_TOPIC = "lock.told"

#: `(the waiter before the timeout, its requests that timed out)`.
TimedOut = tuple[Waiter, tuple[Listener, ...]]


class WaitOutcome(NamedTuple):
    """The event that reports the final result of a request that may wait."""

    #: The request id.
    waiter: str
    key: str
    owner: str
    answer: Answer


class WaitLists:
    """The base class of `LockMachine`. It has the tables and the helper methods that all commands use."""

    def __init__(self) -> None:
        self._tables = LockTables()
        self._on_changed: Callable[[str, Holding], None] = lambda key, holding: None

    def observe(self, keys: Container[str], on_changed: Callable[[str, Holding], None]) -> None:
        """Reports each change of the holders of `keys`, which differ from node to node. `context.events` cannot
        carry these reports, because its length limits a sweep and so affects the replicated state."""
        self._tables.watched, self._on_changed = keys, on_changed

    def holding(self, key: str) -> Holding:
        return queries.holding(self._seen(key))

    def _report_changes(self) -> None:
        changed, self._tables.changed = self._tables.changed, {}
        for key in changed:
            self._on_changed(key, self.holding(key))

    def advance(self, context: ApplyContext, command: object = None) -> None:
        """Sweeps the holds and requests that have expired by `context.time_ms`, and advances their wait lists. Stops
        at a limit, which is lower if the entry has a `command`. The next entry continues the work."""
        tables = self._tables
        tables.time_ms = context.time_ms
        if tables.periods.bytes:
            tables.bytes -= tables.periods.forget_old(context.time_ms)
        if tables.quiet_until_ms <= context.time_ms:
            self._sweep(context, SWEPT_PER_ENTRY_MAX if command is None else SWEPT_PER_COMMAND_MAX)
            next_ms = tables.next_due_ms()
            tables.quiet_until_ms = NEVER_MS if next_ms is None else next_ms
        if tables.changed:
            self._report_changes()

    def _sweep(self, context: ApplyContext, swept_max: int) -> None:
        tables = self._tables
        timeouts: list[TimedOut] = []
        ended = 0
        # Remove timed-out waiters before expired holds. Otherwise the end of a hold could grant the lock to a
        # waiter whose deadline has passed.
        while ended + len(context.events) < swept_max and not _is_out_of_steps(context):
            if tables.unmoved:
                key = next(iter(tables.unmoved))
                del tables.unmoved[key]
                timeouts += self._advance_wait_list(context, key, tables.locks[key])
                continue
            expired = tables.first_late() or tables.first_expired()
            if expired is None:
                break
            ended += 1
            if isinstance(expired, Waiter):
                timeouts.append(self._time_out(context, expired))
            else:
                tables.remove_hold(expired)
            timeouts += self._advance_wait_list(context, expired.key, tables.locks[expired.key])
        for waiter, requests in sorted(timeouts, key=lambda each: (each[0].deadline_ms, each[0].id)):
            self._notify_timeout(context, waiter, requests)
        context.spend(ended)

    # Lookups for commands

    def _lock(self, context: ApplyContext, key: str) -> Lock | None:
        """Returns the lock of `key`, after removing expired items from the front of its holders and its wait list."""
        tables = self._tables
        lock = tables.locks.parts[hash(key) & PART_MASK].get(key)
        if lock is None or not tables.has_unswept:
            return lock
        if lock.first is not None and lock.first.slots:
            # In a semaphore, any expired hold occupies slots, so check all holds and not only the first ones.
            ended = [hold for hold in lock.holds() if hold.has_ended(tables.time_ms)]
            tables.remove_holds(lock, ended)
            context.spend(len(ended) // HOLDS_PER_WORK)
        self._serve(context, key, lock)
        return tables.locks.get(key)

    def _is_waited_for(self, context: ApplyContext, lock: Lock, asked: Acquire | Waiter) -> bool:
        """Returns True if the request `asked` must queue behind a waiter. Normally, any waiter is enough for that.

        But if the step limit has interrupted the advance of this list, some waiters are only left over. These do not
        count: timed-out waiters, waiters for run-once work (a `period`) that is already done, and, if `asked` is
        shared, waiters for just this one lock in shared mode.
        """
        if not lock.queue or asked.key not in self._tables.unmoved:
            return bool(lock.queue)
        done, conflicts_with_all = self._tables.done.get(asked.key, ()), asked.exclusive or asked.slots > 0
        for waiter in lock.queue.values():
            conflicts = conflicts_with_all or waiter.exclusive or waiter.slots > 0 or bool(waiter.also)
            if conflicts and waiter.period not in done and waiter.at(context.time_ms) is not None:
                return True
        return False

    def _hold_of(self, context: ApplyContext, key: str, owner: str, token: int | None = None) -> Hold | None:
        lock = self._lock(context, key)
        hold = None if lock is None else self._hold_in(lock, owner)
        return None if hold is None or token not in (None, hold.token) else hold

    def _hold_in(self, lock: Lock, owner: str) -> Hold | None:
        """Returns the owner's hold, or None. Removes the hold if it has expired. That cannot free the lock for a
        waiter: the caller got `lock` from `_lock`, so the first hold has not expired and stays in place."""
        hold = lock.hold_of(owner)
        if hold is None or not self._tables.has_expired(hold):
            return hold
        self._tables.remove_hold(hold)
        return None

    def _live_waiter(self, context: ApplyContext, key: str, owner: str) -> Waiter | None:
        """Returns the owner's waiter for `key`, or None. First removes its requests that have timed out."""
        waiter = self._tables.waiter_of(key, owner)
        if waiter is None or waiter.deadline_ms > context.time_ms:
            return waiter
        waiter, requests = self._time_out(context, waiter)
        self._serve(context, key, self._tables.locks[key])
        self._notify_timeout(context, waiter, requests)
        return self._tables.waiter_of(key, owner)

    def _refresh(self, context: ApplyContext, hold: Hold, ttl_ms: int | None, unheard: tuple[str, ...] = ()) -> Hold:
        """Updates a hold that its owner has renewed or requested again. If `ttl_ms` is given, it counts from now.

        `unheard` lists the requests whose clients may not know about the grant. If all of them are cancelled, the
        hold ends. The default is empty: the owner now knows about the hold, so a late cancellation must not end it.
        """
        if ttl_ms is None and not hold.unheard:
            return hold
        expires_ms = hold.expires_ms if ttl_ms is None else context.time_ms + ttl_ms
        return self._tables.change_hold(hold, expires_ms=expires_ms, unheard=unheard)

    def _leave(self, waiter: Waiter, removed: tuple[Listener, ...], keep_ms: int = 0) -> Lock:
        """Removes requests from a waiter, and returns its lock. If no request remains, the waiter is removed, or
        keeps its place for `keep_ms` but not beyond the deadline of its requests."""
        tables = self._tables
        remaining = tuple(listener for listener in waiter.listeners if listener not in removed)
        if not remaining and keep_ms:
            deadline_ms = min(tables.time_ms + keep_ms, max(each.deadline_ms for each in removed))
            remaining = (Listener("", waiter.exclusive, deadline_ms, waiter.node, AWAY),)
        if remaining:
            tables.change_waiter(tables.waiters[waiter.id], remaining)
        else:
            tables.remove_waiter(tables.waiters[waiter.id])
        return tables.locks[waiter.key]

    def _time_out(self, context: ApplyContext, waiter: Waiter) -> TimedOut:
        """Removes the timed-out requests from a waiter and returns them. The caller must notify them."""
        removed = tuple(each for each in waiter.listeners if each.deadline_ms <= context.time_ms)
        wanted = self._tables.waiters[waiter.id].wanted
        self._leave(waiter, removed)
        context.steps += len(wanted)
        context.spend(len(wanted))
        # The timeout result names the blocking key. Find it now, before other owners get this waiter's locks.
        return replace(waiter, key=self._blocking_key(wanted)) if waiter.also else waiter, removed

    def _serve(self, context: ApplyContext, key: str, lock: Lock) -> None:
        """Advances the wait list, and emits a timeout result for each timed-out request that it removes."""
        for waiter, requests in self._advance_wait_list(context, key, lock):
            self._notify_timeout(context, waiter, requests)

    def _advance_wait_list(self, context: ApplyContext, key: str, lock: Lock) -> list[TimedOut]:
        """Grants the lock to the first waiters until one conflicts with a holder. Removes the lock if it is unused.

        Also removes expired holds and timed-out requests at the front, and returns those requests. When a waiter for
        several locks leaves, its other lists are advanced, too. Work beyond the step limit is left to later entries.
        """
        tables = self._tables
        timeouts: list[TimedOut] = []
        while True:
            if lock.first is not None and lock.first.has_ended(tables.time_ms):
                ended = list(takewhile(tables.has_expired, lock.holds()))
                tables.remove_holds(lock, ended)
                context.spend(1 + len(ended) // HOLDS_PER_WORK)
            if key in tables.done:
                self._drop_done(context, key, lock)
            while lock.queue and key not in tables.done:
                waiter = next(iter(lock.queue.values()))
                timed_out = waiter.deadline_ms <= context.time_ms
                if not timed_out and (waiter.is_away or not lock.admits(waiter)):
                    break
                if _is_out_of_steps(context):
                    tables.defer(key)
                    break
                if timed_out:
                    timeouts.append(self._time_out(context, waiter))
                elif not waiter.also:
                    self._grant(context, waiter)
                elif not self._grant_all(context, waiter):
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

    def _grant_all(self, context: ApplyContext, head: Waiter) -> bool:
        """Grants all locks of a waiter and returns True, if it is first in each list and no holder blocks it."""
        waiter = self._tables.waiters[head.id]
        context.spend(1)
        context.steps += 1
        for key in waiter.keys:
            lock = self._tables.locks[key]
            first = next(iter((lock.queue or {}).values()))
            if first.id != head.id or not lock.admits(first):
                return False
        self._tables.remove_waiter(waiter)
        answer = self._hold_all(context, waiter, tuple(listener.id for listener in waiter.listeners))
        self._notify(context, waiter, waiter.listeners, answer)
        return True

    def _hold_all(self, context: ApplyContext, waiter: Waiter, unheard: tuple[str, ...]) -> Answer:
        context.steps += len(waiter.wanted)
        context.spend(len(waiter.wanted))
        return granted_all([self._tables.add_hold(each, waiter.id, unheard) for each in waiter.per_key()])

    def _grant(self, context: ApplyContext, waiter: Waiter) -> Hold:
        self._tables.remove_waiter(waiter)
        unheard = tuple(listener.id for listener in waiter.listeners)
        hold = self._tables.add_hold(waiter, waiter.id, unheard)
        context.steps += 1
        self._notify(context, waiter, waiter.listeners, granted(hold))
        return hold

    def _drop_done(self, context: ApplyContext, key: str, lock: Lock) -> None:
        """Rejects the waiters whose `period` (a label for work that runs only once) is done, up to the step limit.
        The lock is not granted to other waiters until all of these are rejected."""
        tables = self._tables
        periods = tables.done[key]
        obsolete = [waiter for waiter in (lock.queue or {}).values() if waiter.period in periods]
        context.spend(lock.queue_length // WAITERS_PER_WORK)
        for waiter in obsolete:
            if _is_out_of_steps(context):
                return tables.defer(key)
            tables.remove_waiter(waiter)
            context.steps += 1
            self._notify(context, waiter, waiter.listeners, done())
        del tables.done[key]

    def _notify(self, context: ApplyContext, waiter: Waiter, listeners: tuple[Listener, ...], answer: Answer) -> None:
        """Emits the result for the given requests of a waiter. If these are all of its requests, also stores the
        result, so that a retry with the same idempotency key gets the same result."""
        for listener in listeners:
            context.events.append((OUTCOME_TOPIC, WaitOutcome(listener.id, waiter.key, waiter.owner, answer)))
        if len(listeners) == len(waiter.listeners):
            context.decided.append((waiter.id, answer))

    def _notify_timeout(self, context: ApplyContext, waiter: Waiter, requests: tuple[Listener, ...]) -> None:
        if waiter.is_away:
            return
        answer = self.refusal("timeout", waiter.key, waiter.slots)
        self._notify(context, waiter, requests, {**answer, "key": waiter.key} if waiter.also else answer)

    def refusal_of_all(self, reason: str, wanted: tuple[tuple[str, bool], ...]) -> Answer:
        """Returns the rejection of a request for several locks. `wanted` has their `(key, is exclusive)` pairs."""
        key = self._blocking_key(wanted)
        return {**self.refusal(reason, key), "key": key}

    def _blocking_key(self, wanted: tuple[tuple[str, bool], ...]) -> str:
        """Returns the key to report as the reason why `wanted` was not granted. Prefers the first key with a
        conflicting holder, which is the root cause. Otherwise returns the first key with waiters."""
        first_contended = ""
        for key, exclusive in wanted:
            lock = self._tables.locks.get(key)
            if lock is None:
                continue
            first = lock.first
            if first is not None and (exclusive or first.exclusive or first.slots):
                return key
            if lock.queue and not first_contended:
                first_contended = key
        return first_contended or wanted[0][0]

    def refusal(self, reason: str, key: str, slots: int = 0) -> Answer:
        """Returns the result of an acquire that was not granted. See `queries.refusal`."""
        lock = self._tables.locks.get(key)
        if lock is not None and (first := lock.first) is not None and self._tables.has_expired(first):
            lock = self._seen(key)
        return queries.refusal(reason, lock, self._tables.time_ms, queries.slots_advice(lock, slots))

    def _seen(self, key: str) -> Lock | None:
        return self._tables.seen(self._tables.locks.get(key))


def _is_out_of_steps(context: ApplyContext) -> bool:
    """Returns True if the entry has reached its step limit and must leave the remaining work to later entries."""
    return context.steps >= STEPS_PER_ENTRY_MAX and context.version >= BOUNDED_SINCE


def cancelled() -> Answer:
    return {"ok": False, "reason": CANCELLED}


def done() -> Answer:
    return {"ok": False, "reason": "done"}


def granted_all(holds: list[Hold]) -> Answer:
    return {
        "ok": True,
        "locks": [
            {
                "key": hold.key,
                "token": hold.token,
                "mode": MODES[hold.exclusive],
                "expires_ms": hold.expires_ms,
            }
            for hold in holds
        ],
    }


def granted(hold: Hold) -> Answer:
    return {"ok": True, "token": hold.token, "mode": MODES[hold.exclusive], "expires_ms": hold.expires_ms}
