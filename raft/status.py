"""Reports the status of a Raft node, and the reason why it is not ready."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from mufakat_server.raft.core import leases
from mufakat_server.raft.core.ready import CoreStatus
from mufakat_server.raft.core.types import NOBODY, Index, NodeId
from mufakat_server.raft.disk import DiskQueue
from mufakat_server.raft.errors import NoLeader, NoQuorum, RaftError
from mufakat_server.raft.group_identity import is_life
from mufakat_server.raft.loading import CATCHING_UP, Loading
from mufakat_server.raft.node_view import NodeView
from mufakat_server.raft.proposals import Proposals
from mufakat_server.raft.read_index import ReadIndexClient
from mufakat_server.raft.snapshotter import Snapshotter

#: A node that lacks more than this of the entries that it knows the leader to have committed is not ready to serve.
READY_LAG_MAX = 1000


class _Node(NodeView, Protocol):
    """The members of `RaftNode` that this module uses."""

    disk: DiskQueue
    loading: Loading
    snapshotter: Snapshotter
    proposals: Proposals
    reads: ReadIndexClient
    admitted: bool
    is_current: bool
    incarnation: str
    hindrance: str
    stalls: int
    started_ms: int

    @property
    def life(self) -> str: ...

    def cluster_time_ms(self) -> int: ...


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A moment of one replica."""

    group: str
    core: CoreStatus
    applied_index: Index
    cluster_time_ms: int
    #: Empty where the node can serve; otherwise why it cannot.
    not_ready_reason: str
    #: Peers that a connection stands to.
    connected: tuple[NodeId, ...]
    proposals: int
    reads: int
    stalls: int
    uptime_ms: int
    log_bytes: int
    snapshot_index: Index
    #: Where members are reached, as `(id, host:port)`, as far as the configuration knows.
    addresses: tuple[tuple[NodeId, str], ...] = ()
    #: Which life of the group the data is of; empty while that is not known.
    life: str = ""
    #: What the log, and the commands under way, take in memory.
    log_memory_bytes: int = 0
    proposals_bytes: int = 0
    #: What this node is in its group, by the configuration that it uses: "voter", "learner" or "none".
    membership: str = "voter"
    #: Entries that it knows to be committed and has not applied yet.
    lag: int = 0
    #: The disk has no room, and writes wait for some.
    disk_full: bool = False
    #: For how long it may still answer reads from what it holds, by its read lease; 0: not now. None where the group
    #: has no read leases.
    read_lease_ms: int | None = None
    #: Snapshots that reached a member whole, and those of a leader that this node took over.
    snapshots_sent: int = 0
    snapshots_received: int = 0
    #: At the leader: how many entries of its log each peer is not known to hold, as `(id, entries)`. Empty elsewhere.
    replication_lags: tuple[tuple[NodeId, int], ...] = ()

    @property
    def ready(self) -> bool:
        return not self.not_ready_reason

    @classmethod
    def of(cls, node: _Node, now_ms: int) -> NodeStatus:
        core = node.core.status()
        return cls(
            group=node.group,
            core=core,
            applied_index=node.applier.applied_index,
            cluster_time_ms=node.cluster_time_ms(),
            not_ready_reason=_not_ready_reason(node, core),
            connected=node.connected_peers(),
            proposals=len(node.proposals),
            reads=len(node.reads),
            stalls=node.stalls,
            uptime_ms=now_ms - node.started_ms,
            log_bytes=node.disk.log_bytes,
            snapshot_index=node.core.log.snapshot.index,
            addresses=node.core.configuration.addresses,
            life=node.life if is_life(node.life) else "",
            log_memory_bytes=node.core.log.memory_bytes,
            proposals_bytes=node.proposals.memory_bytes,
            membership=_membership(node, core),
            lag=_lag(node, core),
            disk_full=node.disk.statistics().full,
            read_lease_ms=leases.remaining_ms(node.core, now_ms) if node.core.config.lease_ms else None,
            snapshots_sent=node.snapshotter.sent,
            snapshots_received=node.snapshotter.installed,
            replication_lags=tuple(
                (peer, core.last_index - progress.match_index) for peer, progress in node.core.progress.items()
            ),
        )


def _membership(node: _Node, core: CoreStatus) -> str:
    if not node.admitted:
        # Its settings may name it, but its disk is empty and the group has not taken it in.
        return "none"
    if node.id in core.voters:
        return "voter"
    return "learner" if node.id in core.learners else "none"


def _lag(node: _Node, core: CoreStatus) -> int:
    return max(0, max(core.commit_index, core.heard_commit_index) - node.applier.applied_index)


def _not_ready_reason(node: _Node, core: CoreStatus) -> str:
    if node.closed is not None:
        return str(node.closed)
    if node.disk.statistics().full:
        return "the disk is full; free some space, it goes on by itself"
    if node.hindrance:
        return node.hindrance
    if node.loading.hindrance:
        return node.loading.hindrance
    if core.leader == NOBODY:
        return "no leader is known"
    if node.snapshotter.hindrance:
        return node.snapshotter.hindrance
    if node.core.log.last_term != core.term:
        return "nothing of the current term has arrived yet"
    lag = _lag(node, core)
    if lag > READY_LAG_MAX:
        return f"{lag} entries behind"
    if node.id in core.learners:
        return "this node is a learner still; it votes, and serves, once it has caught up"
    if node.id not in core.voters:
        return "this node is no member of the group"
    # What this node has applied may be older than its disk, and tells of the one who had its id before. This holds
    # over a restart, too, after which nobody has to take it in.
    applied = node.core.configurations.at(node.applier.applied_index)
    if node.incarnation and applied.incarnation_of(node.id) != node.incarnation:
        return "what the group had when it came to know this node's disk is not applied here yet"
    return "" if node.is_current else CATCHING_UP


def why_no_leader(node: NodeView) -> RaftError:
    """What a client is told whose request found no leader in time."""
    voters = node.core.configuration.voters
    reachable = len(set(voters) & {node.id, *node.connected_peers()})
    if reachable <= len(voters) // 2:
        return NoQuorum(f"{reachable} of {len(voters)} nodes can be reached; a majority is needed")
    return NoLeader("no leader is known yet; try again shortly")
