"""Tests which messages must wait for the disk, and which state a completed write makes durable.

A node sends no message with a new term or vote before both are durable, and acknowledges only durable entries.
Pre-vote requests and granted pre-votes need not wait: they promise nothing and do not carry the sender's term.
"""

from collections.abc import Callable

import pytest

from mufakat_server.raft.core.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from mufakat_server.raft.core.types import HardState, SnapshotMeta
from tests.raft.core.replica import (
    THREE,
    Disk,
    Replica,
    acknowledge,
    append,
    compacted_leader,
    entries,
    entry,
    follower_of,
    holding,
    settled_leader,
    vote_reply,
    vote_request,
)


def slow(replica: Replica) -> Replica:
    """Makes the replica's disk writes wait for `sync`."""
    replica.disk_holds = True
    return replica


def slow_follower(*terms: int) -> Replica:
    """Returns a follower of b in term 1 with a slow disk and one entry for each of the terms."""
    return slow(holding(*terms, term=1))


def install(index: int) -> InstallSnapshot:
    return InstallSnapshot("b", "a", 1, 2, SnapshotMeta(index, 1, 0, THREE))


def in_a_new_term() -> Replica:
    """Returns a follower that has just learned term 5 from leader c. The term is not durable yet."""
    follower = slow_follower()
    follower.receive(append("c", 5))
    assert follower.writes_waiting
    return follower


# Messages that wait for the disk


REPLIES_IN_A_NEW_TERM: dict[str, tuple[Message, type]] = {
    "append accepted": (append("c", 5), AppendEntriesReply),
    "append rejected for its log position": (append("c", 5, (7, 4)), AppendEntriesReply),
    "append rejected for its term": (append("b", 1), AppendEntriesReply),
    "outdated snapshot": (InstallSnapshot("c", "a", 5, 9, SnapshotMeta(0, 0, 0, THREE)), InstallSnapshotReply),
    "vote rejected": (vote_request("b", 5), RequestVoteReply),
    "pre-vote rejected": (vote_request("b", 3, pre_vote=True), RequestVoteReply),
    "read rejected": (ReadIndex("b", "a", 5, 3), ReadIndexReply),
    "read rejected for its term": (ReadIndex("b", "a", 2, 3), ReadIndexReply),
}


@pytest.mark.parametrize(("message", "reply"), REPLIES_IN_A_NEW_TERM.values(), ids=REPLIES_IN_A_NEW_TERM.keys())
def test_no_reply_carries_a_term_that_is_not_durable(message, reply) -> None:
    """Known bugs 1 and 3: after a crash the node would forget a term that it has reported to other nodes."""
    follower = in_a_new_term()

    follower.receive(message)
    assert follower.sent() == []

    follower.sync()
    assert reply in {type(sent) for sent in follower.sent()}


@pytest.mark.parametrize("known", [0, 1], ids=["a new term", "a term that is durable already"])
def test_vote_is_sent_only_after_it_is_durable(known) -> None:
    """Known bugs 1 and 2: term and vote are one write. The term alone would not prevent a second vote."""
    voter = slow(Replica(disk=Disk(HardState(known))))

    voter.receive(vote_request("b", 1))
    assert voter.sent() == []
    voter.sync(1)

    assert voter.disk.hard_state == HardState(1, "b")
    assert voter.one_sent(RequestVoteReply).granted


def test_candidate_requests_votes_only_after_its_own_vote_is_durable() -> None:
    """Otherwise it could vote again in the same term after a crash. Pre-votes are sent at once (thesis 9.6)."""
    node = slow(Replica())
    node.time_out()
    node.receive(vote_reply(node.sent(RequestVote)[0]))
    assert node.sent(RequestVote) == []

    node.sync()

    assert node.disk.hard_state == HardState(1, "a")
    assert [request.to for request in node.sent(RequestVote)] == ["b", "c"]


