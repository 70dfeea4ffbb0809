"""The messages between nodes, one immutable struct each (paper Figure 2; thesis 3.10, 4.2.3, 6.4, 9.6).

The requester chooses `sequence`, and the reply repeats it. A leader's sequences rise strictly, so a reply proves that
the follower still followed after that request was *sent*; ReadIndex rounds and leases use this. The leader of each
term has sequences of its own (`sequence_before`): a follower may read an old request late and refuse it in a new
term, which the node that sent it may lead after a restart.
"""

from msgspec import Struct

from mufakat_server.raft.core.types import Entry, Index, NodeId, SnapshotMeta, Term

#: Sequences that a term has, and terms after which they come again: together they fit 63 bits.
_SEQUENCES_PER_TERM = 1 << 40
_TERMS_NUMBERED = 1 << 23


def sequence_before(term: Term) -> int:
    """The leader of `term` numbers its messages from the next one on. A term has one leader, in one boot."""
    return term % _TERMS_NUMBERED * _SEQUENCES_PER_TERM


class CoreMessage(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What all of them say. On the wire a message is a list: its tag, then its fields in their order. So a tag is
    never used again, and a new field goes to the end, with a default."""

    sender: NodeId
    to: NodeId
    #: The sender's.
    term: Term
    sequence: int


class RequestVote(CoreMessage, frozen=True, tag=1):
    """Paper 5.2. With `pre_vote`, `term` is the term that the sender *would* campaign in (thesis 9.6) and nobody's
    term changes. With `transfer`, the old leader has asked for this election: receivers that still hear a leader must
    not ignore it (thesis 3.10)."""

    last_log_index: Index
    last_log_term: Term
    pre_vote: bool = False
    transfer: bool = False


class RequestVoteReply(CoreMessage, frozen=True, tag=2):
    """`term` is the responder's current term, but in a granted pre-vote it is the term of the request."""

    granted: bool
    pre_vote: bool = False


class AppendEntries(CoreMessage, frozen=True, tag=3):
    """Paper 5.3. Without entries it is a heartbeat or carries a new commit index."""

    prev_log_index: Index
    prev_log_term: Term
    leader_commit: Index
    entries: tuple[Entry, ...] = ()
    #: The lease that this message grants: `(number of a reply of the follower's, duration in ms)`;
    #: `(0, 0)` grants none. The cache's coherence protocol counts it from the follower's own send time.
    lease: tuple[int, int] = (0, 0)
    #: `(index, held)`: the answers to entries up to `index` are released, except those of the indexes in `held`.
    release: tuple[Index, tuple[Index, ...]] = (0, ())
    #: The leader waits for this follower to apply something: it should say so with `Applied` at once.
    wants_applied: bool = False
    #: The leader's cluster time when this was sent (`raft.core.cluster_time`).
    time_ms: int = 0


class AppendEntriesReply(CoreMessage, frozen=True, tag=4):
    """On success `match_index` is the last entry that this request proved equal, durable at the follower.
    On refusal `match_index` is 0 and the hint says where the logs may meet (paper 5.3, last paragraphs):
    `hint_index` is the highest index worth probing, `hint_term` the follower's term there."""

    success: bool
    match_index: Index = 0
    #: On refusal: the `prev_log_index` that was refused, so that the leader recognises a stale refusal.
    rejected_index: Index = 0
    hint_index: Index = 0
    hint_term: Term = 0
    #: Highest index that the follower has applied; the leader's coherence bookkeeping reads it.
    applied_index: Index = 0
    #: The follower chooses it, a new one for each reply in all its boots; grants of leases name it.
    number: int = 0


class Applied(CoreMessage, frozen=True, tag=12):
    """A follower tells the leader how far it has applied, because the leader waits for that."""

    applied_index: Index


class InstallSnapshot(CoreMessage, frozen=True, tag=5):
    """Paper 7. The core sees the snapshot whole; the driver streams its data in chunks below this message."""

    snapshot: SnapshotMeta


class InstallSnapshotReply(CoreMessage, frozen=True, tag=6):
    """`match_index` is the index up to which the follower's state is now durable."""

    match_index: Index


class ReadIndex(CoreMessage, frozen=True, tag=7):
    """A follower asks the leader for an index at which its reads are linearizable (thesis 6.4). `sequence` is unique
    over restarts of the asker, so that it never takes a reply for the answer to another question."""


class ReadIndexReply(CoreMessage, frozen=True, tag=8):
    """`index` 0 means refused: the receiver does not lead."""

    index: Index


class TimeoutNow(CoreMessage, frozen=True, tag=9):
    """The leader tells its chosen successor to campaign at once (thesis 3.10)."""


Message = (
    RequestVote
    | RequestVoteReply
    | AppendEntries
    | AppendEntriesReply
    | Applied
    | InstallSnapshot
    | InstallSnapshotReply
    | ReadIndex
    | ReadIndexReply
    | TimeoutNow
)
