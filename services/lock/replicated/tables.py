"""The lock machine's memory: three replicated tables, one counter, and the indexes over them.

Replicated are the holds by token, the waiters by id, the periods that are done, and the last token given; a snapshot
is a shallow copy of these. Everything else is rebuilt from them, and every method here leaves all of it in step.
Nothing in this module decides who may have what.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, islice
from sys import intern
from typing import Any

from msgspec.structs import astuple, replace

from mufakat_server.common.large_dict import PART_BITS, PART_MASK, NumberDict, TextDict
from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.lock.replicated.limits import hold_bytes, waiter_bytes
from mufakat_server.services.lock.replicated.periods import DonePeriods
from mufakat_server.services.lock.replicated.records import Hold, Listener, Lock, Waiter

#: Layout of the snapshot records; with version 1, a place in line had one request.
SNAPSHOT_VERSION = 2

#: What the fields of `Hold` and `Waiter` hold by default that came with version 7 of the log.
HOLD_LATER = ("", 0, 1)
WAITER_LATER = (*HOLD_LATER, ())

#: Holds and places in line of one owner that are looked at to find out whether somebody waits for it.
LOOKED_AT_MAX = 100

#: Later than any cluster time.
NEVER_MS = 1 << 62


class LockTables:
    """Holds, waiters, and the ways to find them."""

    __slots__ = (
        "_deadlines",
        "_expiries",
        "_held",
        "_keys",
        "_last_token",
        "boots",
        "bytes",
        "done",
        "hold_count",
        "holds",
        "left",
        "lined",
        "locks",
        "periods",
        "quiet_until_ms",
        "time_ms",
        "unmoved",
        "waiters",
        "waits",
    )

    def __init__(self) -> None:
        #: Every hold by its token, lowest first. Replicated.
        self.holds: NumberDict[Hold] = NumberDict()
        self.hold_count = 0
        #: Every place in line by its id, in the order that all lines have. Replicated.
        self.waiters: dict[str, Waiter] = {}
        #: What was done, and is not to be done again. Replicated.
        self.periods = DonePeriods()
        #: Lines that later entries have to move, as the last one had no steps left: their keys, as an ordered set.
        #: Replicated.
        self.unmoved: dict[str, None] = {}
        #: Periods by the key of their lock that are done, and for which owners wait who were not told. Replicated.
        self.done: dict[str, tuple[str, ...]] = {}
        #: The highest token ever given. Replicated.
        self._last_token = 0
        #: What all three count for against the limit `bytes_max`.
        self.bytes = 0
        #: Cluster time of the last entry; 0 after a restore by which nothing has ended. Replicated.
        self.time_ms = 0
        #: The keys that are held or waited for, and only those, between two steps of the machine. The last hold of
        #: one may have ended, as long as no entry has swept it.
        self.locks: TextDict[Lock] = TextDict()
        #: The keys of `locks` in order.
        self._keys: SortedSet[str] = SortedSet()
        #: Places in line by owner, then by key; only owners that wait.
        self.waits: dict[str, dict[str, Waiter]] = {}
        #: How many requests wait at which boot of which node, by `(node, boot)`; only boots with any.
        self.boots: dict[tuple[str, str], int] = {}
        #: Lines that somebody has left who stood in several: they are to move in this step.
        self.left: list[str] = []
        #: The keys that somebody waits for, in order.
        self.lined: SortedSet[str] = SortedSet()
        #: The token of an owner's hold, or all where it has several, lowest first; only owners with any.
        self._held: TextDict[int | dict[int, None]] = TextDict()
        #: `(expires_ms, token)` of every hold that expires, `(deadline_ms, id)` of every place in line.
        self._expiries: SortedSet[tuple[int, int]] = SortedSet()
        self._deadlines: SortedSet[tuple[int, str]] = SortedSet()
        #: Nothing is due before this cluster time. A lower bound: cheaper than `next_due_ms`.
        self.quiet_until_ms = NEVER_MS

    @classmethod
    def of(cls, tables: "LockTables") -> "LockTables":
        """These tables as ones of this class; the ones that are given are not to be used any more."""
        same = cls()
        for name in LockTables.__slots__:
            setattr(same, name, getattr(tables, name))
        return same

    def is_engaged(self, owner: str) -> bool:
        """Whether the owner holds anything or stands in any line, so that somebody might wait for it."""
        return owner in self._held or owner in self.waits

    def may_close_a_cycle(self, asked: Waiter) -> bool:
        """Whether somebody waits for the owner who is to get this place: for a lock that it holds, or behind it in a
        line. It may be in its own way, too. Where it holds many locks or waits for many, this says so without a
        look."""
        held, places, keys = self.held_by(asked.owner), self.waits.get(asked.owner, {}), asked.keys
        if len(held) + len(places) > LOOKED_AT_MAX:
            return True
        own = [self.holds[token].key for token in held]
        if any(key in keys or self.locks[key].queue for key in own):
            return True
        lines = [(place, self.locks[place.key].queue or OrderedDict()) for place in places.values()]
        return any(place.key in keys or place.id != next(reversed(line)) for place, line in lines)

    def held_by(self, owner: str) -> Collection[int]:
        """The tokens of the owner's holds."""
        held = self._held.get(owner)
        return (held,) if isinstance(held, int) else held or ()

    def place_of(self, key: str, owner: str) -> Waiter | None:
        """Where the owner stands in the line of the key."""
        places = self.waits.get(owner)
        return None if places is None else places.get(key)

    def add_hold(self, asked: Acquire | Waiter, waiter: str, unheard: tuple[str, ...]) -> Hold:
        """Record a grant under the next token. `waiter` and `unheard` are as in `Hold`."""
        token = self._last_token = self._last_token + 1
        expires_ms = None if asked.ttl_ms is None else self.time_ms + asked.ttl_ms
        hold = Hold(
            token, asked.key, asked.owner, asked.exclusive, intern(asked.node), expires_ms, waiter, unheard,
            asked.period, asked.slots, asked.take,
        )  # fmt: skip
        self._index_hold(hold)
        return hold

    def _index_hold(self, hold: Hold) -> None:
        token, key, owner = hold.token, hold.key, hold.owner
        place, holds = token >> PART_BITS, self.holds
        if place in holds.parts and place not in holds.shared:
            holds.parts[place][token] = hold
        else:
            holds[token] = hold
        self.hold_count += 1
        self.bytes += hold_bytes(hold)
        locks = self.locks.parts[hash(key) & PART_MASK]
        lock = locks.get(key)
        if lock is None:
            lock = locks[key] = Lock()
            self._keys.add(key)
        if lock.first is None:
            lock.first, lock.taken = hold, hold.take
        else:
            lock.add(hold)
        owners = self._held.parts[hash(owner) & PART_MASK]
        held = owners.get(owner)
        if held is None:
            owners[owner] = token
        elif isinstance(held, int):
            owners[owner] = {held: None, token: None}
        else:
            held[token] = None
        if hold.expires_ms is not None:
            self._schedule_expiry(hold.expires_ms, token)

    def change_hold(self, hold: Hold, *, expires_ms: int | None, unheard: tuple[str, ...]) -> Hold:
        """Put another expiry and other requests into the record of a grant; returns the new record."""
        waiter = hold.waiter if unheard else ""
        changed = replace(hold, expires_ms=expires_ms, waiter=waiter, unheard=unheard)
        self.holds[hold.token] = changed
        self.bytes += hold_bytes(changed) - hold_bytes(hold)
        self.locks[hold.key].replace(changed)
        if expires_ms != hold.expires_ms:
            self._forget_expiry(hold)
            if expires_ms is not None:
                self._schedule_expiry(expires_ms, hold.token)
        return changed

    def remove_hold(self, hold: Hold) -> Lock:
        """End a hold. The caller serves the lock that is returned, or drops it if it has become free."""
        lock = self.locks.parts[hash(hold.key) & PART_MASK][hold.key]
        lock.remove(hold)
        self._forget_expiry(hold)
        self._forget_hold(hold)
        return lock

    def remove_holds(self, lock: Lock, holds: Sequence[Hold]) -> None:
        """The same for several of one lock: a crowd may have held it."""
        lock.remove_all(holds)
        self._expiries.remove_all(
            sorted((hold.expires_ms, hold.token) for hold in holds if hold.expires_ms is not None)
        )
        for hold in holds:
            self._forget_hold(hold)

    def _forget_hold(self, hold: Hold) -> None:
        token, owner = hold.token, hold.owner
        del self.holds[token]
        self.hold_count -= 1
        self.bytes -= hold_bytes(hold)
        owners = self._held.parts[hash(owner) & PART_MASK]
        held = owners[owner]
        if not isinstance(held, int):
            del held[token]
            if held:
                return
        del owners[owner]

    def remove_lock(self, key: str) -> None:
        """Nobody holds the key any more, and nobody waits for it."""
        del self.locks.parts[hash(key) & PART_MASK][key]
        self._keys.remove(key)
        self.unmoved.pop(key, None)
        self.done.pop(key, None)

    def put_off(self, key: str) -> None:
        """A later entry moves the line of this lock. If nobody holds it or waits for it, it is forgotten."""
        lock = self.locks.get(key)
        if lock is None:
            return
        if lock.first is None and not lock.queue:
            self.remove_lock(key)
            return
        self.unmoved[key] = None
        self.quiet_until_ms = self.time_ms

    def add_waiter(self, waiter: Waiter) -> None:
        """Put an owner at the end of its line, or of all its lines."""
        self._set_waiter(waiter)
        self.bytes += waiter_bytes(waiter)
        self._count_boots(waiter, 1)

    def next_arrived_index(self, index: int) -> int:
        """The `arrived_index` for a place that the entry at `index` puts behind all others."""
        last = next(reversed(self.waiters.values()), None)
        return index if last is None else max(index, last.arrived_index + 1)

    def move_to_end(self, waiters: Iterable[Waiter]) -> None:
        """Move places behind all others, in the given order. The caller serves the lines whose order has changed."""
        for arrived_index, waiter in enumerate(waiters, self.next_arrived_index(0)):
            del self.waiters[waiter.id]
            moved = self.waiters[waiter.id] = replace(waiter, arrived_index=arrived_index)
            places = self.waits[waiter.owner]
            for place in moved.places() if moved.also else (moved,):
                queue = self.locks[place.key].queue
                assert queue is not None, "a waiter is in the line of each of its keys"
                queue[place.id] = places[place.key] = place
                queue.move_to_end(place.id)

    def change_waiter(self, waiter: Waiter, listeners: tuple[Listener, ...]) -> None:
        """Put other requests into a place, which stays where it is."""
        self._count_boots(waiter, -1)
        self._deadlines.remove((waiter.deadline_ms, waiter.id))
        changed = waiter.with_listeners(listeners)
        self._set_waiter(changed)
        self.bytes += waiter_bytes(changed) - waiter_bytes(waiter)
        self._count_boots(changed, 1)

    def remove_waiter(self, waiter: Waiter) -> Lock:
        """Take an owner out of its line, or out of all its lines. The caller serves the lock that is returned."""
        places = self.waits[waiter.owner]
        for key in waiter.keys if waiter.also else (waiter.key,):
            lock = self.locks[key]
            queue = lock.queue
            assert queue is not None, "who stands in line has one"
            place = queue.pop(waiter.id)
            if not queue:
                lock.queue = None
                self.lined.remove(key)
            del places[self.name_of(place)]
        if not places:
            del self.waits[waiter.owner]
        del self.waiters[waiter.id]
        self._deadlines.remove((waiter.deadline_ms, waiter.id))
        self.bytes -= waiter_bytes(waiter)
        self._count_boots(waiter, -1)
        if waiter.also:
            self.left += waiter.keys
        return self.locks[waiter.key]

    def _set_waiter(self, waiter: Waiter) -> None:
        self.waiters[waiter.id] = waiter
        places = self.waits.setdefault(waiter.owner, {})
        for place in waiter.places() if waiter.also else (waiter,):
            lock = self.locks.get(place.key)
            if lock is None:
                lock = self.locks[place.key] = Lock()
                self._keys.add(place.key)
            if lock.queue is None:
                lock.queue = OrderedDict()
                self.lined.add(place.key)
            lock.queue[place.id] = places[self.name_of(place)] = place
        self._deadlines.add((waiter.deadline_ms, waiter.id))
        if waiter.deadline_ms < self.quiet_until_ms:
            self.quiet_until_ms = waiter.deadline_ms

    def name_of(self, place: Waiter) -> str:
        """What tells the places of one owner from each other."""
        return place.key

    def _count_boots(self, waiter: Waiter, by: int) -> None:
        for listener in waiter.listeners:
            boot = (listener.node, listener.boot)
            count = self.boots.get(boot, 0) + by
            if count:
                self.boots[boot] = count
            else:
                del self.boots[boot]

    # What falls due

    @property
    def is_behind(self) -> bool:
        """Whether something that has ended by the last entry's time may still be in the tables."""
        return self.quiet_until_ms <= self.time_ms

    def first_late(self) -> Waiter | None:
        """The place with the request whose deadline passed first, lowest id first; the caller takes that out."""
        due = self._deadlines.first()
        return None if due is None or due[0] > self.time_ms else self.waiters[due[1]]

    def first_expired(self) -> Hold | None:
        """The hold that ended by time first, lowest token first; the caller removes it."""
        due = self._expiries.first()
        return None if due is None or due[0] > self.time_ms else self.holds[due[1]]

    def has_expired(self, hold: Hold) -> bool:
        """Whether the hold has ended by time, swept or not."""
        return hold.has_ended(self.time_ms)

    def next_due_ms(self) -> int | None:
        """Cluster time of the next expiry or deadline; None where nothing is pending."""
        if self.unmoved:
            return self.time_ms
        expiry, deadline = self._expiries.first(), self._deadlines.first()
        if expiry is None or deadline is None:
            due = deadline if expiry is None else expiry
            return None if due is None else due[0]
        return min(expiry[0], deadline[0])

    def _schedule_expiry(self, expires_ms: int, token: int) -> None:
        self._expiries.add((expires_ms, token))
        if expires_ms < self.quiet_until_ms:
            self.quiet_until_ms = expires_ms

    def _forget_expiry(self, hold: Hold) -> None:
        if hold.expires_ms is not None:
            self._expiries.remove((hold.expires_ms, hold.token))

    # Looking

    def seen(self, lock: Lock | None) -> Lock | None:
        """The lock as it is to be shown: without what has ended. None where nobody holds it or waits for it."""
        if lock is None or not self.is_behind:
            return lock
        shown = Lock()
        for hold in lock.holds():
            if not self.has_expired(hold):
                shown.add(hold)
        if lock.queue:
            places = (waiter.at(self.time_ms) for waiter in lock.queue.values())
            shown.queue = OrderedDict((place.id, place) for place in places if place is not None)
        return shown if shown.first is not None or shown.queue else None

    def page(self, prefix: str, after: str, count: int) -> list[str]:
        """The first `count` keys that begin with `prefix` and come after `after`, in order."""
        keys = self._keys.begins_with(prefix, after)
        return list(islice(keys, count))

    # Snapshots

    def skip_numbers(self, count: int, floor: int) -> None:
        """Never give the next `count` tokens, nor any below `floor`: after a restore, others may hold them."""
        self._last_token = max(self._last_token + count, floor)

    def snapshot(self) -> Iterator[list[Any]]:
        """Records `["lock", version, last token]`, then `["hold", ...]` by token, then `["waiter", ...]` in order
        of arrival, then those of `DonePeriods`. The fields of holds and waiters are those of `Hold` and `Waiter`,
        with its listeners as lists, and without what says nothing at the end (`_written`). Then `["unmoved", key,
        periods]` for each line that later entries have to move, with the periods of `done`. Where something among
        them has ended and was not swept yet, the cluster time by which it has stands at the end of the first."""
        head: list[Any] = ["lock", SNAPSHOT_VERSION, self._last_token]
        due_ms = self.next_due_ms()
        if (due_ms is not None and due_ms <= self.time_ms) or self.periods.has_old(self.time_ms):
            head.append(self.time_ms)
        records = _records(head, self.holds.copy().values(), list(self.waiters.values()))
        unmoved = [["unmoved", key, self.done.get(key, ())] for key in self.unmoved]
        return chain(records, self.periods.snapshot(), unmoved)

    def restore(self, records: Iterable[list[Any]]) -> None:
        """Fill empty tables with what `snapshot` gave.

        Raises: ValueError for a record that no version up to this one wrote.
        """
        for table, *fields in records:
            if table == "hold":
                self._index_hold(_hold_of(fields))
            elif table == "waiter":
                self.restore_waiter(_waiter_of(fields))
            elif table == "done":
                self.bytes += self.periods.add(*fields)
            elif table == "unmoved":
                key, periods = fields
                if periods:
                    self.done[key] = tuple(periods)
                self.put_off(key)
            elif table == "lock" and 1 <= fields[0] <= SNAPSHOT_VERSION:
                self._last_token = fields[1]
                self.time_ms = fields[2] if len(fields) > 2 else 0
            else:
                raise ValueError(f"not a record of lock snapshot version {SNAPSHOT_VERSION}: {table!r}")

    def restore_waiter(self, waiter: Waiter) -> None:
        """In version 1 an owner had a place for each of its requests: they share its first from now on."""
        place = self.place_of(waiter.key, waiter.owner)
        if place is None:
            self.add_waiter(waiter)
            return
        if waiter.ttl_ms is not None:
            place = replace(place, ttl_ms=waiter.ttl_ms)
        self.change_waiter(place, (*place.listeners, *waiter.listeners))


