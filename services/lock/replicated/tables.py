"""Stores the state of the lock state machine: the replicated tables and the indexes over them.

A *hold* is one grant of a key to an owner. A *waiter* is an owner's place in the wait list of a key. To *advance* a
wait list is to grant the lock to its first waiters. One log entry may make only a limited number of such grants.

A snapshot is a shallow copy of the attributes that are marked as replicated. All other attributes are rebuilt when
a snapshot is loaded, and every method keeps them consistent. This module does not decide which owner gets a lock.
"""

from collections import OrderedDict
from collections.abc import Collection, Container, Iterable, Iterator, Sequence
from itertools import chain, islice
from sys import intern
from typing import Any

from msgspec.structs import replace

from mufakat_server.common.structures.large_dict import PART_BITS, PART_MASK, NumberDict, TextDict
from mufakat_server.common.structures.sorted_set import SortedSet

from .commands import Acquire
from .limits import hold_bytes, waiter_bytes
from .periods import DonePeriods
from .records import Hold, Listener, Lock, Waiter
from .snapshots import SNAPSHOT_VERSION, decode_hold, decode_waiter, records_of

#: Maximum number of holds and waiters of one owner that `may_close_a_cycle` examines.
LOOKED_AT_MAX = 100

#: Later than any cluster time. Cluster time is the clock that the leader writes into each log entry.
NEVER_MS = 1 << 62


