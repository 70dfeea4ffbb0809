"""The settings of one Raft node."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.types import NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """One replica's settings beyond the core's. Times are milliseconds."""

    group: str
    core: CoreConfig
    #: The members to start with; what the log says later overrides it.
    voters: tuple[NodeId, ...]
    #: Where the settings say that nodes are reached, `host:port` for clients.
    addresses: Mapping[NodeId, str] = field(default_factory=dict)
    #: How long a request may wait for a leader to be known.
    leader_wait_ms: int = 1500
    #: How long a request may wait for its outcome.
    request_timeout_ms: int = 1800
    #: Commands that may be under way at this node, and what they may take in memory; the first one always may.
    proposals_max: int = 10_000
    proposals_bytes_max: int = 64 << 20
    #: A snapshot is taken once the log holds this many applied entries or bytes since the last one, or entries that
    #: cost so much work (`Applier.work`), which a restart does again: a few seconds of it.
    snapshot_entries: int = 100_000
    snapshot_bytes: int = 64 << 20
    snapshot_work: int = 500_000
    #: Entries and bytes of them, as counted in memory, kept behind a snapshot for followers that lag a little.
    snapshot_retain_entries: int = 5_000
    snapshot_retain_bytes_max: int = 32 << 20
