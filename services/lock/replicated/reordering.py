"""Resolves a cycle in the wait-for graph that exists only because of the order of the wait lists.

Example: ann holds `a`, ben waits for `a` and `b` together, and ann requests `b`. The lock `b` is free, so ann may
overtake ben. PostgreSQL treats its "soft edges" in the same way.

A request that closes a cycle divides the waiting owners into three sets:

1. Owners that do not wait for the requester, directly or indirectly. They keep their positions.
2. Holders that must release a lock before the requester can continue, in the order in which they can continue
   themselves, and then the requester. They overtake the third set.
3. All other owners that wait for the requester. They keep their relative order.

In this order, every owner can continue once the owners before it have released their locks, so no cycle is left.
Only owners that had to wait for the requester anyway are overtaken. If the second set has no such order, the
holders themselves form a cycle, which is a deadlock.

This module does not change the tables. Its work counts against the step limit of the search that found the cycle.
"""

from collections.abc import Iterator
from operator import attrgetter
from sys import maxsize

from mufakat_server.services.lock.replicated.graph import Search, path_to
from mufakat_server.services.lock.replicated.records import Hold, Lock, Waiter
from mufakat_server.services.lock.replicated.tables import LockTables

#: Costs in search steps, derived from measured instruction counts. These numbers decide which requests exceed the
#: step limit, so they affect the results of log entries and must not change.
STEPS_PER_HOLDER = 6
STEPS_PER_PLACE = 4


class Passing:
    """Finds an order of the wait lists in which a request closes no cycle.

    The constructor and `new_order` raise `GraphTooLarge` if the search has no steps left.
    """

    def __init__(self, tables: LockTables, request: Waiter, search: Search) -> None:
        self._tables = tables
        self._request = request
        self._spend = search.spend
        #: The waiters of the requester, and of the holders that block it directly or through other holders, by
        #: owner.
        self._places: dict[str, list[Waiter]] = {}
        #: The holds of these owners, by key and by owner. Holders that wait for nothing cannot cause a deadlock.
        self._kept: dict[str, Lock] = {}
        self._holds: dict[str, list[Hold]] = {}
        #: The waiting owners that a holder blocks, by key.
        self._blocked: dict[str, list[str]] = {}
        #: A cycle through holders only, in the format of `Search.find_cycle`. None if there is no such cycle.
        self.cycle: list[Waiter] | None = None
        self._follow_holders()

    def new_order(self) -> list[Waiter] | None:
        """Returns the waiters of the second and third set in their new order, including the request. Returns None
        if the request is a deadlock in every order."""
        ranks = self._ranks()
        if ranks is None:
            return None
        waiters, waits = self._tables.waiters, self._tables.waits
        ids = {place.id: None for owner in self._dependants() for place in waits.get(owner, {}).values()}
        places = [*sorted((waiters[id] for id in ids), key=attrgetter("arrived_index")), self._request]
        return sorted(places, key=lambda place: ranks.get(place.owner, maxsize))

    def passes(self, place: Waiter) -> bool:
        """Returns True if a waiter from `new_order` may have moved forward."""
        return place.owner in self._places

    def _follow_holders(self) -> None:
        tables, requester = self._tables, self._request.owner
        reached: dict[str, Waiter] = {}
        pending = [*self._add_owner(requester)]
        while pending:
            place = pending.pop()
            lock = tables.locks.get(place.key)
            if lock is None or lock.admits(place):
                continue
            self._blocked.setdefault(place.key, []).append(place.owner)
            if place.key in self._kept:
                continue
            kept = self._kept[place.key] = Lock()
            self._spend(lock.holder_count)
            for hold in lock.holds():
                owner = hold.owner
                if (owner != requester and owner not in tables.waits) or tables.has_expired(hold):
                    continue
                self._spend(STEPS_PER_PLACE)
                kept.add(hold)
                self._holds.setdefault(owner, []).append(hold)
                if owner == requester:
                    self.cycle = self.cycle or path_to(reached, place, self._request)
                elif owner not in reached:
                    reached[owner] = place
                    pending += self._add_owner(owner)

    def _add_owner(self, owner: str) -> list[Waiter]:
        """Records and returns the owner's waiters that have not timed out."""
        places = self._tables.waits.get(owner, {})
        self._spend(STEPS_PER_HOLDER + STEPS_PER_PLACE * len(places))
        live = [left for place in places.values() if (left := place.at(self._tables.time_ms)) is not None]
        self._places[owner] = live + self._request.places() if owner == self._request.owner else live
        return self._places[owner]

    def _ranks(self) -> dict[str, int] | None:
        """Returns the round in which each owner of the second set can continue, or None if the requester never can.
        This assumes that only holders block, and that an owner releases all its locks once it can continue."""
        ranks: dict[str, int] = {}
        candidates, rank = list(self._places), 0
        while candidates:
            free = [owner for owner in candidates if owner not in ranks and self._is_free(owner)]
            if self._request.owner in free:
                return {**ranks, self._request.owner: rank}
            released: dict[str, None] = {}
            for owner in free:
                ranks[owner] = rank
                for hold in self._holds[owner]:
                    self._kept[hold.key].remove(hold)
                    released[hold.key] = None
            self._spend(STEPS_PER_PLACE + sum(len(self._blocked[key]) for key in released))
            candidates = list({owner: None for key in released for owner in self._blocked[key]})
            rank += 1
        return None

    def _is_free(self, owner: str) -> bool:
        places, kept = self._places[owner], self._kept
        self._spend(STEPS_PER_PLACE + len(places))
        return all(place.key not in kept or kept[place.key].admits(place) for place in places)

    def _dependants(self) -> list[str]:
        """Returns the requester and all owners that wait for it, directly or indirectly. Reads each wait list once,
        from its end."""
        tables, owners = self._tables, [self._request.owner]
        found, held_keys = set(owners), set[str]()
        #: By key: the waiters that are not read yet, and the `arrived_index` of the last waiter that was read.
        unread: dict[str, Iterator[Waiter]] = {}
        read_to: dict[str, int] = {}
        for owner in owners:
            held, places = tables.held_by(owner), tables.waits.get(owner, {})
            self._spend(STEPS_PER_PLACE * (len(held) + len(places)))
            firsts = [*places.values()]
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
                for place in unread[key]:
                    self._spend(1)
                    if place.owner not in found:
                        found.add(place.owner)
                        owners.append(place.owner)
                    if place.id == first.id:
                        break
        return owners

    def _first_blocked(self, hold: Hold) -> list[Waiter]:
        """Returns a list with the first waiter that conflicts with the hold, or an empty list."""
        for place in (self._tables.locks[hold.key].queue or {}).values():
            self._spend(1)
            if hold.exclusive or hold.slots or place.exclusive or place.slots:
                return [place]
        return []


def is_of_holders(tables: LockTables, cycle: list[Waiter]) -> bool:
    """Returns True if each owner in the cycle needs a lock that the next owner holds. Reordering cannot fix that."""
    for place, following in zip(cycle, [*cycle[1:], cycle[0]], strict=True):
        lock = tables.locks[place.key]
        hold = lock.hold_of(following.owner)
        if hold is None or place.slots or tables.has_expired(hold) or lock.admits(place):
            return False
    return True