def test_granted_pre_vote_is_sent_at_once() -> None:
    """A slow disk must not delay the pre-vote round."""
    granter = slow(Replica())
    granter.receive(vote_request("c", 7))

    granter.receive(vote_request("b", 8, pre_vote=True))

    assert granter.writes_waiting == 1
    assert granter.one_sent(RequestVoteReply).pre_vote


def test_an_append_is_acknowledged_only_once_its_entries_are_durable() -> None:
    """Known bugs 3 and 53. A repeated request also waits for the first write. A reply that confirms no new entry is
    sent at once, or a slow disk would look like a dead node."""
    follower = slow_follower()

    for sequence in (1, 2):
        follower.receive(append("b", 1, new=entries(1, 1), sequence=sequence))
    assert follower.sent() == []
    follower.receive(append("b", 1, sequence=3), append("b", 1, (9, 1), sequence=4))
    assert [reply.sequence for reply in follower.sent()] == [3, 4]

    follower.sync(1)
    assert [(reply.sequence, reply.match_index) for reply in follower.sent()] == [(1, 2)]
    follower.sync(1)
    assert [(reply.sequence, reply.match_index) for reply in follower.sent()] == [(2, 2)]


@pytest.mark.parametrize("held", [(), (1, 1)], ids=["installed", "already in the log"])
def test_a_snapshot_is_acknowledged_only_once_its_entries_are_durable(held) -> None:
    """The leader never sends acknowledged entries again."""
    follower = slow_follower()
    follower.receive(append("b", 1, new=entries(*held)))
    follower.sent()

    follower.receive(install(2))
    assert follower.sent() == []
    follower.sync()

    assert follower.sent(InstallSnapshotReply)[0].match_index == 2


def test_read_index_request_waits_until_its_term_is_durable() -> None:
    follower = in_a_new_term()

    follower.read(1)
    assert follower.sent() == []
    follower.sync()

    assert follower.sent(ReadIndex)[0].term == 5


# Messages that a leader sends without waiting


LEADER_SENDS: dict[str, tuple[Callable[[Replica], object], type]] = {
    "entries": (lambda leader: leader.propose(b"x"), AppendEntries),
    "heartbeat": (lambda leader: leader.pass_ms(50), AppendEntries),
    "read round": (lambda leader: leader.read(1), AppendEntries),
    "TimeoutNow": (lambda leader: leader.transfer("b"), TimeoutNow),
    "ReadIndex rejection": (lambda leader: leader.receive(ReadIndex("b", "a", 0, 1)), ReadIndexReply),
    "snapshot": (lambda leader: leader.lose("c"), InstallSnapshot),
}


@pytest.mark.parametrize(("action", "kind"), LEADER_SENDS.values(), ids=LEADER_SENDS.keys())
def test_a_leader_sends_without_waiting_for_its_own_disk(action, kind) -> None:
    """Thesis 10.2.1: the leader's term is durable, so it can replicate and write entries in parallel."""
    leader = compacted_leader("c")
    slow(leader).core.propose((b"busy",), leader.now_ms)
    leader.drain()
    leader.receive(*(acknowledge(request) for request in leader.sent(AppendEntries, "b")))
    leader.sent()

    action(leader)

    assert leader.writes_waiting
    assert kind in {type(sent) for sent in leader.sent()}


# Completed writes


#: Messages that start one write each, and the durable index after each of these writes. The log has entry 1.
OVERLAPPING_WRITES = {
    # Known bug 33 (etcd's async_storage_writes_append_aba_race): writes 1 and 3 have the same index and term.
    "written, replaced and written again": (
        [append(id, term, (1, 1), [entry(2, of)]) for id, term, of in (("b", 2, 2), ("c", 3, 3), ("d", 4, 2))],
        [1, 1, 2],
    ),
    "partly replaced": (
        [append("b", 1, (1, 1), entries(1, 1, 1, first=2)), append("c", 2, (2, 1), [entry(3, 2)])],
        [2, 3],
    ),
    # Known bugs 42 and 43: the logs on disk and in memory differ until the snapshot is stored.
    "replaced by a snapshot": (
        [append("b", 1, (1, 1), entries(1, 1, first=2)), install(9)],
        [0, 9],
    ),
}


