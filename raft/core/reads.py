"""Implements linearizable reads without a log entry (ReadIndex, thesis 6.4).

The leader records its commit index as the read index. It then confirms its leadership with a *round*: it sends new
AppendEntries and waits for a quorum of replies. One round serves all reads that were waiting when it started. Later
reads wait for the next round, and rounds may overlap. A new leader does not know the commit index until it has
committed an entry of its own term, so reads wait for its no-op (etcd#7331). The caller gives each read an id, its
*context*, which must be unique across restarts (etcd-io/raft#397). A read index of 0 means that the read is rejected.

A follower's read needs no round if that follower and the leader form a quorum, as with three voters. The follower's
request proves that both nodes were still in the leader's term after the read began. A newer leader needs the vote of
one of these two nodes, so no newer leader existed when the read began. This proof does not cover other waiting
reads, because they may have begun after the follower sent its request.
"""

from .messages import ReadIndex, ReadIndexReply
from .quorum import quorum_value
from .ready import ReadState
from .server import Server
from .types import NO_NODE, Index, NodeId, Role


def read(raft: Server, context: int) -> None:
    """Starts a read for this node. The result is a `ReadState` with the same context."""
    if raft.state.role is Role.LEADER:
        _add(raft, raft.id, context)
    elif raft.state.leader != NO_NODE:
        raft.send(ReadIndex(sender=raft.id, to=raft.state.leader, term=raft.state.term, sequence=context))
    else:
        _answer(raft, raft.id, context, 0)


def on_read_index(raft: Server, message: ReadIndex) -> None:
    if raft.state.role is not Role.LEADER:
        _answer(raft, message.sender, message.sequence, 0)
    elif _knows_commit(raft) and _are_quorum(raft, message.sender):
        _answer(raft, message.sender, message.sequence, raft.log.commit_index)
    else:
        _add(raft, message.sender, message.sequence)


def reject(raft: Server, message: ReadIndex) -> None:
    """Rejects a request from an old term. The sender must find the current leader and retry."""
    _answer(raft, message.sender, message.sequence, 0)


def on_read_index_reply(raft: Server, message: ReadIndexReply) -> None:
    raft.read_states.append(ReadState(message.sequence, message.index))


def _knows_commit(raft: Server) -> bool:
    """Returns True if the leader has committed the entry that opens its term."""
    return raft.log.commit_index >= raft.opening_index


def _are_quorum(raft: Server, asker: NodeId) -> bool:
    """Returns True if the leader and `asker` together form a quorum."""
    return quorum_value({raft.id: 1, asker: 1}, raft.configuration.voters) == 1


def _add(raft: Server, asker: NodeId, context: int) -> None:
    if raft.reads.count >= raft.config.reads_waiting_max:
        _answer(raft, asker, context, 0)
    else:
        raft.reads.add(asker, context)


def _answer(raft: Server, asker: NodeId, context: int, index: Index) -> None:
    if asker == raft.id:
        raft.read_states.append(ReadState(context, index))
    else:
        progress = raft.progress.get(asker)
        if index and progress is not None:
            # The follower can read only after it has applied the entry at `index`, so tell it of the commit soon.
            progress.want_commit(index, raft.now_ms)
        raft.send(ReadIndexReply(sender=raft.id, to=asker, term=raft.state.term, sequence=context, index=index))


def maybe_start_round(raft: Server) -> bool:
    """Starts a round for the waiting reads and returns True. The next AppendEntries messages form the round.
    Returns False if no read waits, the previous round is too recent, or the leader's no-op is not committed."""
    if not raft.reads.may_start(raft.now_ms) or not _knows_commit(raft):
        return False
    raft.reads.start(raft.last_sequence + 1, raft.log.commit_index, raft.now_ms)
    return True


def on_ack(raft: Server) -> None:
    """Completes the reads of every round that a quorum has now confirmed."""
    if not raft.reads.count:
        return
    acked = {peer: progress.acked_sequence for peer, progress in raft.progress.items()}
    acked[raft.id] = raft.last_sequence + 1
    for index, requests in raft.reads.take_confirmed(quorum_value(acked, raft.configuration.voters)):
        for asker, context in requests:
            _answer(raft, asker, context, index)


def reject_all(raft: Server) -> None:
    """Rejects all pending reads when this node steps down. The requesters must retry."""
    for asker, context in raft.reads.take_all():
        _answer(raft, asker, context, 0)
