"""Moves the leadership away from this node while it is sick, and treats each transfer as an experiment.

the symptom stays with this node    the verdict was right
the symptom ends                    the load may have caused it, so this node reports the cause as `doubted`
a member is worse off than before   this node asks for the leadership back, with a `correction`
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from mufakat_server.common.telemetry.logs import get_logger

from ..core.quorum import is_quorum
from ..core.types import NO_NODE, NodeId
from ..node.node import RaftNode
from .figures import RECURRING_SECONDS, WINDOW_SECONDS, Figures
from .forecast import Forecast, Latencies
from .sickness import Cause
from .verdict import Verdict

#: A leader accepts no writes during a transfer, so it waits this long before it tries again.
RETRY_MS = 10_000
#: A symptom has stayed if it still shows this long after the transfer. The figures are then newer than any backlog.
STAYED_MS = 1000 * WINDOW_SECONDS + 2_000
#: A harm counts after this time, because two links that fail together do not recover together.
HARM_MS = 2_500
#: A transfer is watched for this long, and then until this node's verdict ends. In this time, even one short outage
#: of a link is a harm, because the link may be flapping.
WATCHED_MS = 30_000
#: A failed experiment is not repeated for this long.
FAILED_MS = 600_000

logger = get_logger("raft.health")


@dataclass(slots=True)
class _Experiment:
    """The transfer of one group."""

    successor: NodeId
    before_ms: Latencies
    #: The last time at which no member was worse off.
    harmless_ms: int


class Succession:
    """In all methods, `causes` are this node's current reasons for a transfer. `figures` has the reachable nodes."""

    def __init__(self, replicas: Sequence[RaftNode], verdict: Verdict) -> None:
        self._replicas, self._verdict = replicas, verdict
        self._id = replicas[0].id
        #: By group: this node's id, while the leadership should return.
        self.corrections: dict[str, NodeId] = {}
        self._experiments: dict[str, _Experiment] = {}
        #: The time of the last transfer, and its causes until the symptom has stayed.
        self._transferred_ms = 0
        self._doubted: tuple[Cause, ...] = ()
        #: By group: the earliest time of the next transfer, and of the next one after the leadership has returned.
        self._retry_ms: dict[str, int] = {}
        self._kept_until_ms: dict[str, int] = {}

    def doubted(self, now_ms: int) -> tuple[Cause, ...]:
        """Returns the causes for which no other leader should be called sick."""
        return self._doubted if now_ms < self._transferred_ms + FAILED_MS else ()

    def leave(self, causes: Collection[Cause], figures: Mapping[NodeId, Figures], now_ms: int) -> None:
        """Transfers each group that this node leads, if a healthy majority exists and no member would be worse off.
        A stuck leader serves nobody, so any successor is better."""
        is_stuck = "stuck_disk" in causes
        healthy = {name for name, each in figures.items() if each.is_serving} - self._verdict.avoided
        leaders = {each.leader for each in self._replicas}
        for replica in self._replicas:
            group = replica.group
            candidates = [each for each in replica.leadership.responsive_successors() if each in healthy]
            if not is_quorum(candidates, replica.configuration.voters):
                continue
            forecast = Forecast(self._id, replica.configuration, figures)
            if not is_stuck:
                is_kept = now_ms < self._kept_until_ms.get(group, 0)
                candidates = [each for each in candidates if not is_kept and forecast.is_harmless(each)]
                # The group's load would delay another group that the successor leads.
                candidates = [each for each in candidates if each not in leaders] or candidates
            if candidates and self._transfer(replica, to := forecast.best(candidates), now_ms):
                logger.warning("this node is sick, and transfers its leadership", group=group, to=to)
                self._experiments[group] = _Experiment(to, forecast.worst_latencies_ms(), now_ms)
                self._transferred_ms, self._doubted = now_ms, () if is_stuck else tuple(causes)

    def review(self, causes: Collection[Cause], figures: Mapping[NodeId, Figures], now_ms: int) -> None:
        """Judges this node's transfers, and carries out the corrections that its peers ask for."""
        age_ms, verdict = now_ms - self._transferred_ms, self._verdict
        if self._id in verdict.stuck or (age_ms >= WATCHED_MS and not verdict.is_avoided):
            self._experiments.clear()
        if causes and STAYED_MS <= age_ms < WATCHED_MS:
            self._doubted = ()
        self.corrections = {}
        for replica in self._replicas:
            if experiment := self._experiments.get(replica.group):
                self._watch(replica, experiment, figures, now_ms)
            for each in figures.values():
                to = each.corrections.get(replica.group)
                if to and to in replica.leadership.responsive_successors() and self._transfer(replica, to, now_ms):
                    logger.warning("a transfer has harmed a member, and is corrected", group=replica.group, to=to)

    def _watch(
        self, replica: RaftNode, experiment: _Experiment, figures: Mapping[NodeId, Figures], now_ms: int
    ) -> None:
        leader, forecast = replica.leader, Forecast(self._id, replica.configuration, figures)
        missed_seconds_max = 0 if now_ms - self._transferred_ms < WATCHED_MS else RECURRING_SECONDS
        if leader not in (NO_NODE, self._id, experiment.successor):
            # An operator or an election has chosen this leader.
            del self._experiments[replica.group]
        elif replica.leads or not forecast.does_harm(leader, experiment.before_ms, missed_seconds_max):
            experiment.harmless_ms = now_ms
        elif now_ms - experiment.harmless_ms >= HARM_MS:
            self.corrections[replica.group] = self._id
            # This node stays the leader, so the doubt could only hide its verdict.
            self._kept_until_ms[replica.group], self._doubted = now_ms + FAILED_MS, ()

    def _transfer(self, replica: RaftNode, to: NodeId, now_ms: int) -> bool:
        if now_ms < self._retry_ms.get(replica.group, 0) or not replica.leadership.maybe_start(to):
            return False
        self._retry_ms[replica.group] = now_ms + RETRY_MS
        return True
