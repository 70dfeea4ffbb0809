"""Predicts how well each member would be served under another leader. This module does no I/O.

Both links of a comparison are taken from the same member's figures, so an outage of that member affects them alike.
"""

from collections.abc import Callable, Iterable, Mapping
from math import inf
from operator import attrgetter

from ..core.types import Configuration, NodeId
from .figures import Figures, Level, link_losses
from .verdict import HEADROOM, majority_delay_ms

#: A member is not worse off if its latency rises by at most this factor, plus the resolution of the measurements.
SLOWER_MAX, RESOLUTION_MS = 1.15, 1

#: The duration of a write at each member.
Latencies = Mapping[NodeId, float]

_median, _worst = attrgetter("median"), attrgetter("worst")


class Forecast:
    """Compares other leaders with the sick node `sick`. `figures` has the nodes that `sick` reaches."""

    def __init__(self, sick: NodeId, group: Configuration, figures: Mapping[NodeId, Figures]) -> None:
        self._sick, self._voters = sick, group.voters
        self._figures = {name: figures[name] for name in (sick, *group.members) if name in figures}

    def best(self, candidates: Iterable[NodeId]) -> NodeId:
        """Returns the candidate that reaches the most members, and among those the fastest."""

        def rank(leader: NodeId) -> tuple[int, float]:
            return len(self._unsteady(leader)), sum(self._latencies_ms(leader, _median).values())

        return min(candidates, key=rank)

    def is_harmless(self, successor: NodeId) -> bool:
        """Returns True if the group is calm, and no member would be worse off under `successor`."""
        others = self._figures.keys() - {self._sick}
        is_saturated = any(each.is_saturated for each in self._figures.values())
        is_calm = not is_saturated and not any(self._unsteady(name) & others for name in others)
        # If the sick node has no steady link at all, it alone is unstable.
        reachable = others - self._unsteady(self._sick) or others
        after_ms, before_ms = (self._latencies_ms(each, _median) for each in (successor, self._sick))
        return is_calm and successor in reachable and not _is_slower(after_ms, before_ms)

    def worst_latencies_ms(self) -> Latencies:
        """Returns the latencies under the sick node in its worst second."""
        return self._latencies_ms(self._sick, _worst)

    def does_harm(self, leader: NodeId, before_ms: Latencies, missed_seconds_max: int = 0) -> bool:
        """Returns True if the figures show that a member is worse off under `leader` than under the sick node. An
        outage of up to `missed_seconds_max` is no harm.

        The load makes any leader look slower than a follower. So `leader` must be slower than `before_ms`, the
        latencies under the sick node before the transfer. If `leader` is paused and the sick node could get more
        processor time, that is enough. Otherwise the delays of busy event loops are ignored, and the sick node must
        still be faster if all its links were as slow as its link to `leader`.
        """
        if leader not in self._figures or self._cut_off(self._sick):
            return False
        if self._cut_off(leader, missed_seconds_max):
            return True
        own, other = self._figures[self._sick], self._figures[leader]
        is_paused = other.pauses is not None and other.pauses.usual > 0
        if is_paused and (own.cpu_available_ms or inf) >= HEADROOM * (other.cpu_available_ms or other.cpu_ms):
            return _is_slower(self._latencies_ms(leader, _median), before_ms)
        after_ms = self._latencies_ms(leader, lambda each: min(each.median, each.usual))
        loaded_ms = self._latencies_ms(self._sick, _median, own.round_trips[leader].median)
        return _is_slower(after_ms, before_ms) and _is_slower(after_ms, loaded_ms)

    def _cut_off(self, leader: NodeId, missed_seconds_max: int = 0) -> set[NodeId]:
        """Returns the members whose link to `leader` is down, or was down in the last seconds."""
        links = {name: each.round_trips.get(leader) for name, each in self._figures.items() if name != leader}
        return {name for name, link in links.items() if link is None or link.missed_seconds > missed_seconds_max}

    def _unsteady(self, leader: NodeId) -> set[NodeId]:
        """Also returns the members that have lost `leader` in the last minutes, because a link may be flapping."""
        return self._cut_off(leader) | {name for name in self._figures if link_losses(self._figures, name, leader)}

    def _latencies_ms(self, leader: NodeId, delay: Callable[[Level], int], link_ms_min: int = 0) -> Latencies:
        """Returns the latencies under `leader`. Omits the sick node, because its clients leave it."""
        links = {name: each.round_trips.get(leader) for name, each in self._figures.items()}
        links_ms = {name: max(delay(each), link_ms_min) if each else inf for name, each in links.items()}
        links_ms[leader] = 0
        stored_ms = (
            links_ms[name] + delay(self._figures[name].disk or Level()) if name in links_ms else inf
            for name in self._voters
        )
        commit_ms = majority_delay_ms(stored_ms, self._voters)
        return {name: ms + commit_ms for name, ms in links_ms.items() if name != self._sick}


def _is_slower(after_ms: Latencies, before_ms: Latencies) -> bool:
    return any(ms > SLOWER_MAX * before_ms.get(name, inf) + RESOLUTION_MS for name, ms in after_ms.items())
