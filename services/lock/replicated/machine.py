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
- An owner also conflicts with its own hold or waiter if it requests a different period or different slots.
- A semaphore request states the total number of slots, and conflicts with any request that states another total or
  none. So if one client says 3 and another says 5, they take turns: neither limit is exceeded, and neither starves.
- After a period is done, waiting and new requests for that period get the result `done` instead of the lock. A key
  remembers only its last done period. Current shared holders keep the lock.
- Every grant, even a shared one, gets a unique fencing token that is higher than all earlier tokens. The log index
  cannot serve as the token, because one entry may grant a key, remove the hold and grant the key again.
- All times are cluster time (the clock in the log entries). A hold ends at `expires_ms`. A request times out at its
  `deadline_ms`. This applies even if the blocking hold expired before that deadline, but was not removed in time.
- A ttl starts at the grant, not at the request.
- One log entry removes only a bounded number of expired holds and requests, and later entries remove the rest.
  Expired items never affect a result, because each command first removes the expired items of its key.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from sys import maxsize
from typing import Any

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import BOUNDED_SINCE

from . import graph_view, queries
from .commands import Acquire, AcquireMany, CancelWait, CancelWaits, DropWaiters, ForceRelease, Release, Renew
from .limits import LOCKS_MAX, PERIODS_QUOTA
from .multi_lock import MultiLock
from .queries import Answer
from .records import Hold, Listener, Lock, Waiter
from .wait_lists import OUTCOME_TOPIC, STEPS_PER_ENTRY_MAX, WaitOutcome, cancelled, done, granted
from .waiters import full, new_waiter, refuse_deadlock

#: Maximum number of requests that one `DropWaiters` removes.
DROPPED_PER_ENTRY_MAX = 1_000
#: From this version of the log format on, cancelling a request for several keys undoes all its holds, not just one.
CANCELLED_TOGETHER_SINCE = 8
#: A command may share a log entry with others only if its key has at most this many waiters. With up to 8 commands
#: per entry, an entry then grants locks to at most 800 waiters, which blocks the node only briefly.
SHORT_WAIT_LIST = 100
DONE_WITHOUT_PERIOD = "The field `done` needs a lock that was acquired with a `period`; release this one without it."


@dataclass(frozen=True, slots=True)
class LockStatistics:
    """The current counts, for metrics."""

    #: Includes locks that have no holder but are reserved for a waiter that needs several locks.
    locks_held: int
    holds: int
    waiters: int


