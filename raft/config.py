"""The settings of one Raft node."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from .core.config import CoreConfig
from .core.types import NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The settings of a replica, in addition to those of the Raft core. Times are in milliseconds."""

    group: str
    core: CoreConfig
    #: The initial voters. A configuration in the log overrides them.
    voters: tuple[NodeId, ...]
    #: The client address (`host:port`) of each node, from the settings.
    addresses: Mapping[NodeId, str] = field(default_factory=dict)
    #: True if this node, as the leader, replaces a member that returns with an empty disk (`raft.admission`).
    replaces_empty: bool = False
    #: Maximum time that a request waits for a known leader.
    leader_wait_ms: int = 1500
    #: Maximum time that a request waits for its outcome.
    request_timeout_ms: int = 1800
    #: For a request with a deadline, both times may grow up to this value (`raft.requests.deadlines`).
    request_timeout_limit_ms: int = 30_000
    #: Limits on the number and total memory of this node's unfinished commands. If no other command is pending, one
    #: command may exceed the byte limit.
    proposals_max: int = 10_000
    proposals_bytes_max: int = 64 << 20
    #: A snapshot is taken when the entries since the last snapshot reach one of these limits. `snapshot_work`
    #: limits the CPU time of applying them, in units of about 10 us, so that a restart replays the log in a few
    #: seconds. For a large state, the node uses a higher limit than `snapshot_work`.
    snapshot_entries: int = 100_000
    snapshot_bytes: int = 64 << 20
    snapshot_work: int = 500_000
    #: True if the node also uses a higher limit than `snapshot_entries` or `snapshot_bytes` for a large state.
    snapshot_entries_grow: bool = False
    snapshot_bytes_grow: bool = False
    #: After a snapshot, some entries are kept for followers that lag. These are their maximum number and memory.
    snapshot_retain_entries: int = 5_000
    snapshot_retain_bytes_max: int = 32 << 20
