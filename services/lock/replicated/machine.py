"""Implements the lock state machine, which decides which owners hold each key and which owners wait.

The state (`LockTables`) is a pure function of the log. A hold is one grant of a key to an owner. A waiter is an
owner's entry in the wait list of a key. A lock with slots is a semaphore. A period is a label, such as a date, for
work that must run only once; a release can mark it as done. Each of these rules has its own test:

- A request waits behind every earlier request that it conflicts with. While a key has waiters, even a shared
  request cannot skip the wait list. The order changes only to avoid a deadlock (see the module `reordering`).
- An owner has at most one waiter per key. Its further requests join that waiter, and all are granted together.
- If a node stops or loses its leader, the owners of its requests keep their places for a short time.
- A request is cancelled when its client disconnects, even if it was just granted. If all requests for a hold are
  cancelled, the hold ends, unless the owner has shown that it knows about the hold, for example by renewing it.
- If a holder requests the lock again, it gets the same fencing token, and the request's ttl (if any) starts now.
- A shared hold cannot be upgraded. The owner's exclusive request fails with `locked`, or with `deadlock` if the
  request would wait.
- A semaphore request states the total number of slots, and conflicts with shared and exclusive requests. The lowest
  total among the holders and the request applies. So no client's limit is exceeded while it holds the lock.
- An owner also conflicts with its own hold or waiter if it requests a different period or a lower total of slots.
- After a period is done, waiting and new requests for that period get the result `done` instead of the lock. A key
  remembers only a few done periods (see the module `periods`). Current shared holders keep the lock.
- Every grant, even a shared one, gets a unique fencing token that is higher than all earlier tokens. The log index
  cannot serve as the token, because one entry may grant a key, remove the hold and grant the key again.
- All times are cluster time (the clock in the log entries). A hold ends at `expires_ms`. A request times out at its
  `deadline_ms`. This applies even if the blocking hold expired before that deadline, but was not removed in time.
- A ttl starts at the grant, not at the request.
- One log entry removes only a bounded number of expired holds and requests, and later entries remove the rest.
  Expired items never affect a result, because each command first removes the expired items of its key.
"""

from collections.abc import Callable, Container, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import Command, CommandResult
from mufakat_server.services.base.replicated.room import Footprint
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE, DATED_PERIODS_SINCE, MIXED_SLOTS_SINCE

