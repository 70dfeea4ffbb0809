"""How the lines of the locks move: what ends by time, who is granted what, and who is told.

The rule: what has ended counts for nobody, swept or not. One entry sweeps a bounded number; a command looks at a key
through `_lock`, `_hold_of` and `_place`, which take out of its way what has ended and was not swept.
"""

from itertools import takewhile
from typing import NamedTuple

from msgspec.structs import replace

from mufakat_server.common.large_dict import PART_MASK
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.lock.replicated import queries
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.lock.replicated.queries import Answer
from mufakat_server.services.lock.replicated.records import MODES, Hold, Listener, Lock, Waiter
from mufakat_server.services.lock.replicated.tables import NEVER_MS, LockTables
from mufakat_server.services.replicated.versions import BOUNDED_SINCE

#: Holds and requests whose end by time, or whose grant by it, one entry sees to, plus the line of the last of them.
SWEPT_PER_ENTRY_MAX = 1000
#: The same of an entry with a command: more than it can leave behind, and little enough that all who wait for their
#: answers behind the end of a million holds get them in time.
SWEPT_PER_COMMAND_MAX = 32

#: What one entry does of work that later ones can go on with, from version `BOUNDED_SINCE` of the log on: so many
#: owners are granted a lock or leave a line. Who does so for several locks counts once for each. Frozen: what is left
#: to later entries follows from it.
STEPS_PER_ENTRY_MAX = 500

#: Places in a line that are passed by in the time of one thing (`ApplyContext.spend`).
PLACES_PER_WORK = 100
#: The same of holds of one lock that end at one time.
HOLDS_PER_WORK = 8

#: What listeners hear of requests that may wait: a `Told` for each that waited or was granted a new hold.
TOLD_TOPIC = "lock.told"

#: A place as it was, and the requests that left it because their time is over.
Late = tuple[Waiter, tuple[Listener, ...]]


class Told(NamedTuple):
    """What a request that may wait is answered."""

    #: Its id.
    waiter: str
    key: str
    owner: str
    answer: Answer


