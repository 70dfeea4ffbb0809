"""Reports the status of a Raft node, and the reason why it is not ready."""

from msgspec.structs import asdict

from ..admission.group_identity import is_group_id
from ..admission.trust import reported_group_id
from ..core import leases
from ..core.raft import RaftCore
from ..core.ready import CoreStatus
from ..core.types import NO_NODE, Index, NodeId
from ..errors import StorageFailed
from ..messaging.reach import Reach
from ..readiness import NEEDS_OPERATOR, Reason
from ..requests.proposals import Proposals
from ..requests.read_index import ReadIndexClient
from ..runtime.applier import Applier
from ..runtime.condition import Condition
from ..snapshots.loading import Loading
from ..snapshots.snapshotter import Snapshotter
from ..storage.disk_queue import DiskQueue

#: A node is not ready if more committed entries than this are waiting to be applied.
READY_LAG_MAX = 1000


class NodeStatus(CoreStatus, frozen=True, kw_only=True):
    group: str
    applied_index: Index
    cluster_time_ms: int
    #: The reason why the node cannot serve, or None if it is ready.
    not_ready: Reason | None
    #: The peers to which this node has an open connection.
    connected: tuple[NodeId, ...]
    proposals: int
    reads: int
    stalls: int
    uptime_ms: int
    log_bytes: int
    snapshot_index: Index
    #: The members' addresses from the configuration, as `(id, host:port)`.
    addresses: tuple[tuple[NodeId, str], ...] = ()
    #: The unique id of the Raft group (`raft.admission.group_identity`), or "" while it is unknown.
    group_id: str = ""
    log_memory_bytes: int = 0
    proposals_bytes: int = 0
    #: This node's membership in its latest configuration: "voter", "learner" or "none".
    membership: str = "voter"
    #: Number of entries that are known to be committed but are not applied here yet.
    lag: int = 0
    #: True while writes wait for free disk space.
    disk_full: bool = False
    #: Why this node has released its clients because of a blocked link (`raft.node.blocked_links`), or "".
    blocked_reason: str = ""
    #: How often this node has stepped down because of blocked links, and the last term and reason.
    blocked_step_downs: int = 0
    step_down_term: int = 0
    step_down_reason: str = ""
    #: Remaining time of the lease for serving cached reads: 0 without a valid lease, None if leases are disabled.
    read_lease_ms: int | None = None
    #: Number of snapshots that were delivered to followers, and that were installed from a leader.
    snapshots_sent: int = 0
    snapshots_received: int = 0
    #: Leader only: the number of entries that each peer lacks, as `(id, entries)`. If a peer has never answered
    #: this leader, only the entries since the election are known to be missing.
    replication_lags: tuple[tuple[NodeId, int], ...] = ()
    #: The current minimum election timeout, and its ratio to the configured value.
    election_timeout_ms: int = 0
    timeout_factor: float = 1.0
    #: False while the disk is empty and the group has not admitted this node.
    admitted: bool = True
    #: The figures of `raft.payloads`. Restored and verified payloads count since the node's start.
    damaged_payloads: int = 0
    restored_payloads: int = 0
    verified_payload_bytes: int = 0
    payload_file_bytes: int = 0

    @property
    def ready(self) -> bool:
        return self.not_ready is None

    @property
    def not_ready_reason(self) -> str:
        return self.not_ready.text if self.not_ready else ""

    @property
    def needs_operator(self) -> bool:
        """True if the group does not accept this node until an operator acts."""
        return self.not_ready is not None and self.not_ready.code in NEEDS_OPERATOR