class LockTables:
    __slots__ = (
        "_deadlines",
        "_expiries",
        "_held",
        "_keys",
        "_last_token",
        "boots",
        "bytes",
        "changed",
        "contended",
        "done",
        "hold_count",
        "holds",
        "locks",
        "periods",
        "quiet_until_ms",
        "time_ms",
        "to_advance",
        "unmoved",
        "waiters",
        "waits",
        "watched",
    )

    def __init__(self) -> None:
        #: All holds by token, lowest first. Replicated.
        self.holds: NumberDict[Hold] = NumberDict()
        self.hold_count = 0
        #: All waiters by id, in the order in which they also appear in the wait lists. Replicated.
        self.waiters: dict[str, Waiter] = {}
        #: The last finished *periods* of each lock: labels, such as dates, for work that must run once. Replicated.
        self.periods = DonePeriods()
        #: Keys whose wait lists are left for a later entry, because of the limit on grants. Ordered. Replicated.
        self.unmoved: dict[str, None] = {}
        #: By key: the finished periods that still have waiters. These waiters must be rejected. Replicated.
        self.done: dict[str, tuple[str, ...]] = {}
        #: The highest token ever issued. Replicated.
        self._last_token = 0
        #: The size of all holds, waiters and periods. The lock service has a configurable limit on this size.
        self.bytes = 0
        #: The cluster time of the last entry. Replicated, but only snapshots that contain expired items store it.
        self.time_ms = 0
        #: The lock of each key that has holds or waiters, including expired ones that are not removed yet.
        self.locks: TextDict[Lock] = TextDict()
        #: The keys of `locks`, sorted.
        self._keys: SortedSet[str] = SortedSet()
        #: The waiters by owner and then by key. Owners that do not wait are absent.
        self.waits: dict[str, dict[str, Waiter]] = {}
        #: The number of waiting requests by `(node id, boot id)`; a restart changes the boot id. No count is zero.
        self.boots: dict[tuple[str, str], int] = {}
        #: Keys whose wait lists the current command must still advance, e.g. after a waiter for several keys left.
        self.to_advance: list[str] = []
        #: The keys that have waiters, sorted.
        self.contended: SortedSet[str] = SortedSet()
        #: By owner: the token of its only hold, or an ordered set of its tokens. Owners without holds are absent.
        self._held: TextDict[int | dict[int, None]] = TextDict()
        #: `(expires_ms, token)` of every hold with a ttl, and `(deadline_ms, id)` of every waiter.
        self._expiries: SortedSet[tuple[int, int]] = SortedSet()
        self._deadlines: SortedSet[tuple[int, str]] = SortedSet()
        #: A lower bound for the time of the next expiry or deadline. It is cheaper to check than `next_due_ms`.
        self.quiet_until_ms = NEVER_MS
        #: The keys that clients of this node watch, and those of them whose holders the current command has changed.
        self.watched: Container[str] = ()
        self.changed: dict[str, None] = {}

    def holds_or_waits(self, owner: str) -> bool:
        """Returns True if the owner holds or waits for any lock. Only then can other owners be waiting for it."""
        return owner in self._held or owner in self.waits

    def may_close_a_cycle(self, asked: Waiter) -> bool:
        """Returns True if the new waiter `asked` might cause a deadlock, which is assumed in any of these cases:

        - Another owner waits for a lock that the requester holds, or waits behind the requester.
        - The requester already holds or waits for a requested key.
        - The requester has too many locks to check.
        """
        held, waiters, keys = self.held_by(asked.owner), self.waits.get(asked.owner, {}), asked.keys
        if len(held) + len(waiters) > LOOKED_AT_MAX:
            return True
        own = [self.holds[token].key for token in held]
        if any(key in keys or self.locks[key].queue for key in own):
            return True
        wait_lists = [(waiter, self.locks[waiter.key].queue or OrderedDict()) for waiter in waiters.values()]
        return any(waiter.key in keys or waiter.id != next(reversed(wait_list)) for waiter, wait_list in wait_lists)

    def held_by(self, owner: str) -> Collection[int]:
        held = self._held.get(owner)
        return (held,) if isinstance(held, int) else held or ()

    def waiter_of(self, key: str, owner: str) -> Waiter | None:
        waiters = self.waits.get(owner)
        return None if waiters is None else waiters.get(key)

    def add_hold(self, asked: Acquire | Waiter, waiter: str, unheard: tuple[str, ...]) -> Hold:
        """Records a grant with the next fencing token. `waiter` is the id of the waiter that gets it. `unheard` has
        the ids of the granted requests whose responses may not have reached the client."""
        token = self._last_token = self._last_token + 1
        expires_ms = None if asked.ttl_ms is None else self.time_ms + asked.ttl_ms
        hold = Hold(
            token,
            asked.key,
            asked.owner,
            asked.exclusive,
            intern(asked.node),
            expires_ms,
            waiter,
            unheard,
            asked.period,
            asked.slots,
            asked.take,
            asked.value,
        )
        self._index_hold(hold)
        return hold

    def _index_hold(self, hold: Hold) -> None:
        token, key, owner = hold.token, hold.key, hold.owner
        part, holds = token >> PART_BITS, self.holds
        if part in holds.parts and part not in holds.shared:
            holds.parts[part][token] = hold
        else:
            holds[token] = hold
        self.hold_count += 1
        if key in self.watched:
            self.changed[key] = None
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

    def change_value(self, hold: Hold, value: str) -> Hold:
        changed = self.holds[hold.token] = replace(hold, value=value)
        self.bytes += hold_bytes(changed) - hold_bytes(hold)
        self.locks[hold.key].replace(changed)
        if hold.key in self.watched:
            self.changed[hold.key] = None
        return changed

    def remove_hold(self, hold: Hold) -> Lock:
        """Removes a hold and returns its lock. The caller must advance the wait list or remove the unused lock."""
        lock = self.locks.parts[hash(hold.key) & PART_MASK][hold.key]
        lock.remove(hold)
        self._forget_expiry(hold)
        self._forget_hold(hold)
        return lock

    def remove_holds(self, lock: Lock, holds: Sequence[Hold]) -> None:
        """Removes several holds of one lock. This is faster than `remove_hold` for a large number of holds."""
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
        if hold.key in self.watched:
            self.changed[hold.key] = None
        self.bytes -= hold_bytes(hold)
        owners = self._held.parts[hash(owner) & PART_MASK]
        held = owners[owner]
        if not isinstance(held, int):
            del held[token]
            if held:
                return
        del owners[owner]

    def remove_lock(self, key: str) -> None:
        """Removes a lock that has no holders and no waiters."""
        del self.locks.parts[hash(key) & PART_MASK][key]
        self._keys.remove(key)
        self.unmoved.pop(key, None)
        self.done.pop(key, None)

    def defer(self, key: str) -> None:
        """Marks the wait list of `key` for a later entry to advance. Removes the lock instead if it is unused."""
        lock = self.locks.get(key)
        if lock is None:
            return
        if lock.first is None and not lock.queue:
            self.remove_lock(key)
            return
        self.unmoved[key] = None
        self.quiet_until_ms = self.time_ms

    def add_waiter(self, waiter: Waiter) -> None:
        """Appends a waiter to the wait list of each of its keys."""
        self._set_waiter(waiter)
        self.bytes += waiter_bytes(waiter)
        self._count_boots(waiter, 1)

    def next_arrived_index(self, index: int) -> int:
        """Returns the sort key (`arrived_index`) for a new waiter that is added by the log entry at `index`."""
        last = next(reversed(self.waiters.values()), None)
        return index if last is None else max(index, last.arrived_index + 1)

    def move_to_end(self, waiters: Iterable[Waiter]) -> None:
        """Moves waiters behind all others, in the given order. The caller must advance the affected wait lists."""
        for arrived_index, waiter in enumerate(waiters, self.next_arrived_index(0)):
            del self.waiters[waiter.id]
            moved = self.waiters[waiter.id] = replace(waiter, arrived_index=arrived_index)
            by_key = self.waits[waiter.owner]
            for each in moved.per_key() if moved.also else (moved,):
                queue = self.locks[each.key].queue
                assert queue is not None, "a waiter is in the wait list of each of its keys"
                queue[each.id] = by_key[each.key] = each
                queue.move_to_end(each.id)

    def change_waiter(self, waiter: Waiter, listeners: tuple[Listener, ...]) -> None:
        """Replaces the client requests (`listeners`) that share this waiter. The waiter keeps its position."""
        self._count_boots(waiter, -1)
        self._deadlines.remove((waiter.deadline_ms, waiter.id))
        changed = waiter.with_listeners(listeners)
        self.bytes += waiter_bytes(changed) - waiter_bytes(self.waiters[waiter.id])
        self._set_waiter(changed)
        self._count_boots(changed, 1)

    def remove_waiter(self, waiter: Waiter) -> Lock:
        """Removes a waiter from all its wait lists. Returns the lock of `waiter.key`; the caller must advance it."""
        by_key = self.waits[waiter.owner]
        for key in waiter.keys if waiter.also else (waiter.key,):
            lock = self.locks[key]
            queue = lock.queue
            assert queue is not None, "a waiter is in the wait list of each of its keys"
            queued = queue.pop(waiter.id)
            if not queue:
                lock.queue = None
                self.contended.remove(key)
            del by_key[self.name_of(queued)]
        if not by_key:
            del self.waits[waiter.owner]
        del self.waiters[waiter.id]
        self._deadlines.remove((waiter.deadline_ms, waiter.id))
        self.bytes -= waiter_bytes(waiter)
        self._count_boots(waiter, -1)
        if waiter.also:
            self.to_advance += waiter.keys
        return self.locks[waiter.key]

    def _set_waiter(self, waiter: Waiter) -> None:
        self.waiters[waiter.id] = waiter
        by_key = self.waits.setdefault(waiter.owner, {})
        for each in waiter.per_key() if waiter.also else (waiter,):
            lock = self.locks.get(each.key)
            if lock is None:
                lock = self.locks[each.key] = Lock()
                self._keys.add(each.key)
            if lock.queue is None:
                lock.queue = OrderedDict()
                self.contended.add(each.key)
            lock.queue[each.id] = by_key[self.name_of(each)] = each
        self._deadlines.add((waiter.deadline_ms, waiter.id))
        if waiter.deadline_ms < self.quiet_until_ms:
            self.quiet_until_ms = waiter.deadline_ms

    def name_of(self, waiter: Waiter) -> str:
        """Returns the key under which `self.waits[owner]` stores a waiter. A subclass for old logs overrides it."""
        return waiter.key

    def _count_boots(self, waiter: Waiter, by: int) -> None:
        for listener in () if waiter.is_away else waiter.listeners:
            boot = (listener.node, listener.boot)
            count = self.boots.get(boot, 0) + by
            if count:
                self.boots[boot] = count
            else:
                del self.boots[boot]

    # Expiry

    @property
    def has_unswept(self) -> bool:
        """True if the tables may still contain holds or requests that had expired by the time of the last entry."""
        return self.quiet_until_ms <= self.time_ms

    def first_late(self) -> Waiter | None:
        """Returns the waiter with the earliest deadline (then lowest id) if that deadline has passed, or None."""
        due = self._deadlines.first()
        return None if due is None or due[0] > self.time_ms else self.waiters[due[1]]

    def first_expired(self) -> Hold | None:
        """Returns the hold with the earliest expiry (then lowest token) if that hold has expired, or None."""
        due = self._expiries.first()
        return None if due is None or due[0] > self.time_ms else self.holds[due[1]]

    def has_expired(self, hold: Hold) -> bool:
        return hold.has_ended(self.time_ms)

    def next_due_ms(self) -> int | None:
        """Returns the cluster time of the next expiry or deadline, if there is one."""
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

    # Reads

    def seen(self, lock: Lock | None) -> Lock | None:
        """Returns the lock as a query sees it, without expired holds and requests. Returns None if all expired."""
        if lock is None or not self.has_unswept:
            return lock
        shown = Lock()
        for hold in lock.holds():
            if not self.has_expired(hold):
                shown.add(hold)
        if lock.queue:
            live = (waiter.at(self.time_ms) for waiter in lock.queue.values())
            shown.queue = OrderedDict((each.id, each) for each in live if each is not None)
        return shown if shown.first is not None or shown.queue else None

    def page(self, prefix: str, after: str, count: int) -> list[str]:
        """Returns the first `count` keys that begin with `prefix` and sort after `after`."""
        keys = self._keys.begins_with(prefix, after)
        return list(islice(keys, count))

    # Snapshots

    def skip_numbers(self, count: int, floor: int) -> None:
        """Skips `count` tokens and all tokens below `floor`. A restored backup would otherwise reissue tokens."""
        self._last_token = max(self._last_token + count, floor)

    def snapshot(self) -> Iterator[list[Any]]:
        """Returns the snapshot records, in this order:

        - `["lock", version, last token]`, plus the cluster time if an expired item is not removed yet.
        - `["hold", ...]` in token order, then `["waiter", ...]` in wait list order. They have the fields of `Hold`
          and `Waiter`, without trailing defaults (see the module `snapshots`).
        - The records of `DonePeriods`.
        - `["unmoved", key, periods]` for each key in `unmoved`, with its periods from `done`.
        """
        head: list[Any] = ["lock", SNAPSHOT_VERSION, self._last_token]
        due_ms = self.next_due_ms()
        if (due_ms is not None and due_ms <= self.time_ms) or self.periods.has_old(self.time_ms):
            head.append(self.time_ms)
        records = records_of(head, self.holds.copy().values(), list(self.waiters.values()))
        unmoved = [["unmoved", key, self.done.get(key, ())] for key in self.unmoved]
        return chain(records, self.periods.snapshot(), unmoved)

    def restore(self, records: Iterable[list[Any]]) -> None:
        """Fills empty tables with the records of `snapshot`. Raises `ValueError` for an unknown record or version."""
        for table, *fields in records:
            if table == "hold":
                self._index_hold(decode_hold(fields))
            elif table == "waiter":
                self.restore_waiter(decode_waiter(fields))
            elif table == "done":
                self.bytes += self.periods.restore(*fields)
            elif table == "unmoved":
                key, periods = fields
                if periods:
                    self.done[key] = tuple(periods)
                self.defer(key)
            elif table == "lock" and 1 <= fields[0] <= SNAPSHOT_VERSION:
                self._last_token = fields[1]
                self.time_ms = fields[2] if len(fields) > 2 else 0
            else:
                raise ValueError(f"not a record of lock snapshot version {SNAPSHOT_VERSION}: {table!r}")

    def restore_waiter(self, waiter: Waiter) -> None:
        """Adds a restored waiter, or merges it into the owner's existing waiter for the key. Merging is needed for
        snapshot version 1, which has one waiter per request."""
        existing = self.waiter_of(waiter.key, waiter.owner)
        if existing is None:
            self.add_waiter(waiter)
            return
        if waiter.ttl_ms is not None:
            existing = replace(existing, ttl_ms=waiter.ttl_ms)
        self.change_waiter(existing, (*existing.listeners, *waiter.listeners))
