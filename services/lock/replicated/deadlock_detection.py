"""Detects deadlocks by searching the wait-for graph for cycles.

An owner is a client that holds or requests locks, and it represents one thread of work. A waiter is an owner's
entry in the wait list of a key. All requests of one owner for one key share one waiter. A hold is a granted lock.

The graph has an edge from owner A to owner B if a waiter of A conflicts with B, and B holds the key or waits ahead
of A. Grants, releases and cancellations only remove edges, so only a new waiter can close a cycle. One check for
each new waiter therefore keeps the graph acyclic. A request that would close a cycle is rejected, unless moving it
ahead of other waiters avoids the cycle (module `reordering`).

A cycle through a lock with slots (a semaphore) is not always a deadlock, because a holder outside the cycle can free
a slot. For such a cycle, the search also checks whether the requester would really wait forever. In that check, only
the holders that cannot release limit the number of slots.

The search visits at most `STEPS_MAX` holders and waiters. If it needs more, the request is rejected, because it
might close an undetected cycle.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from mufakat_server.common.structures.large_dict import TextDict
from mufakat_server.raft.events import Topic

from .records import Hold, Lock, Waiter
from .results import AcquireResult, CycleRow
from .tables import LockTables

#: Maximum number of visits in one search. Enough for two locks, each with 10,000 holders and 10,000 waiters.
STEPS_MAX = 40_000
#: Maximum number of holds and waiters visited by the cheap check that follows edges backward from a requester.
LOOKED_BACK_MAX = 1_000
#: Maximum number of edges of a cycle that a result lists.
CYCLE_SHOWN_MAX = 16

#: Maps `(key, exclusive)` to the position (`arrived_index`) up to which a search has scanned that key's wait list.
#: `exclusive` is True if the scan looked for the blockers of a waiter that is exclusive or wants slots.
Looked = dict[tuple[str, bool], int]


DEADLOCK_TOPIC = Topic["Deadlock"]("lock.deadlock")


class Deadlock(NamedTuple):
    """A request that was rejected because waiting would have closed a cycle."""

    time_ms: int
    owner: str
    key: str
    #: The first edges of the cycle.
    cycle: list[CycleRow]
    cycle_length: int

    @property
    def result(self) -> AcquireResult:
        return {"ok": False, "reason": "deadlock", "cycle": self.cycle, "cycle_length": self.cycle_length}


class GraphTooLarge(Exception):
    """The search reached its step limit before it could find or rule out a cycle."""


class Search:
    """One search for a cycle, made before an owner joins a wait list."""

    def __init__(
        self, locks: TextDict[Lock], waits: Mapping[str, Mapping[str, Waiter]], now_ms: int, version: int
    ) -> None:
        self._locks = locks
        self._waits = waits
        #: The search ignores holds and requests that have expired by this time but are not removed yet.
        self._now_ms = now_ms
        #: The log version, which decides whether holders admit a request.
        self.version = version
        self._looked: Looked = {}
        #: True if the search has met a waiter for slots. A cycle is then not proof of a deadlock.
        self._has_choice = False
        #: The number of visited holders and waiters.
        self.steps = 0
        self.steps_max = STEPS_MAX

    def find_cycle(self, request: Waiter) -> list[Waiter] | None:
        """Returns the cycle that `request` would close by joining its wait list, or None if the request may wait.

        The cycle begins with `request`. Each waiter waits for the owner of the next, and the last waits for the
        requester. The cost is linear in the number of reachable holders and waiters, not in the number of edges. If
        the cycle includes a semaphore, confirming the deadlock takes several more passes of that cost.

        Raises: GraphTooLarge.
        """
        cycle = self._search_cycle(request)
        return None if self._has_choice and cycle and not self._waits_forever(request) else cycle

    def _search_cycle(self, request: Waiter) -> list[Waiter] | None:
        #: Maps each visited owner to the waiter through which the search reached it.
        reached: dict[str, Waiter] = {}
        pending = [other for other in request.per_key() if other.key in self._locks]
        waits, now_ms = self._waits, self._now_ms
        while pending:
            waiter = pending.pop()
            key, blocks_all = waiter.key, _conflicts_with_all(waiter)
            for blocker in self._blockers(self._locks[key], waiter):
                owner = blocker.owner
                if owner == request.owner:
                    return path_to(reached, waiter, request)
                if owner in reached or owner == waiter.owner:
                    continue
                reached[owner] = waiter
                for other in waits.get(owner, {}).values():
                    if blocks_all and other.key == key and other.arrived_index < waiter.arrived_index:
                        # Skip `other`: it is ahead of `waiter` in the same list, so its blockers block `waiter` too.
                        continue
                    live = other if other.deadline_ms > now_ms else other.at(now_ms)
                    if live is not None:
                        pending.append(live)
        return None

    def _blockers(self, lock: Lock, waiter: Waiter) -> Iterator[Hold | Waiter]:
        """Yields the holders and waiters that block `waiter`. Skips the part of the wait list that was scanned
        before. The step limit is checked inline, because a method call for each of thousands of steps is slow."""
        blocks_all, arrived_index = _conflicts_with_all(waiter), waiter.arrived_index
        looked, now_ms, steps_max = self._looked, self._now_ms, self.steps_max
        seen = max(looked.get((waiter.key, True), 0), looked.get((waiter.key, blocks_all), 0))
        if arrived_index <= seen:
            return
        looked[(waiter.key, blocks_all)] = arrived_index
        self._has_choice = self._has_choice or waiter.slots > 0
        for hold in lock.holds():
            self.steps += 1
            if self.steps > steps_max:
                raise GraphTooLarge
            if (blocks_all or hold.exclusive or hold.slots) and (hold.expires_ms is None or hold.expires_ms > now_ms):
                yield hold
        for ahead in (lock.queue or {}).values():
            if ahead.arrived_index >= arrived_index:
                return
            self.steps += 1
            if self.steps > steps_max:
                raise GraphTooLarge
            live = ahead if ahead.deadline_ms > now_ms else ahead.at(now_ms)
            if live is None or live.arrived_index < seen:
                continue
            # A waiter for several locks blocks all waiters behind it, regardless of their mode.
            if blocks_all or live.exclusive or live.slots or live.also:
                yield live

    def _waits_forever(self, request: Waiter) -> bool:
        """Returns True if the requester would never get its lock, even if each owner released as soon as it could.

        `remaining` starts with all waiting owners. An owner that no remaining owner blocks can get its locks and
        release them, so it is removed. The owners that can never be removed are deadlocked.
        """
        wait_lists = self._wait_lists(request)
        remaining = {waiter.owner for wait_list in wait_lists.values() for waiter in wait_list}
        while True:
            blocked = {owner for key in wait_lists for owner in self._blocked_owners(key, wait_lists[key], remaining)}
            if blocked == remaining:
                return request.owner in remaining
            remaining = blocked

    def _wait_lists(self, request: Waiter) -> dict[str, list[Waiter]]:
        """Returns the wait lists that the request depends on, by key. They include the request, as if it waited."""
        wait_lists: dict[str, list[Waiter]] = {}
        pending = [*request.keys]
        while pending:
            key = pending.pop()
            if key in wait_lists:
                continue
            lock = self._locks.get(key) or Lock()
            waiters = (waiter.at(self._now_ms) for waiter in (lock.queue or {}).values())
            wait_lists[key] = [waiter for waiter in waiters if waiter is not None]
            engaged: list[Hold | Waiter] = [*lock.holds(), *wait_lists[key]]
            for each in engaged:
                self.spend(1)
                pending.extend(waiter.key for waiter in self._waits.get(each.owner, {}).values())
        for waiter in request.per_key():
            wait_lists[waiter.key].append(waiter)
        return wait_lists

    def _blocked_owners(self, key: str, wait_list: list[Waiter], remaining: set[str]) -> Iterator[str]:
        """Yields the owners in a wait list that stay blocked as long as the owners in `remaining` release nothing."""
        blocking, lock = Lock(), self._locks.get(key)
        for hold in [] if lock is None else lock.holds():
            self.spend(1)
            if hold.owner in remaining and not hold.has_ended(self._now_ms):
                blocking.add(hold)
        has_blocked_ahead = all_blocked = False
        for waiter in wait_list:
            self.spend(1)
            conflicts = _conflicts_with_all(waiter)
            if all_blocked or (conflicts and has_blocked_ahead) or not blocking.admits(waiter, self.version):
                yield waiter.owner
            if waiter.owner in remaining:
                has_blocked_ahead, all_blocked = True, all_blocked or conflicts or bool(waiter.also)

    def spend(self, steps: int) -> None:
        self.steps += steps
        if self.steps > self.steps_max:
            raise GraphTooLarge


def _conflicts_with_all(waiter: Waiter) -> bool:
    """Returns True if the waiter is exclusive or wants slots. The search assumes that any other owner blocks it."""
    return waiter.exclusive or waiter.slots > 0


def may_be_waited_for(tables: LockTables, request: Waiter) -> bool:
    """Returns True if an owner that blocks `request` may itself wait for the requester, directly or indirectly.

    This check follows the edges backward from the requester. It is cheap, because usually few owners wait for the
    requester, even if the request joins a long wait list. After `LOOKED_BACK_MAX` steps, it stops and returns True.
    """
    keys, reached, pending, steps = set(request.keys), {request.owner}, [request.owner], 0
    while pending:
        owner = pending.pop()
        held, waiters = tables.held_by(owner), tables.waits.get(owner, {})
        if len(held) + len(waiters) > LOOKED_BACK_MAX - steps:
            return True
        held_keys = [tables.holds[token].key for token in held]
        if not keys.isdisjoint(held_keys) or not keys.isdisjoint(own.key for own in waiters.values()):
            return True
        steps += len(held) + len(waiters)
        wait_lists: list[tuple[Iterable[Waiter], str]] = [
            ((tables.locks[key].queue or {}).values(), "") for key in held_keys
        ]
        wait_lists += [(reversed((tables.locks[own.key].queue or {}).values()), own.id) for own in waiters.values()]
        for wait_list, end in wait_lists:
            for waiter in wait_list:
                if waiter.id == end:
                    break
                steps += 1
                if steps > LOOKED_BACK_MAX:
                    return True
                if waiter.owner not in reached:
                    reached.add(waiter.owner)
                    pending.append(waiter.owner)
    return False


def describe_cycle(cycle: list[Waiter], steps_max: int = CYCLE_SHOWN_MAX) -> list[CycleRow]:
    """Returns the first edges of a cycle."""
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
