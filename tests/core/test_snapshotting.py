"""Snapshots as the core sees them: when one is sent, installed, refused or kept beside the log (paper 7)."""

import pytest

from mufakat_server.raft.core import snapshotting
from mufakat_server.raft.core.membership import encode_configuration
from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot, InstallSnapshotReply
from mufakat_server.raft.core.progress import ProgressState
from mufakat_server.raft.core.types import Configuration, EntryKind, HardState, SnapshotMeta
from tests.core.replica import (
    FIVE,
    THREE,
    Disk,
    Replica,
    acknowledge,
    acknowledge_all,
    append,
    entries,
    entry,
    follower_of,
    heartbeat,
    leader_of,
    refuse,
    settled_leader,
)

FOUR = Configuration(("a", "b", "c", "d"))


def install(index: int, term: int, *, sender: str = "b", in_term: int = 5, **options) -> InstallSnapshot:
    configuration = options.get("configuration", THREE)
    return InstallSnapshot(sender, "a", in_term, 9, SnapshotMeta(index, term, 0, configuration))


def holding(*terms: int, commit: int = 0) -> Replica:
    follower = follower_of("b", 5, disk=Disk(HardState(5), entries(*terms)))
    if commit:
        follower.receive(append("b", 5, (commit, terms[commit - 1]), commit=commit))
        follower.sent()
    return follower


def compacted_leader(**options) -> Replica:
    """A leader of a, b, c that has forgotten what b lacks: b holds 1, the log begins at 3."""
    leader = settled_leader(**options)
    leader.propose(b"lost on its way to b")
    acknowledge_all(leader, "c")
    leader.take_snapshot()
    leader.sent()
    return leader


def offer(leader: Replica) -> InstallSnapshot:
    """Let b be found to lack what is gone; the snapshot that it is sent."""
    leader.lose("b")
    return leader.one_sent(InstallSnapshot, "b")


# Received


@pytest.mark.parametrize("term", [1, 4])
def test_a_snapshot_at_a_committed_index_is_acknowledged_and_not_installed(term) -> None:
    """Known bugs 41 and 51 (hashicorp#248, openraft ac3e5a89): late and repeated messages set nothing back."""
    follower = holding(1, 1, 1, commit=3)

    follower.receive(install(2, term), install(3, term))

    assert (follower.log_terms, follower.core.log.snapshot.index) == ([1, 1, 1], 0)
    assert [reply.match_index for reply in follower.sent(InstallSnapshotReply)] == [3, 3]


def test_a_snapshot_of_a_prefix_of_the_log_keeps_what_follows() -> None:
    """Paper 7: those entries are still valid; only the commit index moves."""
    follower = holding(1, 1, 1, 1)

    follower.receive(install(2, 1))

    assert follower.log_terms == [1, 1, 1, 1]
    assert follower.core.log.commit_index == 2
    assert follower.one_sent(InstallSnapshotReply).match_index == 2


def test_a_snapshot_whose_last_entry_conflicts_replaces_the_whole_log() -> None:
    """Known bug 42 (hashicorp#697). Appends go on after it; a late one changes nothing (known bug 43)."""
    follower = holding(1, 1, 4, 4)

    follower.receive(install(3, 2), append("b", 5, (1, 1), entries(3, 3, first=2)))
    assert (follower.core.log.first_index, follower.core.log.last_index) == (4, 3)
    assert follower.disk.entries == []
    follower.receive(append("b", 5, (3, 2), entries(5, first=4), commit=4))

    assert [e.index for e in follower.applied] == [4]


def test_a_snapshot_brings_its_configuration() -> None:
    """Known bug 46: the entries that said so are not in the log. An uncommitted change in the log that it replaces is
    taken back (known bug 82)."""
    change = entry(2, 1, encode_configuration(FIVE), EntryKind.CONFIGURATION)
    follower = follower_of("b", 5, disk=Disk(HardState(5), [entry(1, 1), change]))
    assert follower.core.configuration == FIVE

    follower.receive(install(9, 4, configuration=FOUR))

    assert follower.core.configuration == FOUR
    follower.restart()
    assert follower.core.configuration == FOUR
    assert (follower.core.log.commit_index, follower.core.applied_index) == (9, 9)


def test_a_snapshot_of_an_older_term_is_refused_and_one_of_a_later_is_followed() -> None:
    """Paper Figure 13, step 1. It counts as hearing the leader."""
    follower = holding(1)
    follower.now_ms += 300

    follower.receive(install(9, 4, sender="c", in_term=4))
    assert (follower.core.log.last_index, follower.sent()[0].term) == (1, 5)
    follower.receive(install(9, 4, sender="c", in_term=6))

    assert follower.core.state.leader == "c"
    assert follower.core.next_deadline_ms() >= follower.now_ms + 400


def test_the_driver_is_told_whether_a_snapshot_is_worth_fetching() -> None:
    """Known bug 41: not for one that would not be installed."""
    follower = holding(1, 1, 1, commit=2)

    assert snapshotting.would_install(follower.core, install(3, 4))
    assert not snapshotting.would_install(follower.core, install(2, 1))
    assert not snapshotting.would_install(follower.core, install(9, 4, in_term=4))


