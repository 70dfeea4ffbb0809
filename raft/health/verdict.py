"""Compares each node with its peers, and decides which nodes are sick. This module does no I/O.

`symptoms` looks at one moment. `Verdict` adds the hysteresis. A wrong verdict costs speed, but never safety.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import combinations
from math import inf
from operator import attrgetter

from ..core.quorum import is_quorum, quorum_size
from ..core.types import NodeId
from .figures import RECURRING_LOSSES, Figures, Level, link_losses
from .sickness import CAUSES, Cause, Sickness

#: A node is slow if its delay exceeds this multiple of its peers' delay by a margin.
RATIO = 3
#: The margin for pauses, in milliseconds per second. Rarer pauses leave most requests as fast as before.
PAUSES_MARGIN_MS = 400
#: A peer would be paused too, unless it can get this multiple of the paused node's processor time.
HEADROOM = 1.5
#: A disk is stuck if a write has waited for this long.
STUCK_MS = 3_000
#: A verdict outlasts its symptom by this time. A stuck node rejects its clients, so that verdict ends sooner.
HOLD_MS, STUCK_HOLD_MS = 10_000, 1_000
#: Both times double with each relapse within `RELAPSE_MS`, up to these bounds.
HOLD_FACTOR_MAX, STUCK_HOLD_MS_MAX = 32, 8_000
RELAPSE_MS = 600_000
#: These causes are facts about one node. The others are comparisons, which can apply only to a minority.
FACTS: tuple[Cause, ...] = ("stuck_disk", "wrong_clock")


@dataclass(frozen=True, slots=True)
class Group:
    members: Sequence[NodeId]
    voters: Sequence[NodeId]
    leader: NodeId


def symptoms(group: Group, figures: Mapping[NodeId, Figures], margin_ms: int) -> Iterator[Sickness]:
    """Yields the symptoms of the group's members. `figures` has the nodes whose reports arrive."""
    for node in group.members:
        peers = {each: figures[each] for each in group.voters if each != node and each in figures}
        witnesses = [name for name, each in peers.items() if node in each.unsteady]
        majorities = combinations(witnesses, quorum_size(len(group.voters)))
        if any(_are_steadier(each, node, figures) for each in majorities):
            yield Sickness(node, "unstable_connection")
        if (own := figures.get(node)) is None:
            continue
        if own.write_age_ms >= STUCK_MS and any(own.write_age_ms > RATIO * _write_ms(it) for it in peers.values()):
            yield Sickness(node, "stuck_disk", own.write_age_ms)
        peers = {name: each for name, each in peers.items() if each.is_serving and each.write_age_ms < STUCK_MS}
        if own.is_serving and is_quorum(peers, group.voters):
            for cause, own_ms, peers_ms in _delays(group, node, own, peers):
                if inf > own_ms > RATIO * peers_ms + (PAUSES_MARGIN_MS if cause == "slow_processor" else margin_ms):
                    yield Sickness(node, cause, int(own_ms), int(peers_ms))


def _are_steadier(peers: Sequence[NodeId], node: NodeId, figures: Mapping[NodeId, Figures]) -> bool:
    """Returns True if the peers have lost `node` more often than each other."""
    shared = max((link_losses(figures, *pair) for pair in combinations(peers, 2)), default=0)
    return not shared or all(figures[each].losses.get(node, 0) >= shared + RECURRING_LOSSES for each in peers)


def _write_ms(figures: Figures) -> int:
    return max(figures.write_age_ms, (figures.disk or Level()).worst)


def majority_delay_ms(delays_ms: Iterable[float], voters: Collection[NodeId]) -> float:
    """Returns the delay within which a majority of the voters lies, or infinity if too few delays are known."""
    return next(iter(sorted(delays_ms)[quorum_size(len(voters)) - 1 :]), inf)