class StatusReporter:
    def __init__(
        self,
        group: str,
        core: RaftCore,
        condition: Condition,
        applier: Applier,
        disk: DiskQueue,
        reach: Reach,
        proposals: Proposals,
        reads: ReadIndexClient,
        snapshotter: Snapshotter,
        loading: Loading,
    ) -> None:
        self._group = group
        self._core = core
        self._condition = condition
        self._applier = applier
        self._disk = disk
        self._reach = reach
        self._proposals = proposals
        self._reads = reads
        self._snapshotter = snapshotter
        self._loading = loading
        self._started_ms = core.now_ms

    def status(self, now_ms: int, stalls: int) -> NodeStatus:
        group_id = reported_group_id(self._core)
        core, payloads = self._core.status(), self._snapshotter.reader
        return NodeStatus(
            **asdict(core),
            group=self._group,
            applied_index=self._applier.applied_index,
            cluster_time_ms=self._core.estimated_time_ms(now_ms),
            not_ready=self._not_ready_reason(core),
            connected=self._reach.connected_peers(),
            proposals=len(self._proposals),
            reads=len(self._reads),
            stalls=stalls,
            election_timeout_ms=self._core.timeouts.min_ms,
            timeout_factor=self._core.timeouts.factor,
            uptime_ms=now_ms - self._started_ms,
            log_bytes=self._disk.log_bytes,
            snapshot_index=self._core.log.snapshot.index,
            addresses=self._core.configuration.addresses,
            group_id=group_id if is_group_id(group_id) else "",
            log_memory_bytes=self._core.log.memory_bytes,
            proposals_bytes=self._proposals.memory_bytes,
            membership=self._membership(core),
            lag=self._lag(core),
            disk_full=self._condition.is_disk_full,
            blocked_reason=self._condition.blocked_reason,
            blocked_step_downs=self._condition.blocked_step_downs,
            step_down_term=self._condition.step_down_term,
            step_down_reason=self._condition.step_down_reason,
            read_lease_ms=leases.remaining_ms(self._core, now_ms) if self._core.config.lease_ms else None,
            snapshots_sent=self._snapshotter.sent,
            snapshots_received=self._snapshotter.installed,
            admitted=self._condition.admitted,
            damaged_payloads=payloads.damaged,
            restored_payloads=payloads.restored,
            verified_payload_bytes=self._snapshotter.verifier.verified_bytes,
            payload_file_bytes=payloads.files.file_bytes,
            replication_lags=tuple(
                (peer, core.last_index - (progress.match_index or progress.assumed_index))
                for peer, progress in self._core.progress.items()
            ),
        )

    def _membership(self, core: CoreStatus) -> str:
        if not self._condition.admitted:
            # The settings may list the node as a voter, but its disk is empty and the group has not admitted it.
            return "none"
        if self._core.id in core.voters:
            return "voter"
        return "learner" if self._core.id in core.learners else "none"

    def _lag(self, core: CoreStatus) -> int:
        return max(0, max(core.commit_index, core.heard_commit_index) - self._applier.applied_index)

    def _not_ready_reason(self, core: CoreStatus) -> Reason | None:
        if (closed := self._condition.closed) is not None:
            return Reason("storage_failed" if isinstance(closed, StorageFailed) else "stopping", str(closed))
        if self._condition.is_disk_full:
            return Reason("disk_full", "the disk is full; free some space, and the node resumes automatically")
        if self._condition.stuck_reason:
            return Reason("stuck_disk", self._condition.stuck_reason)
        if core.leader == NO_NODE and (refused := self._reach.refused_peers()):
            # This comes first, because the advice of the admission assumes that a silent node is down.
            return Reason(
                "old_peers",
                f"no leader is known, and this node refuses {', '.join(refused)}, whose release is too old; upgrade "
                "all nodes",
            )
        if self._condition.admission_reason:
            return self._condition.admission_reason
        if self._condition.blocked_reason:
            return Reason("blocked_link", self._condition.blocked_reason)
        if loading := self._loading.not_ready_reason:
            return loading
        if core.leader == NO_NODE:
            return Reason("no_leader", "no leader is known")
        if snapshot := self._snapshotter.not_ready_reason:
            return snapshot
        if self._core.log.last_term != core.term:
            return Reason("new_term", "no entry of the current term has arrived yet")
        lag = self._lag(core)
        if lag > READY_LAG_MAX:
            return Reason("behind", f"{lag} entries behind", -lag)
        if self._core.id in core.learners:
            text = "this node is still a learner; it votes and serves clients after it has caught up"
            return Reason("learner", text)
        if self._core.id not in core.voters:
            text = "this node is not a member of the group; add it with `mufakat member add`, or stop it"
            return Reason("no_member", text)
        # `incarnation` is the random id of this node's data directory, which the Raft configuration records. Until
        # that configuration is applied here, the applied state may refer to an earlier node with the same node id.
        # `admitted` cannot replace this check, because it is True from the start on any node that has data.
        incarnation = self._core.admission.incarnation
        applied = self._core.configurations.at(self._applier.applied_index)
        if incarnation and applied.incarnation_of(self._core.id) != incarnation:
            return Reason(
                "disk_unregistered", "the log entry that registers this node's disk is not applied here yet"
            )
        return self._loading.not_current_reason