from . import graph_view, queries, retries
from .cancelling import cancel, drop_waiters
from .commands import (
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
from .graph_view import GraphResult
from .limits import PERIODS_QUOTA
from .multi_lock import acquire_many
from .outcomes import OUTCOME_TOPIC, WaitOutcome, done, full, granted
from .queries import Holding, StatusResult, SummaryRow, ValidateResult
from .records import Hold, Lock, Waiter
from .results import (
    AcquireResult,
    CancelWaitResult,
    CancelWaitsResult,
    DropWaitersResult,
    ForceReleaseResult,
    RenewManyResult,
    RenewResult,
    StoredResult,
)
from .state import LockState
from .tables import NEVER_MS
from .wait_lists import defer_admitted, hold_in, hold_of, is_waited_for, live_waiter, lock_of, refresh, serve, sweep
from .waiters import add_waiter, ask_again, give_up_other_place, join, new_waiter, refuse_deadlock

#: A command may share a log entry with others only if its key has at most this many waiters. With up to 8 commands
#: per entry, an entry then grants locks to at most 800 waiters, which blocks the node only briefly.
SHORT_WAIT_LIST = 100
DONE_WITHOUT_PERIOD = "The field `done` needs a lock that was acquired with a `period`; release this one without it."
#: Stored results contain these two texts, so they must not change.
OTHER_PERIOD = "You hold this lock for another `period` yourself, or for none; release it before you ask anew."
OTHER_SLOTS = "You hold this lock yourself, with other `slots` or fewer; release it before you ask anew."


@dataclass(frozen=True, slots=True)
class LockStatistics:
    """The current counts, for metrics."""

    #: Includes locks that have no holder but are reserved for a waiter that needs several locks.
    locks_held: int
    holds: int
    waiters: int


class LockMachine:
    """The state machine of the `lock` group. The module docstring lists its rules.

    This class implements the commands for one lock. The other rules are functions over its `LockState`, in the
    modules `wait_lists`, `waiters`, `multi_lock`, `cancelling` and `retries`.
    """

    def __init__(self, state: LockState | None = None) -> None:
        self.state = state or LockState()
        self.limits = self.state.limits
        self._tables = self.state.tables
        self._on_changed: Callable[[str, Holding], None] = lambda key, holding: None
        self._handlers = dict(
            (
                Acquire.handled_by(self._acquire),
                AcquireMany.handled_by(self._acquire_many),
                Release.handled_by(self._release),
                Renew.handled_by(self._renew),
                RenewMany.handled_by(self._renew_many),
                ForceRelease.handled_by(self._force_release),
                CancelWait.handled_by(self._cancel_wait),
                CancelWaits.handled_by(self._cancel_waits),
                DropWaiters.handled_by(self._drop_waiters),
            )
        )

    def command_types(self) -> Iterable[type[Command]]:
        return self._handlers

    def apply(self, context: ApplyContext, command: Command) -> CommandResult:
        """Applies one command and returns its result.

        Expiry times in results are cluster time (`expires_ms`). An acquire that must wait returns the result
        `{"waiting": True}`, and an event reports its outcome later. If a request joins an earlier request of the
        same owner, the result has the id of the earlier request in its field `waiter`.
        """
        if not context.part:
            self.advance(context, command)
        result = self._handlers[type(command)](context, command)
        if self._tables.changed:
            self._report_changes()
        return result

    def advance(self, context: ApplyContext, command: Command | None = None) -> None:
        """Moves the time to `context.time_ms`, and removes a limited number of expired items. See `sweep`."""
        tables = self._tables
        tables.time_ms = context.time_ms
        if tables.periods.bytes:
            tables.bytes -= tables.periods.forget_old(context.time_ms)
        if tables.quiet_until_ms <= context.time_ms:
            self._sweep(context, has_command=command is not None)
            next_ms = tables.next_due_ms()
            tables.quiet_until_ms = NEVER_MS if next_ms is None else next_ms
        if tables.changed:
            self._report_changes()

    def _sweep(self, context: ApplyContext, *, has_command: bool) -> None:
        """Log version 0 overrides this method."""
        sweep(self.state, context, has_command=has_command)

    def on_raised(self, before: int, version: int) -> None:
        """Adapts the state to a higher log version."""
        if before < MIXED_SLOTS_SINCE <= version:
            defer_admitted(self._tables, version)

    def can_batch(self, command: Command) -> bool:
        """Returns True if the command may share a log entry with other commands. An `Acquire` that can wait needs its
        own entry, because the wait list is ordered by log index. See also `SHORT_WAIT_LIST`."""
        if not isinstance(command, (Acquire, Release, Renew)) or (type(command) is Acquire and command.wait_ms):
            return False
        lock = self._tables.locks.parts[hash(command.key) & PART_MASK].get(command.key)
        return lock is None or lock.queue is None or len(lock.queue) <= SHORT_WAIT_LIST

    def to_store(self, result: StoredResult) -> CommandResult:
        """Returns `result` without the field `waiter`. This copy is stored for retries with the idempotency key."""
        stored = result.copy()
        stored.pop("waiter", None)
        return stored

    def repeat(self, context: ApplyContext, command: Command, stored: StoredResult) -> CommandResult | None:
        """Updates the `stored` result of a command for its retry. Returns None if the command must run again."""
        result = retries.repeat(self.state, context, command, stored)
        self._report_changes()
        return result

    def next_due_ms(self) -> int | None:
        return self._tables.next_due_ms()

    def snapshot(self, version: int = 0) -> Iterator[list[Any]]:
        return self._tables.snapshot()

    def restore(self, records: Iterable[list[Any]]) -> None:
        self._tables.restore(records)

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        self._tables.skip_numbers(count, floor)

    # Commands

    def _acquire(self, context: ApplyContext, command: Acquire) -> AcquireResult:
        state, tables, version = self.state, self._tables, context.version
        if command.owner in tables.waits:
            give_up_other_place(state, context, command)
        is_known = command.key in tables.locks.parts[hash(command.key) & PART_MASK]
        lock = lock_of(state, context, command.key) if is_known else None
        hold = None if lock is None else hold_in(tables, lock, command.owner)
        if hold and (hold.exclusive or not command.exclusive) and not _differs_from_hold(hold, command, version):
            if command.value not in ("", hold.value):
                hold = tables.change_value(hold, command.value)
            return self._ask_again(context, hold, command)
        if command.period:
            is_done = tables.periods.is_done(command.key, command.period, context.time_ms)
            if is_done or command.period in tables.done.get(command.key, ()):
                return done()
            if tables.periods.bytes >= self._period_bytes_max and command.key not in tables.periods:
                return full("quota", "period_bytes_max", self._period_bytes_max)
        if lock is not None:
            if hold is not None or is_waited_for(tables, context, lock, command) or not lock.admits(command, version):
                if command.wait_ms <= 0:
                    return queries.refusal("locked", lock, context.time_ms, _advice(lock, hold, command, version))
                return self._wait(context, command, lock)
            if lock.holder_count >= state.limit["holders_per_key_max"]:
                return state.full("quota", "holders_per_key_max")
        if tables.hold_count >= state.limit["holds_max"]:
            return state.full("quota", "holds_max")
        if rejection := state.size_refusal():
            return rejection
        waiter = command.waiter
        result = granted(tables.add_hold(command, waiter, (waiter,) if waiter else ()))
        if waiter:
            # Also emit an event, so that the node can undo the grant if the client has disconnected.
            context.events.append((OUTCOME_TOPIC, WaitOutcome(waiter, command.key, command.owner, result)))
        return result

    def _ask_again(self, context: ApplyContext, hold: Hold, command: Acquire) -> AcquireResult:
        """Log version 0 overrides this method."""
        return ask_again(self.state, context, hold, command)

    def _wait(self, context: ApplyContext, command: Acquire, lock: Lock) -> AcquireResult:
        waiter = live_waiter(self.state, context, command.key, command.owner)
        hold = lock.hold_of(command.owner)
        is_other = waiter is not None and _differs_from_waiter(waiter, command, context.version)
        if is_other or (hold and _differs_from_hold(hold, command, context.version)):
            # The owner would wait for itself. The deadlock detection ignores periods and would miss this.
            return refuse_deadlock(context, [new_waiter(context, command)])
        if waiter is not None and (waiter.exclusive or not command.exclusive):
            return join(self.state, context, command, waiter)
        return add_waiter(self.state, context, new_waiter(context, command))

    def _acquire_many(self, context: ApplyContext, command: AcquireMany) -> AcquireResult:
        return acquire_many(self.state, context, command)

    def _release(self, context: ApplyContext, command: Release) -> CommandResult:
        hold = hold_of(self.state, context, command.key, command.owner, command.token)
        if hold is None:
            return {"ok": False, "reason": "not_held"}
        if command.done and not hold.period:
            return {"ok": False, "reason": "bad_request", "detail": DONE_WITHOUT_PERIOD}
        lock = self._tables.remove_hold(hold)
        if command.done:
            self._end_period(context, hold, lock)
        else:
            serve(self.state, context, command.key, lock)
        return {"ok": True}

    def _end_period(self, context: ApplyContext, hold: Hold, lock: Lock) -> None:
        """Marks the hold's period as done, rejects the waiters for that period, and then advances the wait list."""
        tables = self._tables
        if context.version >= DATED_PERIODS_SINCE:
            may_grow = tables.periods.bytes < self._period_bytes_max
            tables.bytes += tables.periods.add(hold.key, hold.period, context.time_ms, may_grow=may_grow)
        else:
            tables.bytes += tables.periods.replace(hold.key, hold.period, context.time_ms)
        if context.version >= BOUNDED_SINCE:
            tables.done[hold.key] = (*tables.done.get(hold.key, ()), hold.period)
            serve(self.state, context, hold.key, lock)
            return
        obsolete = [waiter for waiter in (lock.queue or {}).values() if waiter.period == hold.period]
        context.spend(len(obsolete))
        for waiter in obsolete:
            tables.remove_waiter(waiter)
        serve(self.state, context, hold.key, lock)
        for waiter in obsolete:
            self.state.notify(context, waiter, waiter.listeners, done())

    def _renew(self, context: ApplyContext, command: Renew) -> RenewResult:
        hold = hold_of(self.state, context, command.key, command.owner, command.token)
        if hold is None:
            return {"ok": False, "reason": "not_held"}
        return granted(refresh(self._tables, context, hold, command.ttl_ms))

    def _renew_many(self, context: ApplyContext, command: RenewMany) -> RenewManyResult:
        """Leaves expired holds to the sweep, because advancing a wait list for each key would be unbounded work."""
        tables, renewed = self._tables, []
        for key, owner, token in command.holds:
            hold = tables.holds.get(token)
            if hold is None or hold.key != key or hold.owner != owner or tables.has_expired(hold):
                renewed.append(False)
            else:
                refresh(tables, context, hold, command.ttl_ms)
                renewed.append(True)
        context.spend(len(renewed))
        if all(renewed):
            return {"ok": True, "renewed": renewed}
        return {"ok": False, "reason": "not_held", "renewed": renewed}

    def _force_release(self, context: ApplyContext, command: ForceRelease) -> ForceReleaseResult:
        lock = lock_of(self.state, context, command.key)
        if lock is None:
            return {"ok": False, "reason": "not_held"}
        taken = [
            hold
            for hold in lock.holds()
            if command.owner in (None, hold.owner) and not self._tables.has_expired(hold)
        ]
        if not taken:
            return {"ok": False, "reason": "not_held"}
        context.spend(len(taken))
        if command.max_token and not (taken := [hold for hold in taken if hold.token <= command.max_token]):
            return {"ok": False, "reason": "changed"}
        self._tables.remove_holds(lock, taken)
        serve(self.state, context, command.key, lock)
        return {
            "ok": True,
            "released": [queries.holder(hold) for hold in taken[: queries.HOLDERS_SHOWN_MAX]],
            "released_count": len(taken),
        }

    def _cancel_wait(self, context: ApplyContext, command: CancelWait) -> CancelWaitResult:
        return {"ok": True, "cancelled": cancel(self.state, context, command.key, command.owner, command.waiter)}

    def _cancel_waits(self, context: ApplyContext, command: CancelWaits) -> CancelWaitsResult:
        cancelled = [cancel(self.state, context, key, owner, id, command.keep_ms) for key, owner, id in command.waits]
        return {"ok": True, "cancelled": len(cancelled) - cancelled.count(None)}

    def _drop_waiters(self, context: ApplyContext, command: DropWaiters) -> DropWaitersResult:
        return drop_waiters(self.state, context, command)

    # Watches

    def observe(self, keys: Container[str], on_changed: Callable[[str, Holding], None]) -> None:
        """Reports each change of the holders of `keys`, which differ from node to node. `context.events` cannot
        carry these reports, because its length limits a sweep and so affects the replicated state."""
        self._tables.watched, self._on_changed = keys, on_changed

    def _report_changes(self) -> None:
        changed, self._tables.changed = self._tables.changed, {}
        for key in changed:
            self._on_changed(key, self.holding(key))

    # Read-only queries

    def holding(self, key: str) -> Holding:
        return queries.holding(self._seen(key))

    def timeout_of(self, command: Acquire | AcquireMany) -> AcquireResult:
        """Returns the result for a request that has run out of time outside the wait lists."""
        if isinstance(command, AcquireMany):
            return queries.refusal_of_all(self._tables, "timeout", command.locks)
        return queries.refusal_of(self._tables, "timeout", command.key)

    def statistics(self) -> LockStatistics:
        tables = self._tables
        return LockStatistics(locks_held=len(tables.locks), holds=tables.hold_count, waiters=len(tables.waiters))

    @property
    def period_bytes(self) -> int:
        return self._tables.periods.bytes

    @property
    def _period_bytes_max(self) -> int:
        return int(self.state.limit["bytes_max"] * PERIODS_QUOTA)

    def used(self) -> dict[str, int]:
        tables = self._tables
        return {"holds_max": tables.hold_count, "waiters_max": len(tables.waiters), "bytes_max": tables.bytes}

    def footprint(self) -> Footprint:
        return Footprint(self._tables.bytes, self.state.limit["bytes_max"])

    def page(self, prefix: str, after: str, count: int) -> list[str]:
        """Returns the first `count` keys that begin with `prefix` and sort after `after`. A key may have no holder:
        its holds have expired but are not removed yet, or it is reserved for a waiter that needs several locks."""
        return self._tables.page(prefix, after, count)

    def wait_list_lengths(self, prefix: str, after: str, count: int) -> list[tuple[str, int]]:
        """Like `page`, but returns `(key, wait list length)`, and only for keys that have waiters."""
        locks = self._tables.locks
        keys = islice(self._tables.contended.begins_with(prefix, after), count)
        return [(key, locks[key].queue_length) for key in keys]

    def value_of(self, key: str, owner: str) -> str | None:
        """Returns the `value` of the owner's hold or waiter, or None if the owner has neither for this key."""
        lock = self._seen(key)
        record = None if lock is None else lock.hold_of(owner) or self._tables.waiter_of(key, owner)
        return None if record is None else record.value

    def is_waiting(self, key: str, owner: str, waiter: str) -> bool:
        """Returns True if the request with the id `waiter` is in the wait list of `key`."""
        queued = self._tables.waiter_of(key, owner)
        return queued is not None and any(listener.id == waiter for listener in queued.listeners)

    @property
    def boots(self) -> Iterable[tuple[str, str]]:
        """The `(node id, boot id)` pairs that have waiting requests. A boot id identifies one run of a node."""
        return self._tables.boots.keys()

    def status(self, key: str) -> StatusResult:
        """Returns `queries.status` for the key, with the last done period as `done_period` if there is one."""
        status = queries.status(key, self._seen(key))
        period = self._tables.periods.last(key, self._tables.time_ms)
        return {**status, "done_period": period} if period else status

    def highest_token(self, key: str) -> int | None:
        lock = self._seen(key)
        return None if lock is None or lock.first is None else lock.holds()[-1].token

    def summaries(self, keys: Iterable[str], *, blocked: bool = False) -> list[SummaryRow]:
        """Returns a `queries.summary` of each held key. With `blocked`, also of one that has only waiters."""
        locks = ((key, lock) for key in keys if (lock := self._seen(key)) is not None)
        return [queries.summary(key, lock) for key, lock in locks if lock.first or (blocked and lock.queue)]

    def waited_for(
        self, after: str, edges_max: int, prefixes: tuple[str, ...] = ("",), contains: str = ""
    ) -> GraphResult:
        return graph_view.page(self._tables, after, edges_max, prefixes, contains)

    def around(self, key: str, owner: str, edges_max: int, prefixes: tuple[str, ...] = ("",)) -> GraphResult:
        return graph_view.around(self._tables, key, owner, edges_max, prefixes)

    def validate(self, key: str, token: int) -> ValidateResult:
        """Checks whether `token` belongs to a current hold of `key`. See `queries.verdict`."""
        hold = self._tables.holds.get(token)
        if hold is not None and self._tables.has_expired(hold):
            hold = None
        return queries.verdict(hold, self._seen(key), key, token)

    def _seen(self, key: str) -> Lock | None:
        return self._tables.seen(self._tables.locks.get(key))


def _covers_slots(own: Hold | Waiter, command: Acquire, version: int) -> bool:
    """Returns True if the owner's hold or waiter keeps the limit `slots` of its new request. A lower limit is an
    upgrade: it could block other waiters, and so close a cycle that no search has checked."""
    return own.slots == command.slots or (0 < own.slots < command.slots and version >= MIXED_SLOTS_SINCE)


def _differs_from_waiter(waiter: Waiter, command: Acquire, version: int) -> bool:
    """Returns True if the command cannot share the owner's waiter, whatever its mode."""
    is_same = not waiter.also and (waiter.period, waiter.take) == (command.period, command.take)
    return not (is_same and _covers_slots(waiter, command, version))


def _differs_from_hold(hold: Hold, command: Acquire, version: int) -> bool:
    """Returns True if the command names another period than the hold. For a shared hold, also returns True if the
    hold does not keep the command's limit (`slots`), or has fewer slots than the command asks for (`take`)."""
    if command.period not in ("", hold.period):
        return True
    return not hold.exclusive and (not _covers_slots(hold, command, version) or command.take > hold.take)


def _advice(lock: Lock, hold: Hold | None, command: Acquire, version: int) -> str:
    """Returns advice for a rejected request if the cause is not obvious: the owner's own hold blocks the request, or
    the holders use a different number of slots. Otherwise returns ""."""
    if hold is None:
        return queries.slots_advice(lock, command.slots, version)
    if command.period not in ("", hold.period):
        return OTHER_PERIOD
    if _differs_from_hold(hold, command, version):
        return OTHER_SLOTS
    return "You hold this lock in shared mode yourself; release it before you ask for the exclusive mode."
