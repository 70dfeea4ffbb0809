"""Tracks the startup of a node, which restores its snapshot and then replays the log entries after it.

    start ──snapshot restored──> replay ──the last entry from disk is applied──> loaded

A node takes part in Raft from the start, even as leader, because a vote depends only on the state on disk. So when
all nodes restart, they elect a leader while they restore their snapshots. The leader reports which entries are
committed, so the replay can begin right after the restore. A node that is still restoring waits longer before it
starts an election, so that a loaded node is elected if possible.

Clients are served only after the node's first linearizable read (`raft.requests.startup_read`).
"""

from random import Random

from ..config import NodeConfig
from ..core.admission_state import AdmissionState
from ..core.raft import RaftCore
from ..core.types import NO_NODE, Configuration, Index, SnapshotMeta
from ..errors import StillLoading
from ..readiness import Reason, in_progress
from ..runtime.applier import Applier
from ..runtime.condition import Condition
from ..state_machine import StateMachine
from ..storage import Recovered
from .snapshotter import Snapshotter

CATCHING_UP = Reason("catching_up", "it has just started and is catching up with the group")


def recovered_core(
    config: NodeConfig, recovered: Recovered, admission: AdmissionState | None, now_ms: int, random: Random
) -> RaftCore:
    return RaftCore(
        config.core,
        Configuration(voters=tuple(sorted(config.voters))),
        random=Random(random.getrandbits(64)),
        now_ms=now_ms,
        hard_state=recovered.hard_state,
        snapshot=recovered.snapshot,
        entries=recovered.entries,
        admission=admission,
    )


class Loading:
    """Keeps `Condition.is_loading` true until the state machine contains everything that was on disk."""

    def __init__(
        self,
        core: RaftCore,
        condition: Condition,
        machine: StateMachine,
        applier: Applier,
        snapshotter: Snapshotter,
        snapshot: SnapshotMeta | None,
    ) -> None:
        self._core = core
        self._condition = condition
        self._machine = machine
        self._applier = applier
        self._snapshotter = snapshotter
        self._snapshot = snapshot
        log = self._core.log
        self._first: Index = log.snapshot.index
        self._last: Index = log.last_index
        self._condition.is_loading = True

    def begin(self) -> None:
        if self._snapshot is not None:
            self._snapshotter.load(self._snapshot)
        self.update()

    def update(self) -> None:
        """Clears `is_loading` if the snapshot is restored and all recovered entries are applied."""
        # A leader may have truncated entries that were read from disk. Do not wait for those entries.
        last = min(self._last, self._core.log.last_index)
        if self._snapshotter.restoring is None and self._applier.applied_index >= last:
            self._condition.is_loading = False

    @property
    def not_ready_reason(self) -> Reason | None:
        """The current loading step and its progress, or None if the node is not restoring or replaying."""
        if not self._condition.is_loading and self._machine.has_state:
            return None
        if self._snapshotter.restoring is not None:
            return self._snapshotter.not_ready_reason
        if self._core.log.commit_index <= self._applier.applied_index:
            # Nothing is being replayed now. The node waits for a leader to report which entries are committed.
            return None
        done = (self._applier.applied_index - self._first) / max(1, self._last - self._first)
        return in_progress("replaying", "the log is being replayed", done)

    @property
    def not_current_reason(self) -> Reason | None:
        """The reason why the node's first linearizable read has not completed, or None once it has."""
        if self._condition.is_current:
            return None
        problem = self._condition.version_problem
        return Reason("below_floor", problem) if problem else CATCHING_UP

    def refusal(self) -> StillLoading | None:
        """Returns the error for a request that timed out because the node is loading, or None in other cases."""
        cause = self.not_ready_reason or (self.not_current_reason if self._core.state.leader != NO_NODE else None)
        if cause is None:
            return None
        return StillLoading(f"this node cannot serve yet ({cause.text}); use another node, or try again")