class WaitLists:
    """The tables, and the steps that commands share."""

    def __init__(self) -> None:
        self._tables = LockTables()

    def advance(self, context: ApplyContext, command: object = None) -> None:
        """End what fell due by `context.time_ms`, as much as an entry may that has a command or none, and serve the
        lines that this sets moving. What is left is due at once."""
        tables = self._tables
        tables.time_ms = context.time_ms
        if tables.periods.bytes:
            tables.bytes -= tables.periods.forget_old(context.time_ms)
        if tables.quiet_until_ms <= context.time_ms:
            self._sweep(context, SWEPT_PER_ENTRY_MAX if command is None else SWEPT_PER_COMMAND_MAX)
            next_ms = tables.next_due_ms()
            tables.quiet_until_ms = NEVER_MS if next_ms is None else next_ms

    def _sweep(self, context: ApplyContext, swept_max: int) -> None:
        tables = self._tables
        late: list[Late] = []
        ended = 0
        # Waiters go first: one whose deadline passed before this entry is not granted by it, even if the hold
        # that it waited for ended earlier still.
        while ended + len(context.events) < swept_max and not _is_spent(context):
            if tables.unmoved:
                key = next(iter(tables.unmoved))
                del tables.unmoved[key]
                late += self._move_line(context, key, tables.locks[key])
                continue
            gone = tables.first_late() or tables.first_expired()
            if gone is None:
                break
            ended += 1
            if isinstance(gone, Waiter):
                late.append(self._end_late(context, gone))
            else:
                tables.remove_hold(gone)
            late += self._move_line(context, gone.key, tables.locks[gone.key])
        for place, requests in sorted(late, key=lambda each: (each[0].deadline_ms, each[0].id)):
            self._tell_late(context, place, requests)
        context.spend(ended)

    # What a command meets

    def _lock(self, context: ApplyContext, key: str) -> Lock | None:
        """The lock of `key`; what stands first in it, as its holder and in its line, has not ended."""
        tables = self._tables
        lock = tables.locks.parts[hash(key) & PART_MASK].get(key)
        if lock is None or not tables.is_behind:
            return lock
        if lock.first is not None and lock.first.slots:
            # Wherever it stands, it would keep its slots from others.
            ended = [hold for hold in lock.holds() if hold.has_ended(tables.time_ms)]
            tables.remove_holds(lock, ended)
            context.spend(len(ended) // HOLDS_PER_WORK)
        self._serve(context, key, lock)
        return tables.locks.get(key)

    def _is_waited_for(self, context: ApplyContext, lock: Lock, asked: Acquire | Waiter) -> bool:
        """Whether somebody in line goes first. Where the line is still to be moved, those do not count whose time is
        over or whose period is done, nor readers before another one: they only have to be told."""
        if not lock.queue or asked.key not in self._tables.unmoved:
            return bool(lock.queue)
        done, alone = self._tables.done.get(asked.key, ()), asked.exclusive or asked.slots > 0
        for place in lock.queue.values():
            is_alone = alone or place.exclusive or place.slots > 0 or bool(place.also)
            if is_alone and place.period not in done and place.at(context.time_ms) is not None:
                return True
        return False

    def _hold_of(self, context: ApplyContext, key: str, owner: str, token: int | None = None) -> Hold | None:
        lock = self._lock(context, key)
        hold = None if lock is None else self._hold_in(lock, owner)
        return None if hold is None or token not in (None, hold.token) else hold

    def _hold_in(self, lock: Lock, owner: str) -> Hold | None:
        """The hold of `owner`, unless it has ended: then it goes now. As a lock of `_lock` has a holder besides,
        nobody can be waiting for that."""
        hold = lock.hold_of(owner)
        if hold is None or not self._tables.has_expired(hold):
            return hold
        self._tables.remove_hold(hold)
        return None

    def _place(self, context: ApplyContext, key: str, owner: str) -> Waiter | None:
        """Where the owner stands in the line of the key; requests in it whose time is over go now."""
        place = self._tables.place_of(key, owner)
        if place is None or place.deadline_ms > context.time_ms:
            return place
        place, requests = self._end_late(context, place)
        self._serve(context, key, self._tables.locks[key])
        self._tell_late(context, place, requests)
        return self._tables.place_of(key, owner)

    def _heard_of(self, context: ApplyContext, hold: Hold, ttl_ms: int | None, unheard: tuple[str, ...] = ()) -> Hold:
        """The owner asks about its hold: the ttl, if given, starts anew. It knows of the hold from now on, whatever
        became of the requests that won it: a late `CancelWait` of these must not take it away. With `unheard`, only
        these requests know of it, and all of them can still be withdrawn."""
        if ttl_ms is None and not hold.unheard:
            return hold
        expires_ms = hold.expires_ms if ttl_ms is None else context.time_ms + ttl_ms
        return self._tables.change_hold(hold, expires_ms=expires_ms, unheard=unheard)

    def _leave(self, waiter: Waiter, gone: tuple[Listener, ...]) -> Lock:
        """These requests of a place end, and the place with the last. The caller serves the lock that is returned."""
        tables = self._tables
        left = tuple(listener for listener in waiter.listeners if listener not in gone)
        if left:
            tables.change_waiter(tables.waiters[waiter.id], left)
        else:
            tables.remove_waiter(tables.waiters[waiter.id])
        return tables.locks[waiter.key]

    def _end_late(self, context: ApplyContext, place: Waiter) -> Late:
        """Take the requests out of a place whose time is over; they are to be told."""
        gone = tuple(each for each in place.listeners if each.deadline_ms <= context.time_ms)
        wanted = self._tables.waiters[place.id].wanted
        self._leave(place, gone)
        context.steps += len(wanted)
        context.spend(len(wanted))
        # Found before the lines move: others get at once what was kept for it.
        return replace(place, key=self._in_the_way(wanted)) if place.also else place, gone

    def _serve(self, context: ApplyContext, key: str, lock: Lock) -> None:
        """Move the line, and tell those who are met in it after their time."""
        for place, requests in self._move_line(context, key, lock):
            self._tell_late(context, place, requests)

    def _move_line(self, context: ApplyContext, key: str, lock: Lock) -> list[Late]:
        """Grant to the head of the line for as long as it conflicts with nobody; forget the lock if it is free. What
        has ended and stands first goes on the way; returns the requests among that. Then the lines move that somebody
        has left on the way who stood in several. Later entries go on where this one has no steps left."""
        tables = self._tables
        late: list[Late] = []
        while True:
            if lock.first is not None and lock.first.has_ended(tables.time_ms):
                ended = list(takewhile(tables.has_expired, lock.holds()))
                tables.remove_holds(lock, ended)
                context.spend(1 + len(ended) // HOLDS_PER_WORK)
            if key in tables.done:
                self._tell_done(context, key, lock)
            while lock.queue and key not in tables.done:
                place = next(iter(lock.queue.values()))
                is_late = place.deadline_ms <= context.time_ms
                if not is_late and not lock.admits(place):
                    break
                if _is_spent(context):
                    tables.put_off(key)
                    break
                if is_late:
                    late.append(self._end_late(context, place))
                elif not place.also:
                    self._grant(context, place)
                elif not self._grant_all(context, place):
                    break
            if lock.first is None and not lock.queue:
                tables.remove_lock(key)
            if _is_spent(context):
                while tables.left:
                    tables.put_off(tables.left.pop())
            while tables.left and tables.left[-1] not in tables.locks:
                tables.left.pop()
            if not tables.left:
                return late
            key = tables.left.pop()
            lock = tables.locks[key]

    def _grant_all(self, context: ApplyContext, place: Waiter) -> bool:
        """Grant all its locks to a place, if it is the first in each line and conflicts with nobody."""
        waiter = self._tables.waiters[place.id]
        context.spend(1)
        context.steps += 1
        for key in waiter.keys:
            lock = self._tables.locks[key]
            first = next(iter((lock.queue or {}).values()))
            if first.id != place.id or not lock.admits(first):
                return False
        self._tables.remove_waiter(waiter)
        answer = self._hold_all(context, waiter, tuple(listener.id for listener in waiter.listeners))
        self._tell(context, waiter, waiter.listeners, answer)
        return True

    def _hold_all(self, context: ApplyContext, place: Waiter, unheard: tuple[str, ...]) -> Answer:
        context.steps += len(place.wanted)
        context.spend(len(place.wanted))
        return granted_all([self._tables.add_hold(each, place.id, unheard) for each in place.places()])

    def _grant(self, context: ApplyContext, waiter: Waiter) -> Hold:
        self._tables.remove_waiter(waiter)
        unheard = tuple(listener.id for listener in waiter.listeners)
        hold = self._tables.add_hold(waiter, waiter.id, unheard)
        context.steps += 1
        self._tell(context, waiter, waiter.listeners, granted(hold))
        return hold

    def _tell_done(self, context: ApplyContext, key: str, lock: Lock) -> None:
        """Tell those who wait for a period that is done, as many as the entry has steps for. Nobody else is granted
        the lock before all of them have been told."""
        tables = self._tables
        periods = tables.done[key]
        needless = [place for place in (lock.queue or {}).values() if place.period in periods]
        context.spend(lock.queue_length // PLACES_PER_WORK)
        for place in needless:
            if _is_spent(context):
                return tables.put_off(key)
            tables.remove_waiter(place)
            context.steps += 1
            self._tell(context, place, place.listeners, done())
        del tables.done[key]

    def _tell(self, context: ApplyContext, place: Waiter, listeners: tuple[Listener, ...], answer: Answer) -> None:
        """Announce to these requests of a place what became of them; if these were all, to whoever keeps answers."""
        for listener in listeners:
            context.events.append((TOLD_TOPIC, Told(listener.id, place.key, place.owner, answer)))
        if len(listeners) == len(place.listeners):
            context.decided.append((place.id, answer))

    def _tell_late(self, context: ApplyContext, place: Waiter, requests: tuple[Listener, ...]) -> None:
        answer = self.refusal("timeout", place.key, place.slots)
        self._tell(context, place, requests, {**answer, "key": place.key} if place.also else answer)

    def refusal_of_all(self, reason: str, wanted: tuple[tuple[str, bool], ...]) -> Answer:
        """Why several locks were not granted, `(key, exclusive)` each: `key` is the one that was in the way."""
        key = self._in_the_way(wanted)
        return {**self.refusal(reason, key), "key": key}

    def _in_the_way(self, wanted: tuple[tuple[str, bool], ...]) -> str:
        """The first of the locks that somebody holds, or else waits for: who waits is held up by others in turn."""
        lined = ""
        for key, exclusive in wanted:
            lock = self._tables.locks.get(key)
            if lock is None:
                continue
            first = lock.first
            if first is not None and (exclusive or first.exclusive or first.slots):
                return key
            if lock.queue and not lined:
                lined = key
        return lined or wanted[0][0]

    def refusal(self, reason: str, key: str, slots: int = 0) -> Answer:
        """Why an acquire, with so many slots, was not granted; see `queries.refusal`."""
        lock = self._tables.locks.get(key)
        if lock is not None and (first := lock.first) is not None and self._tables.has_expired(first):
            lock = self._seen(key)
        return queries.refusal(reason, lock, self._tables.time_ms, queries.on_slots(lock, slots))

    def _seen(self, key: str) -> Lock | None:
        return self._tables.seen(self._tables.locks.get(key))


def _is_spent(context: ApplyContext) -> bool:
    """Whether the rest is left to later entries."""
    return context.steps >= STEPS_PER_ENTRY_MAX and context.version >= BOUNDED_SINCE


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
