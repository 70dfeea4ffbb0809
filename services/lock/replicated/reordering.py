"""Resolves a cycle in the wait-for graph that exists only because of the order of the wait lists.

Example: Ann holds lock `a`. Ben waits for `a` and `b` together. Now Ann requests `b`. Behind Ben, she would wait
for him while he waits for her. But `b` is free, so Ann may overtake Ben. PostgreSQL reorders its lock queues in
this way.

An *owner* is a client, a *hold* is a lock that it has, and a *waiter* is its entry in a wait list. The *requester*
is the owner whose new request closes the cycle. The waiting owners form three sets:

1. Owners that do not wait for the requester, directly or indirectly. They keep their positions.
2. The requester (Ann) and its *blockers*. A blocker is a waiting owner that holds a lock that the requester or
   another blocker needs. Set 2 moves ahead of set 3. The blockers come first, in the order in which they can
   continue. The requester follows them.
3. All other owners that wait for the requester (Ben). They keep their relative order.

In this order, every owner can continue once the owners before it have released their locks, so no cycle is left.
Only owners that had to wait for the requester anyway are overtaken. If no order lets all owners of set 2 continue,
they hold each other's locks, which is a real deadlock.

This module only computes the order. The search for cycles has a limit of *steps*, and this work counts against it.
"""

from collections.abc import Iterator
from operator import attrgetter
from sys import maxsize

from .deadlock_detection import Search, path_to
from .records import Hold, Lock, Waiter
from .tables import LockTables

#: The cost in steps of adding an owner to set 2, and of examining a waiter or a hold. The values reflect measured
#: CPU time. Never change them: replicas of different releases would disagree about which requests exceed the limit.
STEPS_PER_HOLDER = 6
STEPS_PER_WAITER = 4


