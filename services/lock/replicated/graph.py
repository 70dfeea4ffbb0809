"""The wait-for graph: owners are the nodes, and a place in line is an edge to everyone it waits behind.

An owner waits for the holders and for the earlier places that it conflicts with. Granting, releasing and giving up
only take edges away, so a cycle can only be closed by an owner that joins a line: a check at that moment keeps the
graph free of cycles. A request that would close one passes others in line (`passing`), or is refused. An owner stands
for one thread of work, and has one place in a line however often it asks, so no request is let in unchecked on behalf
of another that may go first.

Of a lock with slots, any holder may make room. There a cycle is not enough: somebody on it may go on once another one
has released. So it is looked at as well whether the owner would wait for ever.

The search is bounded. Where it would have to look at more than `STEPS_MAX` holders and places, the owner is refused:
letting it in could close a cycle that nobody has seen.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from mufakat_server.common.large_dict import TextDict
from mufakat_server.services.lock.replicated.records import Hold, Lock, Waiter
from mufakat_server.services.lock.replicated.tables import LockTables

#: Holders and places that one search looks at: a full line behind as many readers as a key may have, and as much
#: again.
STEPS_MAX = 40_000
#: Holds and places that `may_be_waited_for` looks at.
LOOKED_BACK_MAX = 1_000
#: Steps of a cycle that are shown.
CYCLE_SHOWN_MAX = 16

#: How far each line was looked at: (key, whether for a place that nobody may stand beside) -> `arrived_index` of the
#: place that looked.
Looked = dict[tuple[str, bool], int]


#: What listeners hear of owners that may not wait: a `Deadlock` each.
DEADLOCK_TOPIC = "lock.deadlock"


class Deadlock(NamedTuple):
    """An owner that was refused, because its waiting would have closed a cycle."""

    time_ms: int
    owner: str
    key: str
    #: Its first steps, as `shown` words them.
    cycle: list[dict[str, str]]
    cycle_length: int

    @property
    def answer(self) -> dict[str, Any]:
        return {"ok": False, "reason": "deadlock", "cycle": self.cycle, "cycle_length": self.cycle_length}


class GraphTooLarge(Exception):
    """Whether there is a cycle cannot be said within `STEPS_MAX`."""


class Search:
    """One owner's question whether it may join a line: `cycle` holds the answer, `steps` what it cost."""

    def __init__(self, locks: TextDict[Lock], waits: Mapping[str, Mapping[str, Waiter]], now_ms: int) -> None:
        self._locks = locks
        self._waits = waits
        #: Holds and places that have ended by then do not count, whether they were swept or not.
        self._now_ms = now_ms
        self._looked: Looked = {}
        #: Whether somebody was met that waits for one of several to make room.
        self._has_choice = False
        #: Holders and places looked at.
        self.steps = 0
        self.steps_max = STEPS_MAX

    def find_cycle(self, request: Waiter) -> list[Waiter] | None:
        """The places along the cycle that `request` would close by joining its line, its own first; each waits for
        the owner of the next, and the last for the owner of the first. None where it may join.

        Takes time in proportion to the holders and places that can be reached, not to the edges between them; where a
        cycle leads over a lock with slots, once for each owner that can go on behind another.

        Raises: GraphTooLarge.
        """
        cycle = self._way_back(request)
        return None if self._has_choice and cycle and not self._is_for_ever(request) else cycle

    def _way_back(self, request: Waiter) -> list[Waiter] | None:
        #: The place by which an owner was reached.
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
                        # This look has given all who are in its way. Most who stand in a long line wait for no more.
                        continue
                    left = place if place.deadline_ms > now_ms else place.at(now_ms)
                    if left is not None:
                        pending.append(left)
        return None

    def _blockers(self, lock: Lock, waiter: Waiter) -> Iterator[Hold | Waiter]:
        """Who stands in the way of `waiter`, except those that an earlier look at this line has given already. Each
        step is written out, as a search may have thousands."""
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
            # Who waits for several locks keeps all behind it waiting, whatever they ask for.
            if alone or place.exclusive or place.slots or place.also:
                yield place

    def _is_for_ever(self, request: Waiter) -> bool:
        """Whether the owner's turn would not come, though everybody releases as soon as it can. Who waits for nobody
        that is left can, again and again."""
        lines = self._lines(request)
        left = {place.owner for line in lines.values() for place in line}
        while True:
            held_up = {owner for key, line in lines.items() for owner in self._held_up(key, line, left)}
            if held_up == left:
                return request.owner in left
            left = held_up

    def _lines(self, request: Waiter) -> dict[str, list[Waiter]]:
        """The lines on which the request depends, by their keys, itself in its own."""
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
        """The owners in a line whose turn does not come as long as those that are `left` release nothing."""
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
        """Count work against the limit. Raises: GraphTooLarge."""
        self.steps += steps
        if self.steps > self.steps_max:
            raise GraphTooLarge


def _is_alone(waiter: Waiter) -> bool:
    """Whether nobody may stand beside it without being asked for the same slots."""
    return waiter.exclusive or waiter.slots > 0


def may_be_waited_for(tables: LockTables, request: Waiter) -> bool:
    """Whether an owner who is in the way of `request` may wait for its owner, by itself or through others. This goes
    the way back, which is short for most owners, however long the line is that they join. True where there is more to
    look at than `LOOKED_BACK_MAX`."""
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
    """One `{"owner", "waits_for_key", "held_by"}` for each of the first owners along a cycle; `held_by` is the next
    owner, who holds that key or stands ahead in its line."""
    following = [*cycle[1 : steps_max + 1], cycle[0]]
    return [
        {"owner": waiter.owner, "waits_for_key": waiter.key, "held_by": after.owner}
        for waiter, after in zip(cycle[:steps_max], following, strict=False)
    ]


def path_to(reached: Mapping[str, Waiter], last: Waiter, request: Waiter) -> list[Waiter]:
    """The places from the requester's to `last`. `reached` has the place through which each owner was reached."""
    path = [last]
    while path[-1].owner != request.owner:
        path.append(reached[path[-1].owner])
    path.reverse()
    return path