def _records(head: list[Any], holds: Iterable[Hold], waiters: list[Waiter]) -> Iterator[list[Any]]:
    yield head
    for hold in holds:
        yield ["hold", *_written(astuple(hold), HOLD_LATER)]
    for waiter in waiters:
        yield ["waiter", *_written(astuple(waiter), WAITER_LATER)]


def _written(record: tuple[Any, ...], later: tuple[Any, ...]) -> tuple[Any, ...]:
    """The fields without the last ones that say nothing: releases of before these read it, too. `later` is what the
    fields hold by default that came later."""
    if record[-len(later) :] == later:
        return record[: -len(later)]
    while record[-1] == later[-1]:
        record, later = record[:-1], later[:-1]
    return record


def _hold_of(fields: list[Any]) -> Hold:
    """What `_records` wrote. In version 1 the hold went with the waiter that it was granted to."""
    hold = Hold(*fields)
    unheard = tuple(hold.unheard) or ((hold.waiter,) if hold.waiter else ())
    return replace(hold, node=intern(hold.node), unheard=unheard)


def _waiter_of(fields: list[Any]) -> Waiter:
    """What `_records` wrote. In version 1 a waiter was its own only request."""
    waiter = Waiter(*fields)
    only = [waiter.id, waiter.exclusive, waiter.deadline_ms, waiter.node, waiter.boot]
    listeners: Iterable[Iterable[Any]] = waiter.listeners or [only]
    return replace(
        waiter,
        node=intern(waiter.node),
        boot=intern(waiter.boot),
        listeners=tuple(Listener(id, x, due, intern(node), intern(boot)) for id, x, due, node, boot in listeners),
        also=tuple((key, exclusive) for key, exclusive in waiter.also),
    )
