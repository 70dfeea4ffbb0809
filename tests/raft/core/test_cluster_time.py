"""Tests cluster time (raft/core/cluster_time.py): a leader change may lose time, but nothing expires early."""

from msgspec.structs import replace

from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot
from mufakat_server.raft.core.types import Entry, EntryKind, Role, SnapshotMeta
from tests.raft.core.replica import THREE, Replica, append, entry, follower_of, settled_leader, win


def told(follower: Replica, time_ms: int, *, leader: str = "b", term: int = 1, sequence: int = 3, **options) -> None:
    """Delivers an AppendEntries with this cluster time. By default it follows the no-op of term 1."""
    message = append(leader, term, **{"previous": (1, 1), "sequence": sequence, **options})
    follower.receive(replace(message, time_ms=time_ms))


def holding_a_no_op(**options) -> Replica:
    """Returns a follower of `b` that has the no-op of term 1."""
    follower = follower_of("b", 1, **options)
    follower.receive(append("b", 1, new=[entry(1, 1, b"", EntryKind.NOOP)], commit=1, sequence=2))
    return follower


def elect(replica: Replica) -> Entry:
    """Elects the replica and returns its no-op."""
    replica.sent()
    win(replica)
    return replica.core.log.entry(replica.core.term_start_index)


def test_leader_stamps_entries_and_sends_the_time_in_every_message() -> None:
    leader = settled_leader(check_quorum=False)
    leader.propose(b"x")
    first_ms = leader.core.log.last_time_ms
    leader.pass_ms(40)
    index = leader.core.propose_advance(leader.now_ms)
    entry = leader.core.log.entry(index)
    assert (entry.kind, entry.data, entry.time_ms) == (EntryKind.ADVANCE, b"", first_ms + 40)

    leader.run_ms(6_000)

    assert leader.sent(AppendEntries)[-1].time_ms >= entry.time_ms + 5_900


def test_cluster_time_runs_under_an_idle_leader_and_stops_without_a_leader() -> None:
    """The 6 s without an entry survive the leader. Then the time stops, so that locks can still be renewed."""
    follower = holding_a_no_op()
    told(follower, 6_000, sequence=4)
    told(follower, 5_950, sequence=3)
    follower.now_ms += 3_600_000

    assert follower.core.cluster_time_ms(follower.now_ms) == 6_000
    assert elect(follower).time_ms == 6_000


def test_time_from_a_deposed_leader_is_discarded_after_an_entry_of_its_successor() -> None:
    """Leader `b` was isolated at 5,000 and later sent 5,900 to this node only. Leader `c` continued from 5,000 and
    granted a lock at 5,100. Using 5,900 would expire that lock 800 ms early. The entry of `c` may arrive in the log
    or in a snapshot."""
    by_entry, by_snapshot = holding_a_no_op(), holding_a_no_op()
    for follower in (by_entry, by_snapshot):
        told(follower, 5_900, previous=(1, 1), sequence=3)

    told(by_entry, 5_150, leader="c", term=2, new=[Entry(2, 2, 5_100, EntryKind.COMMAND, b"lock")])
    by_snapshot.receive(InstallSnapshot("c", "a", 2, 1, SnapshotMeta(2, 2, 5_100, THREE)))

    assert elect(by_entry).time_ms == 5_150
    assert elect(by_snapshot).time_ms == 5_100


def test_time_from_a_leader_is_ignored_if_the_log_has_no_entry_of_its_term() -> None:
    """That leader's clock continues from a different log, so using it could expire something early."""
    follower = holding_a_no_op()
    told(follower, 9_000, leader="c", term=2, previous=(4, 2))

    assert elect(follower).time_ms == 0


def test_reelected_leader_continues_from_the_last_time_that_it_sent() -> None:
    leader = settled_leader()
    began_ms = leader.core.log.last_time_ms
    leader.run_ms(700)

    leader.core.step_down(leader.now_ms + 60_000)
    leader.now_ms += 60_000

    assert leader.role is Role.FOLLOWER
    assert 650 <= elect(leader).time_ms - began_ms <= 700


def test_follower_estimates_the_time_from_the_last_message() -> None:
    """An estimate from the last entry would be too high, because a new leader starts from an earlier time."""
    follower = holding_a_no_op()
    told(follower, 6_000, previous=(1, 1), sequence=3)
    follower.now_ms += 40
    before = follower.core.estimated_time_ms(follower.now_ms)
    follower.now_ms += 900

    told(follower, 6_100, leader="c", term=2, previous=(1, 1))

    assert before == 6_040
    assert follower.core.estimated_time_ms(follower.now_ms + 5) == 6_105


def test_node_without_leader_contact_reports_the_time_of_its_log() -> None:
    follower = holding_a_no_op()
    follower.receive(append("b", 1, (1, 1), [Entry(2, 1, 70, EntryKind.ADVANCE, b"")], sequence=3))

    follower.restart()

    assert follower.core.estimated_time_ms(follower.now_ms + 500) == 70


def test_time_entries_are_appended_even_if_the_next_deadline_is_far_away() -> None:
    """This limits the time that a restart of all nodes can lose."""
    leader = settled_leader(time_entry_ms=1_000)
    last_ms = leader.core.log.last_time_ms

    assert leader.core.time_entry_due_ms(last_ms + 60_000) == last_ms + 1_000
    assert leader.core.time_entry_due_ms(last_ms + 30) == last_ms + 30
