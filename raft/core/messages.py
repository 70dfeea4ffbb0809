"""Defines the messages that Raft nodes exchange (paper Figure 2; thesis 3.10, 4.2.3, 6.4, 9.6).

A reply repeats the `sequence` number of its request. A leader's sequence numbers strictly increase, so a reply
proves that the follower still accepted the leader after that request was *sent*. ReadIndex and leases rely on this.

Each term has its own range of numbers, so a leader that restarts and is elected again never reuses a number.
Otherwise it could mistake the reply to an old, delayed request for the reply to a new request.
"""

from msgspec import Struct

from .types import Entry, Index, NodeId, SnapshotMeta, Term

#: Sequence numbers per term, and the number of terms after which the ranges repeat. Together they use 63 bits.
_SEQUENCES_PER_TERM = 1 << 40
_TERMS_NUMBERED = 1 << 23


def sequence_before(term: Term) -> int:
    """Returns the number just before the first sequence number that the leader of `term` uses."""
    return term % _TERMS_NUMBERED * _SEQUENCES_PER_TERM


class CoreMessage(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Fields common to all messages. A message is encoded as a list of its tag and its fields in order. Never reuse
    a tag, and add new fields at the end, with a default."""

    sender: NodeId
    to: NodeId
    term: Term
    sequence: int


class RequestVote(CoreMessage, frozen=True, tag=1):
    """Paper 5.2. With `pre_vote`, `term` is the term in which the sender *would* campaign, and no node changes its
    term (thesis 9.6). With `transfer`, the old leader requested this election, so receivers must consider the
    request even if they are in contact with a leader (thesis 3.10)."""

    last_log_index: Index
    last_log_term: Term
    pre_vote: bool = False
    transfer: bool = False


class RequestVoteReply(CoreMessage, frozen=True, tag=2):
    """`term` is the responder's current term, except in a granted pre-vote, where it is the term of the request."""

    granted: bool
    pre_vote: bool = False


class AppendEntries(CoreMessage, frozen=True, tag=3):
    """Paper 5.3. Without entries it is a heartbeat or carries a new commit index."""

    prev_log_index: Index
    prev_log_term: Term
    leader_commit: Index
    entries: tuple[Entry, ...] = ()
    #: `(reply number, duration in ms)` of a lease that lets the follower serve reads from its cache, or `(0, 0)`. The
    #: lease counts from the time when the follower sent the reply with that `number` (`raft.core.leases`).
    lease: tuple[int, int] = (0, 0)
    #: `(index, ())`: the follower may send its clients the responses for all log entries up to `index`. The empty
    #: list is unused, but a node of release 0.5.0 requires it.
    release: tuple[Index, tuple[Index, ...]] = (0, ())
    #: True if the follower must send `Applied` as soon as it applies entries. The leader is waiting to learn of that.
    wants_applied: bool = False
    #: The time of sending, on the clock that the leader keeps for the group (`raft.core.cluster_time`).
    time_ms: int = 0


class AppendEntriesReply(CoreMessage, frozen=True, tag=4):
    """On success, the follower's log matches the leader's and is durable up to `match_index`.

    On rejection, `match_index` is 0, `hint_index` is the highest index at which the logs can match, and `hint_term`
    is the follower's term at that index (end of paper 5.3).
    """

    success: bool
    match_index: Index = 0
    #: On rejection: the `prev_log_index` of the request. The leader uses it to detect stale rejections.
    rejected_index: Index = 0
    hint_index: Index = 0
    hint_term: Term = 0
    #: Highest index that the follower has applied. It tells the leader which old values have left that node's cache.
    applied_index: Index = 0
    #: `AppendEntries.lease` refers to this reply by this number. It is never reused, even after a restart.
    number: int = 0


class Applied(CoreMessage, frozen=True, tag=12):
    """A follower reports its applied index to a leader that has set `wants_applied`."""

    applied_index: Index


class InstallSnapshot(CoreMessage, frozen=True, tag=5):
    """Paper 7. This message has only the metadata. The snapshot's data is streamed separately, in chunks."""

    snapshot: SnapshotMeta


class InstallSnapshotReply(CoreMessage, frozen=True, tag=6):
    """`match_index` is the index up to which the follower's state is now durable."""

    match_index: Index


class ReadIndex(CoreMessage, frozen=True, tag=7):
    """A follower requests an index at which its reads are linearizable (thesis 6.4). `sequence` is unique across
    restarts of the follower, so a reply cannot be matched to the wrong request."""


class ReadIndexReply(CoreMessage, frozen=True, tag=8):
    """An `index` of 0 is a rejection, for example because the responder is not the leader."""

    index: Index


class TimeoutNow(CoreMessage, frozen=True, tag=9):
    """The leader orders its successor to start an election immediately (thesis 3.10)."""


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