@pytest.mark.parametrize(("messages", "durable"), OVERLAPPING_WRITES.values(), ids=OVERLAPPING_WRITES.keys())
def test_entries_of_a_write_are_durable_unless_a_later_write_replaces_them(messages, durable) -> None:
    follower = slow_follower(1)
    for message in messages:
        follower.receive(message)

    assert [follower.sync(1).core.log.durable_index for _ in messages] == durable
    assert [each.term for each in follower.disk.entries] == follower.log_terms


def test_truncation_that_is_only_in_memory_also_limits_the_durable_index() -> None:
    follower = slow_follower(1)
    follower.receive(append("b", 1, (1, 1), entries(1, 1, first=2)))
    follower.core.receive(append("c", 2, (1, 1), entries(2, first=2)), follower.now_ms)

    first_write = follower._writes[0][0]
    follower.core.persisted(first_write, follower.now_ms)

    assert follower.core.log.durable_index == 1


def test_two_consecutive_snapshots_are_durable_after_the_second_write() -> None:
    """Known bug 43: etcd#18055 panicked."""
    follower = slow_follower(1).receive(install(9)).receive(install(20))

    assert [follower.sync(1).core.log.durable_index for _ in range(2)] == [0, 20]
    assert follower.core.applied_index == 20


def test_snapshot_and_the_following_entries_are_one_write() -> None:
    """The snapshot is written before the entries (raft/core/ready.py). Only the newer of two snapshots is written."""
    follower = follower_of("b", 1)
    for sequence, index in ((2, 5), (3, 9)):
        snapshot = SnapshotMeta(index, 1, 0, THREE)
        follower.core.receive(InstallSnapshot("b", "a", 1, sequence, snapshot), follower.now_ms)
    follower.core.receive(append("b", 1, (9, 1), entries(1, first=10)), follower.now_ms)

    persist = follower.core.take_ready().persist

    assert persist is not None
    assert (persist.snapshot, [e.index for e in persist.entries]) == (snapshot, [10])
    assert follower.core.take_ready().persist is None


def test_write_that_completes_after_the_leader_is_deposed_commits_nothing() -> None:
    """Related to known bug 6: the role and the term can change during a disk write."""
    leader = slow(settled_leader())
    leader.propose(b"x")
    leader.receive(acknowledge(leader.one_sent(AppendEntries, "b")))
    leader.core.receive(append("c", 2, (1, 1)), leader.now_ms)

    leader.sync()

    assert leader.core.log.commit_index == 1


def test_own_vote_that_becomes_durable_too_late_wins_no_election() -> None:
    """The candidate moved on to a later term while its vote was being written."""
    node = slow(Replica(pre_vote=False))
    node.time_out()
    node.receive(vote_request("b", 5))

    node.sync()

    assert not node.leads
    assert node.disk.hard_state == HardState(5, "b")


def test_one_completion_can_cover_several_writes() -> None:
    """A driver that syncs several writes together reports only the last write."""
    follower = slow_follower()
    follower.receive(vote_request("b", 3, transfer=True))
    for index in (1, 2, 3):
        follower.receive(append("b", 3, (index - 1, 3 if index > 1 else 0), [entry(index, 3)]))
    last = [persist for persist, _ in follower._writes if persist is not None][-1]

    follower.core.persisted(last, follower.now_ms)

    assert follower.core.durable_hard_state == HardState(3, "b")
    assert follower.core.log.durable_index == 3
    assert follower.core.oldest_persist_ms is None


def test_core_reports_the_start_time_of_the_oldest_pending_write() -> None:
    """Known bug 38: the check for a hung disk uses this time."""
    leader = settled_leader()
    assert leader.core.oldest_persist_ms is None
    leader.disk_holds = True
    leader.propose(b"x")
    ordered_ms = leader.now_ms
    leader.pass_ms(30)
    leader.propose(b"y")

    assert leader.core.oldest_persist_ms == ordered_ms
    leader.sync(1)
    assert leader.core.oldest_persist_ms == ordered_ms + 30