def _delays(
    group: Group, node: NodeId, own: Figures, peers: Mapping[NodeId, Figures]
) -> Iterator[tuple[Cause, float, float]]:
    """Yields each delay of `node`, and the same delay of the best majority without it. Unknown ones are infinite."""
    of_majority = partial(majority_delay_ms, voters=group.voters)
    everyone = {**peers, node: own}

    def links(of: NodeId, value: Callable[[Level], float]) -> dict[NodeId, float]:
        """Each end of a link sees mostly the delays of its incoming messages, so the higher value counts."""
        ends = {name: (everyone[of].round_trips.get(name), each.round_trips.get(of)) for name, each in peers.items()}
        return {name: max(value(one), value(other)) for name, (one, other) in ends.items() if one and other}

    roomy = [each for each in peers.values() if (each.cpu_available_ms or inf) >= HEADROOM * own.cpu_ms]
    if own.pauses:
        yield "slow_processor", own.pauses.usual, of_majority(each.pauses.worst for each in roomy if each.pauses)
    if own.disk:
        yield "slow_disk", own.disk.usual, of_majority(each.disk.worst for each in peers.values() if each.disk)
    own_links = links(node, attrgetter("usual"))
    # The round trip that each peer would need for a commit without this node.
    commits_ms = {name: of_majority([0, *links(name, _worst_ms).values()]) for name in peers}
    if group.leader in own_links:
        yield "slow_network", own_links[group.leader], commits_ms[group.leader]
    elif not own.is_saturated:
        yield "slow_network", of_majority([0, *own_links.values()]), min(commits_ms.values())


def _worst_ms(link: Level) -> float:
    return inf if link.missed_seconds else link.worst


@dataclass(slots=True)
class _Episode:
    sickness: Sickness
    hold_factor: int
    #: The last time of the symptom, and the end of the verdict.
    seen_ms: int
    until_ms: int


class Verdict:
    """One node's opinion of all nodes, including itself."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self.sick: dict[NodeId, Sickness] = {}
        #: The sick nodes that delay requests. They lose their leases, their leadership and their clients.
        self.avoided: frozenset[NodeId] = frozenset()
        #: The avoided nodes that make no progress at all.
        self.stuck: frozenset[NodeId] = frozenset()
        #: Called whenever a node becomes sick or recovers, or its cause changes.
        self.listeners: list[Callable[[], None]] = []
        self._episodes: dict[tuple[NodeId, Cause], _Episode] = {}

    @property
    def is_avoided(self) -> bool:
        """True if the clients of this node should use another one."""
        return self._node in self.avoided

    def update(self, found: Iterable[Sickness], groups: Collection[Group], now_ms: int) -> None:
        """Records the current symptoms, and ends the verdicts whose time is over."""
        members = {node for group in groups for node in group.members}
        for key, episode in tuple(self._episodes.items()):
            if episode.sickness.node not in members or now_ms >= episode.until_ms + RELAPSE_MS:
                del self._episodes[key]
        for sickness in found:
            self._extend(sickness, now_ms)
        current: list[Sickness] = []
        avoided: set[NodeId] = set()
        for episode in sorted((each for each in self._episodes.values() if now_ms < each.until_ms), key=self._rank):
            node, cause = episode.sickness.node, episode.sickness.cause
            if cause in FACTS or _is_spare(node, avoided, groups):
                current.append(episode.sickness)
                if cause != "wrong_clock":
                    avoided.add(node)
        current.sort(key=lambda each: (each.node, -[*CAUSES].index(each.cause)))
        before, self.sick = self.sick, {each.node: each for each in current}
        self.avoided = frozenset(avoided)
        self.stuck = frozenset(each.node for each in current if each.cause == "stuck_disk")
        if [each.problem for each in before.values()] != [each.problem for each in self.sick.values()]:
            for listener in self.listeners:
                listener()

    def _rank(self, episode: _Episode) -> tuple[bool, bool, int, bool]:
        """Sort key that decides which nodes are sick if too many have a symptom. An unstable node comes last, because
        it is fast while it runs. A newer symptom comes first, because a recovered node causes no delay."""
        node, cause = episode.sickness.node, episode.sickness.cause
        return cause not in FACTS, cause == "unstable_connection", -episode.seen_ms, node not in self.avoided

    def _extend(self, sickness: Sickness, now_ms: int) -> None:
        factor, key = 1, (sickness.node, sickness.cause)
        if (last := self._episodes.get(key)) is not None:
            factor = last.hold_factor if now_ms < last.until_ms else min(2 * last.hold_factor, HOLD_FACTOR_MAX)
        is_stuck = sickness.cause == "stuck_disk"
        hold_ms = min(factor * STUCK_HOLD_MS, STUCK_HOLD_MS_MAX) if is_stuck else factor * HOLD_MS
        self._episodes[key] = _Episode(sickness, factor, now_ms, now_ms + hold_ms)


def _is_spare(node: NodeId, avoided: set[NodeId], groups: Iterable[Group]) -> bool:
    """Returns True if a group of `node` has a majority without it and without the nodes that are already avoided."""
    return any(is_quorum({*each.voters} - avoided - {node}, each.voters) for each in groups if node in each.members)