# Sent


def test_a_peer_that_needs_what_is_compacted_is_sent_the_snapshot() -> None:
    """Paper 7; and no entries meanwhile, but heartbeats: storing it may take long (known bug 44)."""
    leader = compacted_leader()

    snapshot = offer(leader)

    assert snapshot.snapshot.index == 2
    leader.propose(b"x")
    assert [request.to for request in leader.sent(AppendEntries)] == ["c"]
    assert [request.to for request in heartbeat(leader)] == ["b", "c"]
    leader.receive(InstallSnapshotReply("b", "a", leader.term, snapshot.sequence, 2))
    request = leader.sent(AppendEntries, "b")[-1]
    assert (request.prev_log_index, [e.index for e in request.entries]) == (2, [3])


def test_an_acknowledged_append_may_end_a_snapshot_too() -> None:
    """Known bug 45: etcd's snapshot_succeed_via_app_resp; the entries had arrived after all."""
    leader = compacted_leader()
    offer(leader)

    leader.receive(acknowledge(append("a", leader.term, (2, 1), to="b", sequence=leader.core.last_sequence)))

    assert leader.core.progress["b"].state is not ProgressState.SNAPSHOT


def test_a_stale_refusal_does_not_bring_the_snapshot_back() -> None:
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
    """Known bugs 37 and 44: the leader waits for nothing that can be lost."""
    leader = compacted_leader()
    offer(leader)
    leader.core.snapshot_sent("b", delivered=True, now_ms=leader.now_ms)

    leader.receive(acknowledge(append("a", leader.term, to="b", sequence=leader.core.last_sequence)))

    assert leader.one_sent(AppendEntries, "b").prev_log_index == 2


def test_a_report_about_a_peer_that_is_gone_is_ignored() -> None:
    """It was removed, or this node leads no more, while the data was streaming."""
    leader = compacted_leader()
    offer(leader)
    leader.receive(append("c", leader.term + 1, (2, 1)))

    leader.core.snapshot_sent("b", delivered=True, now_ms=leader.now_ms)
    leader.core.snapshot_sent("x", delivered=False, now_ms=leader.now_ms)

    assert leader.core.progress == {}


def test_an_acknowledged_snapshot_counts_as_a_copy() -> None:
    """It is durable at the follower up to there (paper 5.3's matchIndex)."""
    leader = leader_of(FIVE, disk=Disk(HardState(1), entries(1, 1)))
    for request in leader.sent(AppendEntries)[:1]:
        leader.receive(acknowledge(request))

    leader.receive(InstallSnapshotReply("c", "a", leader.term, leader.core.last_sequence, 3))

    assert leader.core.log.commit_index == 3


# Taken


def test_compaction_goes_on_with_every_newer_snapshot() -> None:
    """Known bug 48: the trigger is the driver's; here, that the core never refuses the next one."""
    leader = settled_leader()

    for number in range(2, 8):
        leader.propose(b"x")
        acknowledge_all(leader)
        leader.take_snapshot()
        assert leader.core.log.first_index == number + 1


def test_an_own_snapshot_that_a_leaders_overtook_is_ignored() -> None:
    """Known bug 41: it was being written while the newer one was installed."""
    follower = holding(1, 1, commit=2)
    own = snapshotting.meta_at(follower.core, 2, 0)
    follower.receive(install(9, 4))

    follower.core.snapshot_taken(own, 3)

    assert follower.core.log.snapshot.index == 9
    assert follower.core.log.first_index == 10


def test_a_snapshot_is_labelled_with_term_and_configuration_of_its_index() -> None:
    """Paper 7; known bug 46: a later, uncommitted change is not in it."""
    change = entry(3, 2, encode_configuration(FOUR), EntryKind.CONFIGURATION)
    follower = follower_of("b", 5, disk=Disk(HardState(5), [*entries(1, 1), change]))
    follower.receive(append("b", 5, (2, 1), commit=2))

    assert snapshotting.meta_at(follower.core, 2, 70) == SnapshotMeta(2, 1, 70, THREE)


def test_a_server_that_knows_no_configuration_takes_no_snapshot() -> None:
    """Known bug 46: a snapshot from before the entry that added this server would say that nobody votes."""
    added = entry(2, 1, encode_configuration(Configuration(("b",), ("a",))), EntryKind.CONFIGURATION)
    node = Replica(configuration=Configuration(), disk=Disk(HardState(1), [entry(1, 1), added]))

    assert [snapshotting.may_take(node.core, index) for index in (1, 2)] == [False, True]


def test_a_state_machine_is_rebuilt_from_snapshot_and_log() -> None:
    """Thesis 3.8: by applying the entries behind the latest snapshot again, each once."""
    disk = Disk(HardState(2), entries(1, 2, first=6), SnapshotMeta(5, 1, 0, FOUR))
    node = Replica(disk=disk)
    assert (node.core.applied_index, node.core.configuration) == (5, FOUR)

    node.receive(append("b", 2, (7, 2), commit=7))

    assert [e.index for e in node.applied] == [6, 7]
