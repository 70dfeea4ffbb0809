"""Tests that a leader keeps the log that a lagging follower needs, and slows writers to limit its size."""

import pytest

from mufakat_server.raft.core import catching_up, snapshotting
from mufakat_server.raft.core.errors import FollowerBehind
from mufakat_server.raft.core.log import ENTRY_OVERHEAD_BYTES
from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot, InstallSnapshotReply
from tests.raft.core.replica import Replica, acknowledge, acknowledge_all, compacted_leader, settled_leader

#: `CATCH_UP_BYTES` fits eight entries of `DATA`, including their overhead.
DATA = b"x" * 1_000
CATCH_UP_BYTES = 8 * (len(DATA) + ENTRY_OVERHEAD_BYTES)


def leader_that_sends_b_a_snapshot(*, newer: int = 0) -> tuple[Replica, InstallSnapshot]:
    """Returns a leader that has compacted the entries that b lacks, and the snapshot message for b.
    The leader appends `newer` entries after taking the snapshot. Follower b has replied recently.
    """
    leader = compacted_leader(catch_up_bytes_max=CATCH_UP_BYTES)
    write(leader, newer)
    return leader, leader.lose("b").one_sent(InstallSnapshot, "b")


def write(leader: Replica, count: int) -> list[AppendEntries]:
    """Proposes entries that only c acknowledges (b replies to heartbeats). Returns the requests in flight to b."""
    on_their_way = []
    for _ in range(count):
        leader.propose(DATA)
        while requests := leader.sent(AppendEntries):
            held = leader.core.progress["b"].match_index
            late = [r for r in requests if r.to == "b" and r.prev_log_index + len(r.entries) > held]
            on_their_way += late
            leader.receive(*(acknowledge(request) for request in requests if request not in late))
    return on_their_way


def refuses(leader: Replica) -> bool:
    try:
        write(leader, 1)
    except FollowerBehind:
        return True
    return False


def test_entries_after_a_snapshot_in_transfer_survive_newer_snapshots() -> None:
    """Otherwise the follower would need one snapshot after another for as long as the load lasts."""
    leader, offered = leader_that_sends_b_a_snapshot()
    write(leader, 2)

    assert catching_up.needed_from(leader.core) == offered.snapshot.index + 1

    leader.take_snapshot(retain=leader.core.applied_index + 1 - catching_up.needed_from(leader.core))
    leader.core.snapshot_sent("b", delivered=True, now_ms=leader.now_ms)
    reply = InstallSnapshotReply("b", "a", leader.term, offered.sequence, offered.snapshot.index)
    leader.receive(reply)
    probe = leader.one_sent(AppendEntries, "b")
    assert offered.snapshot.index == probe.prev_log_index
    leader.receive(acknowledge(probe))

    acknowledge_all(leader)
    assert leader.core.progress["b"].match_index == leader.core.log.last_index
    assert catching_up.needed_from(leader.core) == leader.core.log.last_index + 1


def test_proposals_are_rejected_before_the_log_kept_for_a_follower_is_too_large() -> None:
    """The limit starts at a quarter of `CATCH_UP_BYTES` and grows as the snapshot transfer advances. Time entries are
    still accepted, because expiry must not wait for a follower."""
    leader, _ = leader_that_sends_b_a_snapshot()

    for share, more in ((0.0, 2), (0.5, 3), (1.0, 3)):
        snapshotting.on_advanced(leader.core, "b", share)
        write(leader, more)
        assert refuses(leader)

    log = leader.core.log
    assert log.counted_bytes(catching_up.needed_from(leader.core) - 1, log.last_index) <= CATCH_UP_BYTES
    assert leader.core.propose_advance(leader.now_ms) == leader.core.log.last_index


def test_entries_from_before_the_snapshot_transfer_do_not_block_writers() -> None:
    """The log since the last snapshot may already fill half of `CATCH_UP_BYTES` when a follower needs the
    snapshot."""
    leader, _ = leader_that_sends_b_a_snapshot(newer=4)

    assert not refuses(leader)
    assert refuses(leader)


@pytest.mark.parametrize("answers", [False, True], ids=["silent", "no space for the snapshot"])
def test_leader_stops_waiting_for_a_follower_that_makes_no_progress(answers) -> None:
    """A dead member must not block writes. Failed snapshot transfers do not count as progress."""
    leader, _ = leader_that_sends_b_a_snapshot()
    write(leader, 2)
    until_ms = leader.now_ms + (leader.core.config.catch_up_patience_ms if answers else 1_000)

    while leader.now_ms <= until_ms:
        leader.pass_ms(50)
        requests = leader.sent(AppendEntries)
        leader.receive(*(acknowledge(request) for request in requests if answers or request.to == "c"))
        leader.core.snapshot_sent("b", delivered=False, now_ms=leader.now_ms)
        leader.drain()

    write(leader, 20)
    assert catching_up.needed_from(leader.core) == leader.core.log.last_index + 1


def test_slow_follower_limits_the_write_rate_once_the_kept_log_is_full() -> None:
    leader = settled_leader(catch_up_bytes_max=CATCH_UP_BYTES)
    on_their_way = write(leader, 8)
    assert refuses(leader)

    leader.receive(acknowledge(on_their_way[0]))

    assert not refuses(leader)


def test_a_follower_that_never_catches_up_slows_the_writers_for_a_bounded_time() -> None:
    """The follower has a slow disk. It makes steady progress, but the writers are always faster."""
    leader = settled_leader(catch_up_bytes_max=CATCH_UP_BYTES)
    on_their_way: list[AppendEntries] = []
    refused: list[int] = []

    for _ in range(200):
        leader.pass_ms(400)
        for _ in range(2):
            try:
                on_their_way += write(leader, 1)
            except FollowerBehind:
                refused.append(leader.now_ms)
        leader.receive(acknowledge(on_their_way.pop(0)))

    assert refused
    assert refused[-1] - refused[0] <= leader.core.config.catch_up_slowing_ms


def test_follower_that_has_caught_up_may_slow_the_writers_again() -> None:
    leader = settled_leader(catch_up_bytes_max=CATCH_UP_BYTES, catch_up_slowing_ms=0)

    for _ in range(2):
        on_their_way = write(leader, 10)
        assert leader.core.progress["b"].slows_until_ms is not None

        leader.receive(*map(acknowledge, on_their_way))

        assert leader.core.progress["b"].slows_until_ms is None