class LockMachine(MultiLock):
    """The state machine of the `lock` group. The module docstring lists its rules."""

    COMMANDS: tuple[type, ...] = (
        Acquire, AcquireMany, Release, Renew, ForceRelease, CancelWait, CancelWaits, DropWaiters
    )  # fmt: skip

    def __init__(self) -> None:
        super().__init__()
        self._handlers: dict[type, Callable[[ApplyContext, Any], Answer]] = {
            Acquire: self._acquire,
            AcquireMany: self._acquire_many,
            Release: self._release,
            Renew: self._renew,
            ForceRelease: self._force_release,
            CancelWait: self._cancel_wait,
            CancelWaits: self._cancel_waits,
            DropWaiters: self._drop_waiters,
        }

    def apply(self, context: ApplyContext, command: Any) -> Answer:
        """Applies one command and returns its result.

        Expiry times in results are cluster time (`expires_ms`). An acquire that must wait returns the result
        `{"waiting": True}`, and an event reports its outcome later. If a request joins an earlier request of the
        same owner, the result has the id of the earlier request in its field `waiter`.
        """
        if not context.part:
            self.advance(context, command)
        answer = self._handlers[type(command)](context, command)
        if self._tables.changed:
            self._report_changes()
        return answer

    def can_batch(self, command: Any) -> bool:
        """Returns True if the command may share a log entry with other commands. An `Acquire` that can wait needs its
        own entry, because the wait list is ordered by log index. See also `SHORT_WAIT_LIST`."""
        if type(command) not in (Acquire, Release, Renew) or (type(command) is Acquire and command.wait_ms):
            return False
        lock = self._tables.locks.parts[hash(command.key) & PART_MASK].get(command.key)
        return lock is None or lock.queue is None or len(lock.queue) <= SHORT_WAIT_LIST

    def to_store(self, answer: Answer) -> Answer:
        """Returns `answer` without the field `waiter`. This copy is stored for retries with the idempotency key."""
        return {name: value for name, value in answer.items() if name != "waiter"}

    def repeat(self, context: ApplyContext, command: Any, stored: Answer) -> Answer | None:
        """Updates the `stored` result of a command for its retry. Returns None if the command must run again."""
        answer = self._repeat(context, command, stored)
        self._report_changes()
        return answer

    def _repeat(self, context: ApplyContext, command: Any, stored: Answer) -> Answer | None:
        if isinstance(command, AcquireMany):
            return self._repeat_many(context, command, stored)
        if stored.get("waiting"):
            waiter = self._live_waiter(context, command.key, command.owner)
            # Run the command again if the waiter is gone, or if the command is exclusive and the waiter is shared.
            # Simply adding the command to that waiter would make the waiter exclusive without a deadlock check.
            if waiter is None or waiter.is_away or (command.exclusive and not waiter.exclusive):
                return None
            return self._join(context, command, waiter)
        if isinstance(command, Acquire) and stored.get("reason") in ("locked", "timeout"):
            return self.refusal(stored["reason"], command.key)
        if not isinstance(command, Acquire | Renew) or not stored["ok"]:
            return with_later_fields(stored)
        hold = self._tables.holds.get(stored.get("token", 0))
        if hold is None or self._tables.has_expired(hold):
            return {**_not_held(), "token": stored.get("token", 0)}
        if isinstance(command, Acquire) and command.exclusive and not hold.exclusive:
            # Run the command again. It asks for an exclusive hold, but the owner got only a shared hold.
            return None
        if isinstance(command, Acquire) and hold.unheard and command.waiter not in hold.unheard:
            unheard = self._unheard_with(hold, command.waiter)
            hold = self._tables.change_hold(hold, expires_ms=hold.expires_ms, unheard=unheard)
        return granted(hold)

    def next_due_ms(self) -> int | None:
        return self._tables.next_due_ms()

    def snapshot(self) -> Iterator[list[Any]]:
        return self._tables.snapshot()

    def restore(self, records: Iterable[list[Any]]) -> None:
        self._tables.restore(records)

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        self._tables.skip_numbers(count, floor)

    # Commands

    def _acquire(self, context: ApplyContext, command: Acquire) -> Answer:
        tables = self._tables
        if command.owner in tables.waits:
            self._give_up_other_place(context, command)
        is_known = command.key in tables.locks.parts[hash(command.key) & PART_MASK]
        lock = self._lock(context, command.key) if is_known else None
        hold = None if lock is None else self._hold_in(lock, command.owner)
        if hold is not None and (hold.exclusive or not command.exclusive) and not _differs_from_hold(hold, command):
            if command.value not in ("", hold.value):
                hold = tables.change_value(hold, command.value)
            return self._ask_again(context, hold, command)
        if command.period:
            is_done = tables.periods.last(command.key, context.time_ms) == command.period
            if is_done or command.period in tables.done.get(command.key, ()):
                return done()
            periods_max = int(self._limit["bytes_max"] * PERIODS_QUOTA)
            if tables.periods.bytes >= periods_max and command.key not in tables.periods:
                return full("quota", "period_bytes_max", periods_max)
        if lock is not None:
            if hold is not None or self._is_waited_for(context, lock, command) or not lock.admits(command):
                if command.wait_ms <= 0:
                    return queries.refusal("locked", lock, context.time_ms, _advice(lock, hold, command))
                return self._wait(context, command, lock)
            if lock.holder_count >= self._limit["holders_per_key_max"]:
                return self._full("quota", "holders_per_key_max")
        if tables.hold_count >= self._limit["holds_max"]:
            return self._full("quota", "holds_max")
        if tables.bytes >= self._limit["bytes_max"]:
            return self._full("quota", "bytes_max")
        waiter = command.waiter
        answer = granted(tables.add_hold(command, waiter, (waiter,) if waiter else ()))
        if waiter:
            # Also emit an event, so that the node can undo the grant if the client has disconnected.
            context.events.append((OUTCOME_TOPIC, WaitOutcome(waiter, command.key, command.owner, answer)))
        return answer

    def _wait(self, context: ApplyContext, command: Acquire, lock: Lock) -> Answer:
        waiter = self._live_waiter(context, command.key, command.owner)
        hold = lock.hold_of(command.owner)
        is_other = waiter is not None and (waiter.also or _period_and_slots(waiter) != _period_and_slots(command))
        if is_other or (hold and _differs_from_hold(hold, command)):
            # The owner would wait for itself. The deadlock detection ignores periods and would miss this.
            return refuse_deadlock(context, [new_waiter(context, command)])
        if waiter is not None and (waiter.exclusive or not command.exclusive):
            return self._join(context, command, waiter)
        return self._add_waiter(context, new_waiter(context, command))

    def _release(self, context: ApplyContext, command: Release) -> Answer:
        hold = self._hold_of(context, command.key, command.owner, command.token)
        if hold is None:
            return _not_held()
        if command.done and not hold.period:
            return {"ok": False, "reason": "bad_request", "detail": DONE_WITHOUT_PERIOD}
        lock = self._tables.remove_hold(hold)
        if command.done:
            self._end_period(context, hold, lock)
        else:
            self._serve(context, command.key, lock)
        return {"ok": True}

    def _end_period(self, context: ApplyContext, hold: Hold, lock: Lock) -> None:
        """Marks the hold's period as done, rejects the waiters for that period, and then advances the wait list."""
        tables = self._tables
        tables.bytes += tables.periods.add(hold.key, hold.period, context.time_ms)
        if context.version >= BOUNDED_SINCE:
            tables.done[hold.key] = (*tables.done.get(hold.key, ()), hold.period)
            self._serve(context, hold.key, lock)
            return
        obsolete = [waiter for waiter in (lock.queue or {}).values() if waiter.period == hold.period]
        context.spend(len(obsolete))
        for waiter in obsolete:
            tables.remove_waiter(waiter)
        self._serve(context, hold.key, lock)
        for waiter in obsolete:
            self._notify(context, waiter, waiter.listeners, done())

    def _renew(self, context: ApplyContext, command: Renew) -> Answer:
        hold = self._hold_of(context, command.key, command.owner, command.token)
        if hold is None:
            return _not_held()
        return granted(self._refresh(context, hold, command.ttl_ms))

    def _force_release(self, context: ApplyContext, command: ForceRelease) -> Answer:
        lock = self._lock(context, command.key)
        if lock is None:
            return _not_held()
        taken = [
            hold
            for hold in lock.holds()
            if command.owner in (None, hold.owner) and not self._tables.has_expired(hold)
        ]
        if not taken:
            return _not_held()
        context.spend(len(taken))
        self._tables.remove_holds(lock, taken)
        self._serve(context, command.key, lock)
        return {
            "ok": True,
            "released": [queries.holder(hold) for hold in taken[: queries.HOLDERS_SHOWN_MAX]],
            "released_count": len(taken),
        }

    def _cancel_wait(self, context: ApplyContext, command: CancelWait) -> Answer:
        return {"ok": True, "cancelled": self._cancel(context, command.key, command.owner, command.waiter)}

    def _cancel_waits(self, context: ApplyContext, command: CancelWaits) -> Answer:
        cancelled = [self._cancel(context, key, owner, id, command.keep_ms) for key, owner, id in command.waits]
        return {"ok": True, "cancelled": len(cancelled) - cancelled.count(None)}

    def _cancel(self, context: ApplyContext, key: str, owner: str, waiter: str, keep_ms: int = 0) -> str | None:
        """Cancels one request. Returns "waiting" if a waiter ended, "granted" if a hold ended, and otherwise None."""
        self._lock(context, key)
        queued = self._live_waiter(context, key, owner)
        if queued is not None:
            removed = tuple(each for each in queued.listeners if each.id == waiter)
            if removed:
                self._serve(context, key, self._leave(queued, removed, keep_ms))
                self._notify(context, queued, removed, cancelled())
                return "waiting" if len(queued.listeners) == 1 else None
        hold = self._hold_of(context, key, owner)
        if hold is None or waiter not in hold.unheard:
            return None
        holds = self._granted_with(hold, waiter) if context.version >= CANCELLED_TOGETHER_SINCE else [hold]
        ended = [each for each in holds if self._undo(each, waiter)]
        if not ended:
            return None
        first, *others = ended
        self._tables.to_advance += [each.key for each in others]
        self._serve(context, first.key, self._tables.locks[first.key])
        context.spend(len(others))
        context.decided.append((first.waiter, cancelled()))
        return "granted"

    def _granted_with(self, hold: Hold, waiter: str) -> list[Hold]:
        """Returns the holds that the request with the id `waiter` got together with `hold`, except those that the
        owner already knows about. A request for several keys gets up to `LOCKS_MAX` holds with consecutive tokens,
        so only the tokens near `hold.token` are checked."""
        tables = self._tables
        held = tables.held_by(hold.owner)
        near = range(hold.token - LOCKS_MAX + 1, hold.token + LOCKS_MAX)
        holds = [tables.holds[token] for token in (held if len(held) == 1 else near) if token in held]
        return [each for each in holds if each.waiter == hold.waiter and waiter in each.unheard]

    def _undo(self, hold: Hold, waiter: str) -> bool:
        """Removes the request `waiter` from `hold.unheard`: the requests whose clients may not know of the grant.
        If no request remains, ends the hold and returns True. The caller must then advance the wait list."""
        unheard = tuple(id for id in hold.unheard if id != waiter)
        if unheard:
            self._tables.change_hold(hold, expires_ms=hold.expires_ms, unheard=unheard)
            return False
        self._tables.remove_hold(hold)
        return True

    def _drop_waiters(self, context: ApplyContext, command: DropWaiters) -> Answer:
        node, boot_kept = command.node, command.boot_kept
        old_boots = [boot for boot in self._tables.boots if boot[0] == node and boot[1] != boot_kept]
        dropped: list[tuple[Waiter, tuple[Listener, ...]]] = []
        count = steps = 0
        steps_max = STEPS_PER_ENTRY_MAX if context.version >= BOUNDED_SINCE else maxsize
        for waiter in self._tables.waiters.values() if old_boots else ():
            listeners = waiter.listeners
            # Skip the common case (one request, from another node) cheaply: this loop may visit every waiter.
            if len(listeners) == 1 and (listeners[0].node != node or waiter.is_away):
                continue
            removed = tuple(each for each in listeners if each.node == node and each.boot != boot_kept)
            if removed:
                dropped.append((waiter, removed))
                count += len(removed)
                steps += len(waiter.wanted)
                if count >= DROPPED_PER_ENTRY_MAX or steps >= steps_max:
                    break
        context.spend(steps)
        for waiter, removed in dropped:
            self._leave(waiter, removed, command.keep_ms)
        for key in dict.fromkeys(waiter.key for waiter, _ in dropped):
            # The lock may be gone: an earlier iteration may have removed its last waiter, which wanted several keys.
            if (lock := self._tables.locks.get(key)) is not None:
                self._serve(context, key, lock)
        for waiter, removed in dropped:
            self._notify(context, waiter, removed, cancelled())
        more = any(boot in self._tables.boots for boot in old_boots)
        return {"ok": True, "dropped": count, "more": more}

    # Read-only queries

    def statistics(self) -> LockStatistics:
        tables = self._tables
        return LockStatistics(locks_held=len(tables.locks), holds=tables.hold_count, waiters=len(tables.waiters))

    @property
    def period_bytes(self) -> int:
        return self._tables.periods.bytes

    def used(self) -> dict[str, int]:
        tables = self._tables
        return {"holds_max": tables.hold_count, "waiters_max": len(tables.waiters), "bytes_max": tables.bytes}

    def page(self, prefix: str, after: str, count: int) -> list[str]:
        """Returns the first `count` keys that begin with `prefix` and sort after `after`. A key may have no holder:
        its holds have expired but are not removed yet, or it is reserved for a waiter that needs several locks."""
        return self._tables.page(prefix, after, count)

    def wait_list_lengths(self, prefix: str, after: str, count: int) -> list[tuple[str, int]]:
        """Like `page`, but returns `(key, wait list length)`, and only for keys that have waiters."""
        locks = self._tables.locks
        keys = islice(self._tables.contended.begins_with(prefix, after), count)
        return [(key, locks[key].queue_length) for key in keys]

    def is_waiting(self, key: str, owner: str, waiter: str) -> bool:
        """Returns True if the request with the id `waiter` is in the wait list of `key`."""
        queued = self._tables.waiter_of(key, owner)
        return queued is not None and any(listener.id == waiter for listener in queued.listeners)

    @property
    def boots(self) -> Iterable[tuple[str, str]]:
        """The `(node id, boot id)` pairs that have waiting requests. A boot id identifies one run of a node."""
        return self._tables.boots.keys()

    def status(self, key: str) -> Answer:
        """Returns `queries.status` for the key, with the last done period as `done_period` if there is one."""
        status = queries.status(key, self._seen(key))
        period = self._tables.periods.last(key, self._tables.time_ms)
        return {**status, "done_period": period} if period else status

    def summaries(self, keys: Iterable[str]) -> list[Answer]:
        """Returns a `queries.summary` for each of `keys` that is held."""
        locks = ((key, self._seen(key)) for key in keys)
        return [queries.summary(key, lock) for key, lock in locks if lock is not None and lock.first is not None]

    def waited_for(self, after: str, edges_max: int, prefixes: tuple[str, ...] = ("",)) -> Answer:
        return graph_view.page(self._tables, after, edges_max, prefixes)

    def around(self, key: str, owner: str, edges_max: int, prefixes: tuple[str, ...] = ("",)) -> Answer:
        return graph_view.around(self._tables, key, owner, edges_max, prefixes)

    def validate(self, key: str, token: int) -> Answer:
        """Checks whether `token` belongs to a current hold of `key`. See `queries.verdict`."""
        hold = self._tables.holds.get(token)
        if hold is not None and self._tables.has_expired(hold):
            hold = None
        return queries.verdict(hold, self._seen(key), key, token)


