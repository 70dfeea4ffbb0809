"""The lock machine: who gets which key, who waits for it, and what the next one in line is told.

A pure function of the log over `LockTables`. The rules, each with a test of its own:

- A request waits behind every earlier one that it conflicts with. A key with a line therefore admits nobody
  past the line, readers included. The exception is a request that passes others to resolve a cycle (`passing`).
- An owner has one place in a line. If it asks again while it waits, the new request joins its place, and all requests
  in the place are answered together. A request that is withdrawn leaves the place, and takes back the hold that the
  place was granted if it was the last that could know of it: what was answered to somebody stands.
- A holder that asks again for what its hold covers is answered with the same token, and its ttl starts anew if
  one is given. An exclusive hold covers both modes; a shared hold does not cover an exclusive request: such a
  request conflicts with the owner's own hold, so it is `locked`, or a `deadlock` where it would wait.
- A hold and a place in line are for one period, or for none, and for so many slots. An owner who asks for another
  period beside it, or for other slots, conflicts with itself as well.
- Whoever asks for slots conflicts with all who ask otherwise, also with another number of slots: it waits until they
  have gone. So two who do not agree about the number never have more of them together than either says, and neither
  keeps the other out for ever.
- Once a period is done, nobody gets the lock for it, and whoever waits for that is told so in the same entry. That
  stands until another one is done. Who holds the lock meanwhile, shared, keeps it.
- Every grant has a token of its own, above all tokens before it, shared grants of one moment included: a token
  names one hold and nothing else. A log index would not do: one entry may grant a key, take it and grant it again.
- Time is cluster time. A hold has ended from `expires_ms` on, and a waiter is not granted from `deadline_ms` on,
  whichever of the two the same entry brought to light first.
- A ttl runs from the grant, not from the request.
- What an entry does is bounded. Where more has ended than one entry may sweep, later ones go on, and until then it
  counts for nobody: a command moves the line of its key first (`_lock`), as if the sweep had come by.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from sys import maxsize
from typing import Any

from mufakat_server.common.large_dict import PART_MASK
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.lock.replicated import graph_view, queries
from mufakat_server.services.lock.replicated.commands import (
    Acquire,
    AcquireMany,
    CancelWait,
    CancelWaits,
    DropWaiters,
    ForceRelease,
    Release,
    Renew,
)
from mufakat_server.services.lock.replicated.limits import LOCKS_MAX, PERIODS_SHARE
from mufakat_server.services.lock.replicated.multi_lock import SeveralLocks
from mufakat_server.services.lock.replicated.queries import Answer
from mufakat_server.services.lock.replicated.records import Hold, Listener, Lock, Waiter
from mufakat_server.services.lock.replicated.tables import LockTables
from mufakat_server.services.lock.replicated.wait_lists import STEPS_PER_ENTRY_MAX, TOLD_TOPIC, Told, done, granted
from mufakat_server.services.lock.replicated.waiters import full, new_place, refuse_deadlock
from mufakat_server.services.replicated.idempotency import CANCELLED
from mufakat_server.services.replicated.versions import BOUNDED_SINCE

#: Requests that one `DropWaiters` ends.
DROPPED_PER_ENTRY_MAX = 1_000
#: From this version of the log on, a withdrawal that names one key of a request ends its holds of all keys.
WITHDRAWN_TOGETHER_SINCE = 8
#: Who waits in a line that may move in an entry with others: eight times as many take little of a node's turn.
SHORT_LINE = 100
DONE_WITHOUT_PERIOD = "The field `done` needs a lock that was acquired with a `period`; release this one without it."


@dataclass(frozen=True, slots=True)
class LockStatistics:
    """How much there is, for the gauges."""

    #: Also those that are kept for who waits for several.
    locks_held: int
    holds: int
    waiters: int


class LockMachine(SeveralLocks):
    """The inner machine of the `lock` group; see the module's docstring for its rules."""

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
        """Carry out one command and return its answer.

        Expiry times in answers are cluster time (`expires_ms`); the route turns them into seconds from now.
        An acquire that has to wait is answered `{"waiting": True}` and decided later by an event. It has `waiter`
        where it waits in the place of an earlier request, whose id that is, or was granted what that one was.
        """
        if not context.part:
            self.advance(context, command)
        return self._handlers[type(command)](context, command)

    def may_share(self, command: Any) -> bool:
        """Where no long line can move. Who may stand in line has an entry of its own: it tells the places in a line
        from each other (`graph`)."""
        if type(command) not in (Acquire, Release, Renew) or (type(command) is Acquire and command.wait_ms):
            return False
        lock = self._tables.locks.get(command.key)
        return lock is None or lock.queue is None or len(lock.queue) <= SHORT_LINE

    def kept(self, answer: Answer) -> Answer:
        """All but to whose place it is tied."""
        return {name: value for name, value in answer.items() if name != "waiter"}

    def repeat(self, context: ApplyContext, command: Any, kept: Answer) -> Answer | None:
        """What became of an earlier request, told to one who asks again; see
        `services.replicated.machine.ServiceMachine`."""
        if isinstance(command, AcquireMany):
            return self._repeat_many(context, command, kept)
        if kept.get("waiting"):
            place = self._place(context, command.key, command.owner)
            # One that is shared by now, because its exclusive requests have gone, must not be made exclusive again:
            # who stands behind it may not wait for it, and nobody looked for a cycle.
            if place is None or (command.exclusive and not place.exclusive):
                return None
            return self._join(context, command, place)
        if isinstance(command, Acquire) and kept.get("reason") in ("locked", "timeout"):
            return self.refusal(kept["reason"], command.key)
        if not isinstance(command, Acquire | Renew) or not kept["ok"]:
            return whole(kept)
        hold = self._tables.holds.get(kept.get("token", 0))
        if hold is None or self._tables.has_expired(hold):
            return {**_not_held(), "token": kept.get("token", 0)}
        if isinstance(command, Acquire) and command.exclusive and not hold.exclusive:
            # Granted to the shared requests that were left in its place: not what this one asks for.
            return None
        if isinstance(command, Acquire) and hold.unheard and command.waiter not in hold.unheard:
            unheard = self._unheard_with(hold, command.waiter)
            hold = self._tables.change_hold(hold, expires_ms=hold.expires_ms, unheard=unheard)
        return granted(hold)

    def next_due_ms(self) -> int | None:
        """Cluster time of the next expiry or deadline; None where nothing is pending."""
        return self._tables.next_due_ms()

    def snapshot(self) -> Iterator[list[Any]]:
        """See `LockTables.snapshot`."""
        return self._tables.snapshot()

    def restore(self, records: Iterable[list[Any]]) -> None:
        """See `LockTables.restore`."""
        self._tables.restore(records)

    def take_over(self, tables: LockTables) -> LockTables:
        """Go on with what is in these; gives the tables that are used from now on."""
        self._tables = LockTables.of(tables)
        return self._tables

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        """See `LockTables.skip_numbers`."""
        self._tables.skip_numbers(count, floor)

    # Commands

    def _acquire(self, context: ApplyContext, command: Acquire) -> Answer:
        tables = self._tables
        is_known = command.key in tables.locks.parts[hash(command.key) & PART_MASK]
        lock = self._lock(context, command.key) if is_known else None
        hold = None if lock is None else self._hold_in(lock, command.owner)
        if hold is not None and (hold.exclusive or not command.exclusive) and not _is_for_other(hold, command):
            return self._ask_again(context, hold, command)
        if command.period:
            is_done = tables.periods.last(command.key, context.time_ms) == command.period
            if is_done or command.period in tables.done.get(command.key, ()):
                return done()
            periods_max = int(self._limit["bytes_max"] * PERIODS_SHARE)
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
            # Its node hears of it beside the answer: there may be nobody to be answered by now.
            context.events.append((TOLD_TOPIC, Told(waiter, command.key, command.owner, answer)))
        return answer

    def _wait(self, context: ApplyContext, command: Acquire, lock: Lock) -> Answer:
        place = self._place(context, command.key, command.owner)
        hold = lock.hold_of(command.owner)
        is_other = place is not None and (place.also or _what_for(place) != _what_for(command))
        if is_other or (hold and _is_for_other(hold, command)):
            # Readers of two periods do not exclude each other, so the search would not find this.
            return refuse_deadlock(context, [new_place(context, command)])
        if place is not None and (place.exclusive or not command.exclusive):
            return self._join(context, command, place)
        return self._stand(context, new_place(context, command))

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
        """The work is done. Who waits to do the same goes before the line moves."""
        tables = self._tables
        tables.bytes += tables.periods.add(hold.key, hold.period, context.time_ms)
        if context.version >= BOUNDED_SINCE:
            tables.done[hold.key] = (*tables.done.get(hold.key, ()), hold.period)
            self._serve(context, hold.key, lock)
            return
        needless = [place for place in (lock.queue or {}).values() if place.period == hold.period]
        context.spend(len(needless))
        for place in needless:
            tables.remove_waiter(place)
        self._serve(context, hold.key, lock)
        for place in needless:
            self._tell(context, place, place.listeners, done())

    def _renew(self, context: ApplyContext, command: Renew) -> Answer:
        hold = self._hold_of(context, command.key, command.owner, command.token)
        if hold is None:
            return _not_held()
        return granted(self._heard_of(context, hold, command.ttl_ms))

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
        cancelled = [self._cancel(context, key, owner, waiter) for key, owner, waiter in command.waits]
        return {"ok": True, "cancelled": len(cancelled) - cancelled.count(None)}

    def _cancel(self, context: ApplyContext, key: str, owner: str, waiter: str) -> str | None:
        """Withdraw one request; says what ended with it: "waiting" or "granted", None where nothing did."""
        self._lock(context, key)
        place = self._place(context, key, owner)
        if place is not None:
            gone = tuple(each for each in place.listeners if each.id == waiter)
            if gone:
                self._serve(context, key, self._leave(place, gone))
                self._tell(context, place, gone, cancelled())
                return "waiting" if len(place.listeners) == 1 else None
        hold = self._hold_of(context, key, owner)
        if hold is None or waiter not in hold.unheard:
            return None
        holds = self._granted_with(hold, waiter) if context.version >= WITHDRAWN_TOGETHER_SINCE else [hold]
        ended = [each for each in holds if self._undo(each, waiter)]
        if not ended:
            return None
        first, *others = ended
        self._tables.left += [each.key for each in others]
        self._serve(context, first.key, self._tables.locks[first.key])
        context.spend(len(others))
        context.decided.append((first.waiter, cancelled()))
        return "granted"

    def _granted_with(self, hold: Hold, waiter: str) -> list[Hold]:
        """The holds of one grant that the request `waiter` can still take back. One grant has consecutive tokens, so
        the cost does not depend on how many locks the owner holds."""
        tables = self._tables
        held = tables.held_by(hold.owner)
        near = range(hold.token - LOCKS_MAX + 1, hold.token + LOCKS_MAX)
        holds = [tables.holds[token] for token in (held if len(held) == 1 else near) if token in held]
        return [each for each in holds if each.waiter == hold.waiter and waiter in each.unheard]

    def _undo(self, hold: Hold, waiter: str) -> bool:
        """Remove a request from a hold. Returns True if it was the last one: the hold has ended, and the caller
        serves its lock."""
        unheard = tuple(id for id in hold.unheard if id != waiter)
        if unheard:
            self._tables.change_hold(hold, expires_ms=hold.expires_ms, unheard=unheard)
            return False
        self._tables.remove_hold(hold)
        return True

    def _drop_waiters(self, context: ApplyContext, command: DropWaiters) -> Answer:
        node, boot_kept = command.node, command.boot_kept
        gone_boots = [boot for boot in self._tables.boots if boot[0] == node and boot[1] != boot_kept]
        dropped: list[tuple[Waiter, tuple[Listener, ...]]] = []
        count = places = 0
        places_max = STEPS_PER_ENTRY_MAX if context.version >= BOUNDED_SINCE else maxsize
        for waiter in self._tables.waiters.values() if gone_boots else ():
            listeners = waiter.listeners
            # All places may have to be passed by: nothing is made for those that stay.
            if len(listeners) == 1 and listeners[0].node != node:
                continue
            gone = tuple(each for each in listeners if each.node == node and each.boot != boot_kept)
            if gone:
                dropped.append((waiter, gone))
                count += len(gone)
                places += len(waiter.wanted)
                if count >= DROPPED_PER_ENTRY_MAX or places >= places_max:
                    break
        context.spend(places)
        for waiter, gone in dropped:
            self._leave(waiter, gone)
        for key in dict.fromkeys(waiter.key for waiter, _ in dropped):
            # It is gone where another line that moved took somebody along who waited for both.
            if (lock := self._tables.locks.get(key)) is not None:
                self._serve(context, key, lock)
        for waiter, gone in dropped:
            self._tell(context, waiter, gone, cancelled())
        more = any(boot in self._tables.boots for boot in gone_boots)
        return {"ok": True, "dropped": count, "more": more}

    # Questions; none of them changes anything

    def statistics(self) -> LockStatistics:
        tables = self._tables
        return LockStatistics(locks_held=len(tables.locks), holds=tables.hold_count, waiters=len(tables.waiters))

    def used(self) -> dict[str, int]:
        """How much of the limits is taken."""
        tables = self._tables
        return {"holds_max": tables.hold_count, "waiters_max": len(tables.waiters), "bytes_max": tables.bytes}

    def page(self, prefix: str, after: str, count: int) -> list[str]:
        """The first `count` keys in order that begin with `prefix` and come after `after`. One whose holds have ended
        may be among them as long as no entry has swept it, and one that is kept for who waits for several."""
        return self._tables.page(prefix, after, count)

    def lines(self, prefix: str, after: str, count: int) -> list[tuple[str, int]]:
        """The same of the keys that somebody waits for, each with the length of its line."""
        locks = self._tables.locks
        keys = islice(self._tables.lined.begins_with(prefix, after), count)
        return [(key, locks[key].queue_length) for key in keys]

    def is_waiting(self, key: str, owner: str, waiter: str) -> bool:
        """Whether this request stands in line."""
        place = self._tables.place_of(key, owner)
        return place is not None and any(listener.id == waiter for listener in place.listeners)

    @property
    def boots(self) -> Iterable[tuple[str, str]]:
        """The boots of nodes, `(node, boot)`, at which requests wait."""
        return self._tables.boots.keys()

    def status(self, key: str) -> Answer:
        """Holders and line of one key; see `queries.status`. `done_period`: the last that was done, if any was."""
        status = queries.status(key, self._seen(key))
        period = self._tables.periods.last(key, self._tables.time_ms)
        return {**status, "done_period": period} if period else status

    def summaries(self, keys: Iterable[str]) -> list[Answer]:
        """One row for each of `keys` that is held; see `queries.summary`."""
        locks = ((key, self._seen(key)) for key in keys)
        return [queries.summary(key, lock) for key, lock in locks if lock is not None and lock.first is not None]

    def waited_for(self, after: str, edges_max: int) -> Answer:
        """A page of the wait-for graph; see `drawing.page`."""
        return graph_view.page(self._tables, after, edges_max)

    def around(self, key: str, owner: str, edges_max: int) -> Answer:
        """The wait-for graph around a lock or an owner; see `drawing.around`."""
        return graph_view.around(self._tables, key, owner, edges_max)

    def validate(self, key: str, token: int) -> Answer:
        """Whether `token` belongs to a hold of `key` that has not ended; see `queries.verdict`."""
        hold = self._tables.holds.get(token)
        if hold is not None and self._tables.has_expired(hold):
            hold = None
        return queries.verdict(hold, self._seen(key), key, token)


