"""Tests how the core sends, installs, rejects and takes snapshots (paper 7)."""

import pytest

from mufakat_server.raft.core import snapshotting
from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot, InstallSnapshotReply
from mufakat_server.raft.core.progress import ProgressState
from mufakat_server.raft.core.types import Configuration, HardState, SnapshotMeta
from tests.raft.core.replica import (
    FIVE,
    FOUR,
    THREE,
    Disk,
    Replica,
    acknowledge,
    acknowledge_all,
    append,
    compacted_leader,
    configuration_entry,
    entries,
    entry,
    follower_of,
    holding,
    leader_of,
    refuse,
    settled_leader,
)


def install(index: int, term: int, *, sender: str = "b", in_term: int = 5, configuration=THREE) -> InstallSnapshot:
    return InstallSnapshot(sender, "a", in_term, 9, SnapshotMeta(index, term, 0, configuration))


def committed(last: int, commit: int) -> Replica:
    """Returns a follower with `last` entries of term 1, of which `commit` are committed."""
    follower = holding(*[1] * last).receive(append("b", 5, (commit, 1), commit=commit))
    follower.sent()
    return follower


def offer(leader: Replica) -> InstallSnapshot:
    """Makes the leader probe b, and returns the snapshot message that it sends."""
    leader.lose("b")
    return leader.one_sent(InstallSnapshot, "b")


# Receiving


@pytest.mark.parametrize("term", [1, 4])
def test_a_snapshot_at_a_committed_index_is_acknowledged_and_not_installed(term) -> None:
    """Known bugs 41 and 51 (hashicorp#248, openraft ac3e5a89): late or repeated messages must not roll back state."""
    follower = committed(3, commit=3)

    follower.receive(install(2, term), install(3, term))

    assert (follower.log_terms, follower.core.log.snapshot.index) == ([1, 1, 1], 0)
    assert [reply.match_index for reply in follower.sent(InstallSnapshotReply)] == [3, 3]


def test_snapshot_of_a_log_prefix_keeps_the_later_entries() -> None:
    """Paper 7: those entries are still valid; only the commit index moves."""
    follower = holding(1, 1, 1, 1)

    follower.receive(install(2, 1))

    assert follower.log_terms == [1, 1, 1, 1]
    assert follower.core.log.commit_index == 2
    assert follower.one_sent(InstallSnapshotReply).match_index == 2


def test_installing_a_snapshot_installs_its_configuration() -> None:
    """Known bug 46: the configuration entries are not in the log. An uncommitted change in the replaced log is
    undone (known bug 82)."""
    follower = follower_of("b", 5, disk=Disk(HardState(5), [entry(1, 1), configuration_entry(2, FIVE)]))
    assert follower.core.configuration == FIVE

    follower.receive(install(9, 4, configuration=FOUR))

    assert follower.core.configuration == FOUR
    follower.restart()
    assert follower.core.configuration == FOUR
    assert (follower.core.log.commit_index, follower.core.applied_index) == (9, 9)


def test_snapshot_from_an_older_term_is_rejected_and_from_a_later_term_accepted() -> None:
    """Paper Figure 13, step 1. An accepted snapshot counts as contact with the leader."""
    follower = holding(1)
    follower.now_ms += 300

    follower.receive(install(9, 4, sender="c", in_term=4))
    assert (follower.core.log.last_index, follower.sent()[0].term) == (1, 5)
    follower.receive(install(9, 4, sender="c", in_term=6))

    assert follower.core.state.leader == "c"
    assert follower.core.next_deadline_ms() >= follower.now_ms + 400


def test_would_install_reports_whether_a_snapshot_is_worth_fetching() -> None:
    """Known bug 41."""
    follower = committed(3, commit=2)

    assert snapshotting.would_install(follower.core, install(3, 4))
    assert not snapshotting.would_install(follower.core, install(2, 1))
    assert not snapshotting.would_install(follower.core, install(9, 4, in_term=4))


# Sending


def test_stale_rejection_does_not_cause_another_snapshot() -> None:
    """Known bug 45 (cockroach#106793)."""
    leader = compacted_leader()
    snapshot = offer(leader)
    leader.receive(InstallSnapshotReply("b", "a", leader.term, snapshot.sequence, 2))
    acknowledge_all(leader)

    leader.receive(refuse(append("a", leader.term, (2, 1), to="b"), 0, 0))

    assert leader.sent(InstallSnapshot) == []
    assert leader.core.progress["b"].state is ProgressState.REPLICATE


def test_a_snapshot_that_could_not_be_sent_is_sent_again() -> None:
    """Known bug 40: nothing may stop replication silently."""
    leader = compacted_leader()
    offer(leader)

    leader.core.snapshot_sent("b", delivered=False, now_ms=leader.now_ms)
    leader.drain()

    assert len(leader.sent(InstallSnapshot, "b")) == 1


def test_a_lost_reply_to_a_snapshot_does_not_end_replication() -> None:
    """Known bugs 37 and 44: the leader must never depend on a single reply."""
    leader = compacted_leader()
    offer(leader)
    leader.core.snapshot_sent("b", delivered=True, now_ms=leader.now_ms)

    leader.receive(acknowledge(append("a", leader.term, to="b", sequence=leader.core.last_sequence)))

    assert leader.one_sent(AppendEntries, "b").prev_log_index == 2


def test_transfer_result_for_an_untracked_peer_is_ignored() -> None:
    """During the transfer, the peer was removed or this node lost leadership."""
    leader = compacted_leader()
    offer(leader)
    leader.receive(append("c", leader.term + 1, (2, 1)))

    leader.core.snapshot_sent("b", delivered=True, now_ms=leader.now_ms)
    leader.core.snapshot_sent("x", delivered=False, now_ms=leader.now_ms)

    assert leader.core.progress == {}


