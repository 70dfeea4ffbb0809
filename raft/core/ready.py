"""Defines `Ready`. As in etcd, the Raft core does no I/O itself, and returns the pending work in these fields:

1. `messages` may be sent immediately.
2. `persist` goes to the disk through one queue, which never reorders writes.
3. `messages_after_persist` are sent once that write and all earlier writes are durable. If `persist` is None, they
   wait for the writes that are already queued.
4. `committed` is applied immediately, in order.
"""

from msgspec import Struct

from .messages import Message
from .types import Entry, HardState, Index, NodeId, Role, SnapshotMeta, Term


class Persist(Struct, frozen=True):
    """One disk write. Its entries replace all existing entries at or after their first index."""

    #: Set if term or vote changed since the last write.
    hard_state: HardState | None
    entries: tuple[Entry, ...]
    #: Set if a leader's snapshot replaces the whole log; written before the entries.
    snapshot: SnapshotMeta | None = None


class ReadState(Struct, frozen=True):
    """The result of a ReadIndex request. Serve the read once `index` is applied, or retry it if `index` is 0."""

    context: int  # The id of the read.
    index: Index


class Ready(Struct, frozen=True):
    messages: tuple[Message, ...] = ()
    persist: Persist | None = None
    messages_after_persist: tuple[Message, ...] = ()
    committed: tuple[Entry, ...] = ()
    read_states: tuple[ReadState, ...] = ()

    def __bool__(self) -> bool:
        return self is not EMPTY_READY


#: The core returns this exact object when there is no work, which is the most common case.
EMPTY_READY = Ready()


class CoreStatus(Struct, frozen=True, kw_only=True):
    """The state of a core, for health endpoints and metrics."""

    id: NodeId
    role: Role
    term: Term
    vote: NodeId
    leader: NodeId
    first_index: Index
    last_index: Index
    durable_index: Index
    commit_index: Index
    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    elections: int
    leader_changes: int
    rejected_messages: int
    #: Highest commit index received from a leader. It can be beyond the end of the local log.
    heard_commit_index: Index = 0