def whole(kept: Answer) -> Answer:
    """A kept answer with what `fc3f489` left out of its own."""
    if "cycle" in kept:
        kept.setdefault("cycle_length", len(kept["cycle"]))
    if "dropped" in kept:
        kept.setdefault("more", False)
    return kept


def _not_held() -> Answer:
    return {"ok": False, "reason": "not_held"}


def _what_for(asked: Acquire | Waiter) -> tuple[str, int, int]:
    """What all requests of one place in line say alike."""
    return asked.period, asked.slots, asked.take


def _is_for_other(hold: Hold, command: Acquire) -> bool:
    """Whether the owner holds the lock for another period than it asks for now, or for other or fewer slots."""
    if command.period not in ("", hold.period):
        return True
    return not hold.exclusive and (command.slots != hold.slots or command.take > hold.take)


def _advice(lock: Lock, hold: Hold | None, command: Acquire) -> str:
    """What somebody can do who is refused, where that is more than to wait: whose own hold is in the way, or who has
    another number of slots in mind than others."""
    if hold is None:
        return queries.on_slots(lock, command.slots)
    if command.period not in ("", hold.period):
        return "You hold this lock for another `period` yourself, or for none; release it before you ask anew."
    if _is_for_other(hold, command):
        return "You hold this lock yourself, with other `slots` or fewer; release it before you ask anew."
    return "You hold this lock in shared mode yourself; release it before you ask for the exclusive mode."


def cancelled() -> Answer:
    return {"ok": False, "reason": CANCELLED}
