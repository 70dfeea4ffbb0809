"""The immutable data types of the Raft protocol: entries, hard state, roles and configurations.

Times are integer milliseconds. Node ids are short printable strings such as `node1`.
"""

from dataclasses import dataclass
from enum import IntEnum

from msgspec import Struct

NodeId = str
Term = int
Index = int

#: Placeholder id for "no vote in this term" and "no known leader".
NO_NODE: NodeId = ""
#: `Server.opening_index` of a leader that has not opened its term. No log reaches this index.
NOT_OPEN: Index = 1 << 64


class Role(IntEnum):
    """A node's role. The numbers are part of the HTTP API, except that `/health` reports `PRE_CANDIDATE` as 1."""

    FOLLOWER = 0
    CANDIDATE = 1
    LEADER = 2
    PRE_CANDIDATE = 3


class EntryKind(IntEnum):
    """The type of a log entry. The numbers are stored on disk and sent to peers, so never reuse one."""

    #: Opaque bytes for the state machine.
    COMMAND = 0
    #: The empty entry with which a new leader starts its term (paper section 8).
    NOOP = 1
    #: An empty entry that only carries a new `Entry.time_ms`, so that timers fire even if no commands arrive.
    ADVANCE = 2
    #: An encoded `Configuration` (thesis section 4.1).
    CONFIGURATION = 3


class Entry(Struct, frozen=True, gc=False):
    """One entry of the replicated log (paper section 5.3)."""

    #: Position in the log, starting at 1.
    index: Index
    #: Term of the leader that created the entry.
    term: Term
    #: Creation time by the group's replicated clock, the "cluster time" (`raft.core.cluster_time`). Never decreases.
    time_ms: int
    kind: EntryKind
    #: Command bytes, or the encoded configuration, or empty.
    data: bytes


@dataclass(frozen=True, slots=True)
class HardState:
    """Term and vote. They are stored as one record and must be durable before a message is sent (paper Figure 2)."""

    term: Term = 0
    vote: NodeId = NO_NODE


@dataclass(frozen=True, slots=True)
class Configuration:
    """The members of a group. Voters count towards quorums. Learners only receive the log (thesis 4.2.1).

    Both tuples are sorted so that iteration is deterministic.
    """

    voters: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    #: Sorted `(id, "host:port")` pairs. The core stores them but does not use them.
    addresses: tuple[tuple[NodeId, str], ...] = ()
    #: Sorted `(id, incarnation)` pairs. An incarnation is the unique id of a data directory, created outside the
    #: core. A member with a pair here must use that directory. A member without a pair is not bound to one yet.
    incarnations: tuple[tuple[NodeId, str], ...] = ()
    #: A unique id of the group, or empty if it has none yet. Once it is set, no log entry can change it. A group
    #: gets a new id when it is rebuilt by `mufakat restore` or `mufakat recover` (`raft.admission.group_identity`).
    group_id: str = ""
    #: Maximum duration of the read leases that a leader may grant (`raft.core.leases`). 0 allows no leases.
    lease_ms: int = 0

    @property
    def members(self) -> tuple[NodeId, ...]:
        return tuple(sorted((*self.voters, *self.learners)))

    @property
    def needs_later_version(self) -> bool:
        """True if `group_id` or `lease_ms` is set. Version 1 of the disk and network formats lacks these fields."""
        return bool(self.group_id or self.lease_ms)

    def address_of(self, member: NodeId) -> str:
        """Returns the member's `host:port`, or an empty string if it is unknown."""
        return _value_of(self.addresses, member)

    def incarnation_of(self, member: NodeId) -> str:
        """Returns the incarnation that the member's id is bound to, or an empty string if it is not bound."""
        return _value_of(self.incarnations, member)


def _value_of(pairs: tuple[tuple[NodeId, str], ...], wanted: NodeId) -> str:
    for id, value in pairs:
        if id == wanted:
            return value
    return ""


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """Metadata of a snapshot, which holds the state after applying all entries up to `index`."""

    index: Index = 0
    term: Term = 0
    #: Cluster time of the entry at `index`.
    time_ms: int = 0
    configuration: Configuration = Configuration()
