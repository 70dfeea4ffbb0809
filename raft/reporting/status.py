"""Reports the status of a Raft node, and the reason why it is not ready."""

from __future__ import annotations

from typing import Protocol

from msgspec.structs import asdict

from ..admission.group_identity import is_group_id
from ..core import leases
from ..core.ready import CoreStatus
from ..core.types import NO_NODE, Index, NodeId
from ..errors import NoLeader, NoQuorum, RaftError
from ..node_view import NodeView
from ..requests.proposals import Proposals
from ..requests.read_index import ReadIndexClient
from ..snapshots.loading import CATCHING_UP, Loading
from ..snapshots.snapshotter import Snapshotter

#: A node is not ready if more committed entries than this are waiting to be applied.
READY_LAG_MAX = 1000


class _Node(NodeView, Protocol):
    """The members of `RaftNode` that this module uses."""

    loading: Loading
    snapshotter: Snapshotter
    proposals: Proposals
    reads: ReadIndexClient
    not_ready_reason: str
    stalls: int
    started_ms: int

    @property
    def group_id(self) -> str: ...

    @property
    def incarnation(self) -> str: ...

    def cluster_time_ms(self) -> int: ...


class NodeStatus(CoreStatus, frozen=True, kw_only=True):
    group: str
    applied_index: Index
    cluster_time_ms: int
    #: The reason why the node cannot serve, or "" if it is ready.
    not_ready_reason: str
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
        return not self.not_ready_reason

    @classmethod
    def of(cls, node: _Node, now_ms: int) -> NodeStatus:
        core, payloads = node.core.status(), node.snapshotter.reader
        return cls(
            **asdict(core),
            group=node.group,
            applied_index=node.applier.applied_index,
            cluster_time_ms=node.cluster_time_ms(),
            not_ready_reason=_not_ready_reason(node, core),
            connected=node.connected_peers(),
            proposals=len(node.proposals),
            reads=len(node.reads),
            stalls=node.stalls,
            election_timeout_ms=node.core.timeouts.min_ms,
            timeout_factor=node.core.timeouts.factor,
            uptime_ms=now_ms - node.started_ms,
            log_bytes=node.disk.log_bytes,
            snapshot_index=node.core.log.snapshot.index,
            addresses=node.core.configuration.addresses,
            group_id=node.group_id if is_group_id(node.group_id) else "",
            log_memory_bytes=node.core.log.memory_bytes,
            proposals_bytes=node.proposals.memory_bytes,
            membership=_membership(node, core),
            lag=_lag(node, core),
            disk_full=node.is_disk_full,
            read_lease_ms=leases.remaining_ms(node.core, now_ms) if node.core.config.lease_ms else None,
            snapshots_sent=node.snapshotter.sent,
            snapshots_received=node.snapshotter.installed,
            admitted=node.admitted,
            damaged_payloads=payloads.damaged,
            restored_payloads=payloads.restored,
            verified_payload_bytes=node.snapshotter.verifier.verified_bytes,
            payload_file_bytes=payloads.files.file_bytes,
            replication_lags=tuple(
                (peer, core.last_index - (progress.match_index or progress.assumed_index))
                for peer, progress in node.core.progress.items()
            ),
        )


def _membership(node: _Node, core: CoreStatus) -> str:
    if not node.admitted:
        # The settings may list the node as a voter, but its disk is empty and the group has not admitted it.
        return "none"
    if node.id in core.voters:
        return "voter"
    return "learner" if node.id in core.learners else "none"


def _lag(node: _Node, core: CoreStatus) -> int:
    return max(0, max(core.commit_index, core.heard_commit_index) - node.applier.applied_index)


def _not_ready_reason(node: _Node, core: CoreStatus) -> str:
    if node.closed is not None:
        return str(node.closed)
    if node.is_disk_full:
        return "the disk is full; free some space, and the node resumes automatically"
    if node.stuck_reason:
        return node.stuck_reason
    if node.not_ready_reason:
        return node.not_ready_reason
    if node.loading.not_ready_reason:
        return node.loading.not_ready_reason
    if core.leader == NO_NODE:
        return "no leader is known"
    if node.snapshotter.not_ready_reason:
        return node.snapshotter.not_ready_reason
    if node.core.log.last_term != core.term:
        return "no entry of the current term has arrived yet"
    lag = _lag(node, core)
    if lag > READY_LAG_MAX:
        return f"{lag} entries behind"
    if node.id in core.learners:
        return "this node is still a learner; it votes and serves clients after it has caught up"
    if node.id not in core.voters:
        return "this node is not a member of the group; add it with `mufakat member add`, or stop it"
    # `incarnation` is the random id of this node's data directory, which the Raft configuration records. Until that
    # configuration is applied here, the applied state may refer to an earlier node with the same node id.
    # `node.admitted` cannot replace this check, because it is True from the start on any node that has data.
    applied = node.core.configurations.at(node.applier.applied_index)
    if node.incarnation and applied.incarnation_of(node.id) != node.incarnation:
        return "the log entry that registers this node's disk is not applied here yet"
    return "" if node.is_current else CATCHING_UP


def why_no_leader(node: NodeView) -> RaftError:
    """Returns the error for a request that found no leader in time."""
    voters = node.core.configuration.voters
    reachable = len(set(voters) & {node.id, *node.connected_peers()})
    if reachable <= len(voters) // 2:
        return NoQuorum(f"{reachable} of {len(voters)} nodes can be reached; a majority is needed")
    return NoLeader("no leader is known yet; try again shortly")