class Reordering:
    """Finds an order of the wait lists in which a request closes no cycle.

    The constructor and `new_order` raise `GraphTooLarge` if the search has no steps left.
    """

    def __init__(self, tables: LockTables, request: Waiter, search: Search) -> None:
        self._tables = tables
        self._request = request
        self._spend = search.spend
        self._version = search.version
        #: Owner -> its wait list entries. Contains only the requester and its blockers.
        self._waiters: dict[str, list[Waiter]] = {}
        #: Key -> a temporary `Lock` with only the holds of the owners in `_waiters`. A holder that waits for nothing
        #: is left out, because it cannot be part of a deadlock.
        self._blocking: dict[str, Lock] = {}
        #: Owner -> its holds in `_blocking`.
        self._holds: dict[str, list[Hold]] = {}
        #: Key -> the owners in `_waiters` that cannot get this lock because of its current holders.
        self._blocked: dict[str, list[str]] = {}
        #: A cycle in which each owner needs a lock that the next owner holds. None if there is no such cycle.
        self.cycle: list[Waiter] | None = None
        self._follow_holders()

    def new_order(self) -> list[Waiter] | None:
        """Returns the waiters of sets 2 and 3 (see the module docstring) in their new order, including the request.
        Returns None if the request is a deadlock in every order."""
        ranks = self._ranks()
        if ranks is None:
            return None
        by_id, waits = self._tables.waiters, self._tables.waits
        ids = {waiter.id: None for owner in self._dependants() for waiter in waits.get(owner, {}).values()}
        waiters = [*sorted((by_id[id] for id in ids), key=attrgetter("arrived_index")), self._request]
        return sorted(waiters, key=lambda waiter: ranks.get(waiter.owner, maxsize))

    def overtakes(self, waiter: Waiter) -> bool:
        """Returns True if the waiter's owner is in set 2, so that the new order may move the waiter forward."""
        return waiter.owner in self._waiters

    def _follow_holders(self) -> None:
        tables, requester = self._tables, self._request.owner
        reached: dict[str, Waiter] = {}
        pending = [*self._add_owner(requester)]
        while pending:
            waiter = pending.pop()
            lock = tables.locks.get(waiter.key)
            if lock is None or lock.admits(waiter, self._version):
                continue
            self._blocked.setdefault(waiter.key, []).append(waiter.owner)
            if waiter.key in self._blocking:
                continue
            blocking = self._blocking[waiter.key] = Lock()
            self._spend(lock.holder_count)
            for hold in lock.holds():
                owner = hold.owner
                if (owner != requester and owner not in tables.waits) or tables.has_expired(hold):
                    continue
                self._spend(STEPS_PER_WAITER)
                blocking.add(hold)
                self._holds.setdefault(owner, []).append(hold)
                if owner == requester:
                    self.cycle = self.cycle or path_to(reached, waiter, self._request)
                elif owner not in reached:
                    reached[owner] = waiter
                    pending += self._add_owner(owner)

    def _add_owner(self, owner: str) -> list[Waiter]:
        """Records and returns the owner's waiters that have not timed out."""
        waiters = self._tables.waits.get(owner, {})
        self._spend(STEPS_PER_HOLDER + STEPS_PER_WAITER * len(waiters))
        live = [each for waiter in waiters.values() if (each := waiter.at(self._tables.time_ms)) is not None]
        self._waiters[owner] = live + self._request.per_key() if owner == self._request.owner else live
        return self._waiters[owner]

    def _ranks(self) -> dict[str, int] | None:
        """Simulates rounds in which each unblocked owner gets its locks and then releases all of them. The order of
        the wait lists is ignored. Returns the round of each owner of set 2, or None if the requester stays blocked.
        """
        ranks: dict[str, int] = {}
        candidates, rank = list(self._waiters), 0
        while candidates:
            free = [owner for owner in candidates if owner not in ranks and self._is_free(owner)]
            if self._request.owner in free:
                return {**ranks, self._request.owner: rank}
            released: dict[str, None] = {}
            for owner in free:
                ranks[owner] = rank
                for hold in self._holds[owner]:
                    self._blocking[hold.key].remove(hold)
                    released[hold.key] = None
            self._spend(STEPS_PER_WAITER + sum(len(self._blocked[key]) for key in released))
            candidates = list({owner: None for key in released for owner in self._blocked[key]})
            rank += 1
        return None

    def _is_free(self, owner: str) -> bool:
        waiters, blocking = self._waiters[owner], self._blocking
        self._spend(STEPS_PER_WAITER + len(waiters))
        return all(each.key not in blocking or blocking[each.key].admits(each, self._version) for each in waiters)

    def _dependants(self) -> list[str]:
        """Returns the requester and all owners that wait for it, directly or indirectly."""
        tables, owners = self._tables, [self._request.owner]
        found, held_keys = set(owners), set[str]()
        #: Each wait list is read once, backwards. By key: the unread waiters, and when the last one read had arrived.
        unread: dict[str, Iterator[Waiter]] = {}
        read_to: dict[str, int] = {}
        for owner in owners:
            held, waiters = tables.held_by(owner), tables.waits.get(owner, {})
            self._spend(STEPS_PER_WAITER * (len(held) + len(waiters)))
            firsts = [*waiters.values()]
            for token in held:
                hold = tables.holds[token]
                if hold.key not in held_keys:
                    held_keys.add(hold.key)
                    firsts += self._first_blocked(hold)
            for first in firsts:
                key = first.key
                if first.arrived_index >= read_to.get(key, maxsize):
                    continue
                read_to[key] = first.arrived_index
                if key not in unread:
                    unread[key] = reversed((tables.locks[key].queue or {}).values())
                for waiter in unread[key]:
                    self._spend(1)
                    if waiter.owner not in found:
                        found.add(waiter.owner)
                        owners.append(waiter.owner)
                    if waiter.id == first.id:
                        break
        return owners

    def _first_blocked(self, hold: Hold) -> list[Waiter]:
        """Returns a list with the first waiter that conflicts with the hold, or an empty list."""
        for waiter in (self._tables.locks[hold.key].queue or {}).values():
            self._spend(1)
            if hold.exclusive or hold.slots or waiter.exclusive or waiter.slots:
                return [waiter]
        return []


def is_holder_cycle(tables: LockTables, cycle: list[Waiter], version: int) -> bool:
    """Returns True if each owner in the cycle needs a lock that the next owner holds. Reordering cannot fix that.
    Returns False if a waiter uses `slots` (a semaphore)."""
    for waiter, following in zip(cycle, [*cycle[1:], cycle[0]], strict=True):
        lock = tables.locks[waiter.key]
        hold = lock.hold_of(following.owner)
        if hold is None or waiter.slots or tables.has_expired(hold) or lock.admits(waiter, version):
            return False
    return True
