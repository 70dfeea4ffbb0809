"""Detects deadlocks by searching the wait-for graph for cycles.

The nodes of the graph are owners. A waiter has an edge to each holder and each earlier waiter that it conflicts
with. Grants, releases and cancellations only remove edges, so only a new waiter can close a cycle. One check at
that moment therefore keeps the graph acyclic. A request that would close a cycle either overtakes other waiters
(`reordering`) or is rejected. An owner represents one thread of work, and all its requests for a key use one
waiter. So no request can skip the check by relying on another request that may be cancelled first.

On a lock with slots (a semaphore), any holder can free a slot. A cycle through such a lock is not always a
deadlock, so the search also checks whether the owner would really wait forever.

The search visits at most `STEPS_MAX` holders and waiters. If it needs more, the request is rejected, because it
might close an undetected cycle.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from mufakat_server.common.large_dict import TextDict
from mufakat_server.services.lock.replicated.records import Hold, Lock, Waiter
from mufakat_server.services.lock.replicated.tables import LockTables

#: Maximum number of holders and waiters that one search visits. This is twice the default maximum for one lock
#: (10,000 shared holders and 10,000 waiters).
STEPS_MAX = 40_000
#: Maximum number of holds and waiters that `may_be_waited_for` visits.
LOOKED_BACK_MAX = 1_000
#: Maximum number of steps of a cycle that a result lists.
CYCLE_SHOWN_MAX = 16

#: Records how far a search has scanned each wait list. Maps `(key, _conflicts_with_all(waiter))` to the
#: `arrived_index` of the waiter for which the list was scanned.
Looked = dict[tuple[str, bool], int]


#: Topic of the `Deadlock` events.
DEADLOCK_TOPIC = "lock.deadlock"


class Deadlock(NamedTuple):
    """A request that was rejected because waiting would have closed a cycle."""

    time_ms: int
    owner: str
    key: str
    #: The first steps of the cycle, in the format of `describe_cycle`.
    cycle: list[dict[str, str]]
    cycle_length: int

    @property
    def answer(self) -> dict[str, Any]:
        return {"ok": False, "reason": "deadlock", "cycle": self.cycle, "cycle_length": self.cycle_length}


class GraphTooLarge(Exception):
    """The search reached its step limit before it could find or rule out a cycle."""


class Search:
    """One search for a cycle, made before an owner joins a wait list."""

    def __init__(self, locks: TextDict[Lock], waits: Mapping[str, Mapping[str, Waiter]], now_ms: int) -> None:
        self._locks = locks
        self._waits = waits
        #: The search ignores holds and requests that have expired by this time, even if they are not swept yet.
        self._now_ms = now_ms
        self._looked: Looked = {}
        #: True if the search has met a waiter for slots, which any one of several holders can unblock.
        self._has_choice = False
        #: The number of holders and waiters visited so far.
        self.steps = 0
        self.steps_max = STEPS_MAX

    def find_cycle(self, request: Waiter) -> list[Waiter] | None:
        """Returns the cycle that `request` would close by joining its wait list, or None if the request may wait.

        The cycle begins with `request`. Each waiter waits for the owner of the next, and the last waits for the
        requester. The cost is linear in the number of reachable holders and waiters, not in the number of edges. If
        the cycle includes a lock with slots, that cost repeats for each round of `_waits_forever`.

        Raises: GraphTooLarge.
        """
        cycle = self._way_back(request)
        return None if self._has_choice and cycle and not self._is_for_ever(request) else cycle

    def _way_back(self, request: Waiter) -> list[Waiter] | None:
        #: Maps each visited owner to the waiter through which the search reached it.
        reached: dict[str, Waiter] = {}
        pending = [place for place in request.places() if place.key in self._locks]
        waits, now_ms = self._waits, self._now_ms
        while pending:
            waiter = pending.pop()
            key, alone = waiter.key, _is_alone(waiter)
            for blocker in self._blockers(self._locks[key], waiter):
                owner = blocker.owner
                if owner == request.owner:
                    return path_to(reached, waiter, request)
                if owner in reached or owner == waiter.owner:
                    continue
                reached[owner] = waiter
                for place in waits.get(owner, {}).values():
                    if alone and place.key == key and place.arrived_index < waiter.arrived_index:
                        # The current scan already covers this waiter's blockers. This is common in long lists.
                        continue
                    left = place if place.deadline_ms > now_ms else place.at(now_ms)
                    if left is not None:
                        pending.append(left)
        return None

    def _blockers(self, lock: Lock, waiter: Waiter) -> Iterator[Hold | Waiter]:
        """Yields the holders and waiters that block `waiter`, unless an earlier scan of this list has yielded them.
        Hot path: `spend` is inlined, because a search can have thousands of steps."""
        alone, arrived_index = _is_alone(waiter), waiter.arrived_index
        looked, now_ms, steps_max = self._looked, self._now_ms, self.steps_max
        seen = max(looked.get((waiter.key, True), 0), looked.get((waiter.key, alone), 0))
        if arrived_index <= seen:
            return
        looked[(waiter.key, alone)] = arrived_index
        self._has_choice = self._has_choice or waiter.slots > 0
        for hold in lock.holds():
            self.steps += 1
            if self.steps > steps_max:
                raise GraphTooLarge
            if (alone or hold.exclusive or hold.slots) and (hold.expires_ms is None or hold.expires_ms > now_ms):
                yield hold
        for ahead in (lock.queue or {}).values():
            if ahead.arrived_index >= arrived_index:
                return
            self.steps += 1
            if self.steps > steps_max:
                raise GraphTooLarge
            place = ahead if ahead.deadline_ms > now_ms else ahead.at(now_ms)
            if place is None or place.arrived_index < seen:
                continue
            # A waiter for several locks blocks all waiters behind it, regardless of their mode.
            if alone or place.exclusive or place.slots or place.also:
                yield place

    def _is_for_ever(self, request: Waiter) -> bool:
        """Returns True if the requester would never get its lock, even if each owner released as soon as it could.
        Each round removes the owners that no remaining owner blocks, until nothing changes."""
        lines = self._lines(request)
        left = {place.owner for line in lines.values() for place in line}
        while True:
            held_up = {owner for key, line in lines.items() for owner in self._held_up(key, line, left)}
            if held_up == left:
                return request.owner in left
            left = held_up

    def _lines(self, request: Waiter) -> dict[str, list[Waiter]]:
        """Returns the wait lists that the request depends on, by key. The request is appended to its own lists."""
        lines: dict[str, list[Waiter]] = {}
        pending = [*request.keys]
        while pending:
            key = pending.pop()
            if key in lines:
                continue
            lock = self._locks.get(key) or Lock()
            places = (place.at(self._now_ms) for place in (lock.queue or {}).values())
            lines[key] = [place for place in places if place is not None]
            engaged: list[Hold | Waiter] = [*lock.holds(), *lines[key]]
            for each in engaged:
                self.spend(1)
                pending.extend(place.key for place in self._waits.get(each.owner, {}).values())
        for place in request.places():
            lines[place.key].append(place)
        return lines

    def _held_up(self, key: str, line: list[Waiter], left: set[str]) -> Iterator[str]:
        """Yields the owners in a wait list that stay blocked as long as the owners in `left` release nothing."""
        kept, lock = Lock(), self._locks.get(key)
        for hold in [] if lock is None else lock.holds():
            self.spend(1)
            if hold.owner in left and not hold.has_ended(self._now_ms):
                kept.add(hold)
        is_behind = is_behind_one_alone = False
        for place in line:
            self.spend(1)
            alone = _is_alone(place)
            if is_behind_one_alone or (alone and is_behind) or not kept.admits(place):
                yield place.owner
            if place.owner in left:
                is_behind, is_behind_one_alone = True, is_behind_one_alone or alone or bool(place.also)

    def spend(self, steps: int) -> None:
        """Counts steps against the limit. Raises `GraphTooLarge` if the limit is exceeded."""
        self.steps += steps
        if self.steps > self.steps_max:
            raise GraphTooLarge


def _is_alone(waiter: Waiter) -> bool:
    """Returns True if the waiter is exclusive or wants slots. The search assumes that it conflicts with everyone."""
    return waiter.exclusive or waiter.slots > 0


def may_be_waited_for(tables: LockTables, request: Waiter) -> bool:
    """Returns True if an owner that blocks `request` may itself wait for the requester, directly or indirectly.

    This cheap check follows the edges backward from the requester. That path is usually short, even if the
    requester joins a long wait list. Also returns True if the check needs more than `LOOKED_BACK_MAX` steps.
    """
    keys, reached, pending, steps = set(request.keys), {request.owner}, [request.owner], 0
    while pending:
        owner = pending.pop()
        held, places = tables.held_by(owner), tables.waits.get(owner, {})
        if len(held) + len(places) > LOOKED_BACK_MAX - steps:
            return True
        held_keys = [tables.holds[token].key for token in held]
        if not keys.isdisjoint(held_keys) or not keys.isdisjoint(place.key for place in places.values()):
            return True
        steps += len(held) + len(places)
        lines: list[tuple[Iterable[Waiter], str]] = [
            ((tables.locks[key].queue or {}).values(), "") for key in held_keys
        ]
        lines += [(reversed((tables.locks[place.key].queue or {}).values()), place.id) for place in places.values()]
        for line, end in lines:
            for waiter in line:
                if waiter.id == end:
                    break
                steps += 1
                if steps > LOOKED_BACK_MAX:
                    return True
                if waiter.owner not in reached:
                    reached.add(waiter.owner)
                    pending.append(waiter.owner)
    return False


def shown(cycle: list[Waiter], steps_max: int = CYCLE_SHOWN_MAX) -> list[dict[str, str]]:
    """Returns `{"owner", "waits_for_key", "held_by"}` for each of the first steps of a cycle. `held_by` is the next
    owner in the cycle, which holds the key or is ahead in its wait list."""
    following = [*cycle[1 : steps_max + 1], cycle[0]]
    return [
        {"owner": waiter.owner, "waits_for_key": waiter.key, "held_by": after.owner}
        for waiter, after in zip(cycle[:steps_max], following, strict=False)
    ]


def path_to(reached: Mapping[str, Waiter], last: Waiter, request: Waiter) -> list[Waiter]:
    """Returns the waiters from the requester to `last`. `reached` maps each owner to the waiter that led to it."""
    path = [last]
    while path[-1].owner != request.owner:
        path.append(reached[path[-1].owner])
    path.reverse()
    return path