def with_later_fields(stored: Answer) -> Answer:
    """Adds the fields that a stored result lacks if it was written by the old release `fc3f489`."""
    if "cycle" in stored:
        stored.setdefault("cycle_length", len(stored["cycle"]))
    if "dropped" in stored:
        stored.setdefault("more", False)
    return stored


def _not_held() -> Answer:
    return {"ok": False, "reason": "not_held"}


def _period_and_slots(asked: Acquire | Waiter) -> tuple[str, int, int]:
    """Returns the fields that must be equal in all requests of one waiter."""
    return asked.period, asked.slots, asked.take


def _differs_from_hold(hold: Hold, command: Acquire) -> bool:
    """Returns True if the command names another period than the hold. For a shared hold, also returns True if the
    command has another total of slots (`slots`), or asks for more slots (`take`) than the hold has."""
    if command.period not in ("", hold.period):
        return True
    return not hold.exclusive and (command.slots != hold.slots or command.take > hold.take)


def _advice(lock: Lock, hold: Hold | None, command: Acquire) -> str:
    """Returns advice for a rejected request if waiting would not help: the owner's own hold blocks the request, or
    the holders use a different number of slots. Otherwise returns ""."""
    if hold is None:
        return queries.slots_advice(lock, command.slots)
    if command.period not in ("", hold.period):
        return "You hold this lock for another `period` yourself, or for none; release it before you ask anew."
    if _differs_from_hold(hold, command):
        return "You hold this lock yourself, with other `slots` or fewer; release it before you ask anew."
    return "You hold this lock in shared mode yourself; release it before you ask for the exclusive mode."
