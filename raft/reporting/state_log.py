"""Logs changes of a replica's state: the current leader, and whether the disk is full.

The current state is periodically compared with the last logged state, and only a difference is logged. Messages of
one kind are rate-limited, so a flapping network or disk cannot flood the log. When the limit allows a message
again, only the latest state is logged. A message about the leader also says how many leader changes were skipped.
"""

from mufakat_server.common.telemetry.logs import SPARSE_SECONDS, get_logger

from ..core.raft import RaftCore
from ..core.types import NO_NODE, NodeId, Term
from ..messaging.reach import Reach
from ..runtime.condition import Condition

#: Minimum interval between messages about the leader. An election takes about this long.
LEADER_PAUSE_MS = 1_000
#: Minimum interval between "disk is full" messages. The recovery is logged immediately.
FULL_PAUSE_MS = int(SPARSE_SECONDS * 1000)
#: Minimum interval between checks. Checking after every Raft event would waste CPU time.
CHECK_INTERVAL_MS = 20
#: A warning is logged if the group has no leader for this many election timeouts.
ELECTIONS_MAX = 4

logger = get_logger("raft.node")


class StateLog:
    def __init__(self, group: str, core: RaftCore, condition: Condition, reach: Reach) -> None:
        self._group = group
        self._core = core
        self._condition = condition
        self._reach = reach
        #: The earliest time for the next call of `observe`.
        self.due_ms = core.now_ms
        self._leaderless_ms_max = ELECTIONS_MAX * core.config.election_timeout_max_ms
        #: The last logged leader and term, or None if the last message was the warning that there is no leader.
        self._logged_leader: tuple[NodeId, Term] | None = (NO_NODE, 0)
        #: The total number of leader changes when a leader was last logged.
        self._logged_changes = 0
        self._leader_due_ms = core.now_ms
        #: The time since which this replica has known no leader, or None while it knows a leader.
        self._leaderless_since_ms: int | None = None
        self._logged_full = False
        self._full_since_ms = 0
        self._full_due_ms = core.now_ms

    def observe(self, now_ms: int) -> None:
        """Logs the changes since the last call. The node calls it after handling events, once `due_ms` has passed."""
        self.due_ms = now_ms + CHECK_INTERVAL_MS
        state = self._core.state
        if state.leader == NO_NODE:
            self._observe_no_leader(now_ms)
        else:
            self._leaderless_since_ms = None
            if self._logged_leader != (state.leader, state.term) and now_ms >= self._leader_due_ms:
                self._log_leader(now_ms)
        full = self._condition.is_disk_full
        if full != self._logged_full and (not full or now_ms >= self._full_due_ms):
            self._log_full(full, now_ms)

    def _log_leader(self, now_ms: int) -> None:
        state = self._core.state
        left_out = state.leader_changes - self._logged_changes - 1
        self._logged_leader = (state.leader, state.term)
        self._logged_changes = state.leader_changes
        self._leader_due_ms = now_ms + LEADER_PAUSE_MS
        fields = {"left_out": left_out} if left_out > 0 else {}
        logger.info("the group has a leader", group=self._group, leader=state.leader, term=state.term, **fields)

    def _observe_no_leader(self, now_ms: int) -> None:
        if self._leaderless_since_ms is None:
            self._leaderless_since_ms = now_ms
        leaderless_ms = now_ms - self._leaderless_since_ms
        is_member = self._core.id in self._core.configuration.members
        # Warn once, and only after the time limit. Do not warn on a removed node, which normally has no leader.
        if self._logged_leader is None or leaderless_ms < self._leaderless_ms_max or not is_member:
            return
        self._logged_leader = None
        logger.warning(
            "the group has no leader, for longer than an election should take",
            group=self._group,
            term=self._core.state.term,
            for_ms=leaderless_ms,
            reason=str(self._reach.why_no_leader()),
        )

    def _log_full(self, full: bool, now_ms: int) -> None:
        self._logged_full = full
        if full:
            self._full_since_ms, self._full_due_ms = now_ms, now_ms + FULL_PAUSE_MS
            logger.error(
                "the disk is full: this node refuses writes",
                group=self._group,
                advice="free some space; no data was lost, and the node resumes automatically",
            )
        else:
            logger.warning("the disk has free space again", group=self._group, full_ms=now_ms - self._full_since_ms)