def test_acknowledged_snapshot_counts_toward_the_commit_quorum() -> None:
    """The follower has stored everything up to the snapshot's index (matchIndex in paper 5.3)."""
    leader = leader_of(FIVE, disk=Disk(HardState(1), entries(1, 1)))
    for request in leader.sent(AppendEntries)[:1]:
        leader.receive(acknowledge(request))

    leader.receive(InstallSnapshotReply("c", "a", leader.term, leader.core.last_sequence, 3))

    assert leader.core.log.commit_index == 3


# Taking


def test_every_newer_snapshot_compacts_the_log() -> None:
    """Known bug 48. The driver triggers snapshots, and the core must accept each of them."""
    leader = settled_leader()

    for number in range(2, 8):
        leader.propose(b"x")
        acknowledge_all(leader)
        leader.take_snapshot()
        assert leader.core.log.first_index == number + 1


def test_local_snapshot_is_ignored_if_a_newer_snapshot_was_installed() -> None:
    """Known bug 41: the leader's snapshot arrived while the local snapshot was being written."""
    follower = committed(2, commit=2)
    own = snapshotting.meta_at(follower.core, 2, 0)
    follower.receive(install(9, 4))

    follower.core.snapshot_taken(own, 3)

    assert follower.core.log.snapshot.index == 9
    assert follower.core.log.first_index == 10


def test_a_snapshot_is_labelled_with_term_and_configuration_of_its_index() -> None:
    """Paper 7, known bug 46: the snapshot must not include a later, uncommitted change."""
    follower = follower_of("b", 5, disk=Disk(HardState(5), [*entries(1, 1), configuration_entry(3, FOUR, term=2)]))
    follower.receive(append("b", 5, (2, 1), commit=2))

    assert snapshotting.meta_at(follower.core, 2, 70) == SnapshotMeta(2, 1, 70, THREE)


def test_a_server_that_knows_no_configuration_takes_no_snapshot() -> None:
    """Known bug 46: a snapshot from before the entry that added this server would have no voters."""
    added = configuration_entry(2, Configuration(("b",), ("a",)))
    node = Replica(configuration=Configuration(), disk=Disk(HardState(1), [entry(1, 1), added]))

    assert [snapshotting.may_take(node.core, index) for index in (1, 2)] == [False, True]


def test_a_state_machine_is_rebuilt_from_snapshot_and_log() -> None:
    """Thesis 3.8: each entry after the latest snapshot is applied again, once."""
    disk = Disk(HardState(2), entries(1, 2, first=6), SnapshotMeta(5, 1, 0, FOUR))
    node = Replica(disk=disk)
    assert (node.core.applied_index, node.core.configuration) == (5, FOUR)

    node.receive(append("b", 2, (7, 2), commit=7))

    assert [e.index for e in node.applied] == [6, 7]


@pytest.mark.parametrize(
    ("terms", "index", "term", "committed"),
    [
        ((1, 2, 2), 9, 2, 3),
        ((1, 2, 2, 2), 3, 2, 3),
        ((1, 2, 3, 3), 9, 2, 2),
        ((1, 2, 2), 9, 3, 0),
        ((1, 3, 3), 9, 2, 0),
        ((1, 1, 1, 2), 3, 2, 0),
        ((), 9, 2, 0),
    ],
    ids=["same term", "longer log", "later term follows", "older terms", "term skipped", "only after it", "empty"],
)
def test_offered_snapshot_commits_only_up_to_the_last_entry_of_its_term(terms, index, term, committed) -> None:
    follower = holding(*terms)

    follower.core.snapshot_offered(SnapshotMeta(index, term, 0, THREE))

    assert list(entries(*terms)[:committed]) == follower.drain().applied
    assert list(terms) == follower.log_terms and not follower.sent()


def test_offered_snapshot_never_lowers_the_commit_index() -> None:
    follower = holding(2, 2, snapshot=SnapshotMeta(5, 2, 0, THREE))

    follower.core.snapshot_offered(SnapshotMeta(3, 2, 0, THREE))

    assert follower.core.log.commit_index == 5


@pytest.mark.parametrize(("group_id", "committed"), [("ours", 2), ("theirs", 0), ("", 0)])
def test_offered_snapshot_of_another_group_commits_nothing(group_id, committed) -> None:
    first = configuration_entry(1, Configuration(THREE.voters, group_id="ours"))
    follower = Replica(disk=Disk(HardState(1), [first, entry(2, 1)]))

    follower.core.snapshot_offered(SnapshotMeta(9, 1, 0, Configuration(THREE.voters, group_id=group_id)))

    assert committed == follower.core.log.commit_index


@pytest.mark.parametrize(
    ("own", "other", "is_foreign"),
    [
        (None, "g1", False),
        ("g1", "g1", False),
        ("g1", "g2", True),
        ("", "g1", False),
        ("", "r1", True),
        ("g1", "", False),
    ],
)
def test_snapshot_is_foreign_only_if_the_identities_prove_it(own, other, is_foreign) -> None:
    follower = Replica()
    if own is not None:
        first = configuration_entry(1, Configuration(THREE.voters, group_id=own))
        follower = Replica(disk=Disk(HardState(1), [first])).receive(append("b", 5, (1, 1), commit=1))
    snapshot = SnapshotMeta(9, 1, 0, Configuration(THREE.voters, group_id=other))

    assert snapshotting.is_foreign(follower.core, snapshot) == is_foreign


def test_leader_ignores_an_offered_snapshot() -> None:
    leader = leader_of(disk=Disk(HardState(1), entries(1, 1)))

    leader.core.snapshot_offered(SnapshotMeta(2, 1, 0, THREE))

    assert leader.core.log.commit_index == 0
