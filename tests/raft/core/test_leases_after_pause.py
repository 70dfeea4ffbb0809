"""Tests the read lease that a leader grants after a long pause to a node that lacks an entry from before the pause.

The leader is `a`, and `b` lags. The leader's second-last heartbeat precedes that entry, so rule 6 of
raft/core/leases.py allows the lease. These tests show that it is safe, and that the simulator's check agrees.
"""

from types import SimpleNamespace

import pytest

from mufakat_server.raft.core import leases
from mufakat_server.raft.core.messages import AppendEntries
from mufakat_server.raft.core.types import Index
from tests.raft.core.lease_tools import AGREED, acknowledged, answer, granted, leading
from tests.raft.core.replica import Replica
from tests.simulation.invariants.group import Group
from tests.simulation.invariants.observer import Violation
from tests.simulation.invariants.times import LeasesGranted
from tests.simulation.planted import load_bugs, planted


def leader_after_commit() -> tuple[Replica, Index]:
    """Returns a leader that has just sent a heartbeat and committed an entry, and the index of that entry."""
    leader = leading("b", "c")
    acknowledged(leader)
    index = leader.propose(b"x")
    leader.receive(*(answer(request, applied=index - 1) for request in leader.sent(AppendEntries)))
    assert leader.core.log.commit_index == index
    return leader, index


def exchange_heartbeats(leader: Replica, *, applied_at_b: Index) -> None:
    """Runs the next heartbeat, which is due at once after a pause, and delivers the replies of c and b."""
    leader.sent()
    leader.pass_ms(max(0, leader.core.heartbeat_deadline_ms - leader.now_ms))
    requests = {request.to: request for request in leader.sent(AppendEntries)}
    # No `Ready` is taken, so the grant for b stays in the leader's records.
    leader.core.receive(answer(requests["c"], applied=leader.core.applied_index), leader.now_ms)
    leader.core.receive(answer(requests["b"], applied=applied_at_b), leader.now_ms)


@pytest.mark.parametrize(("pause_ms", "duration_ms"), [(500, 599), (1_000, 199), (1_198, 1), (1_199, 0), (60_000, 0)])
def test_lease_of_the_lagging_node_ends_two_lease_durations_after_the_commit(pause_ms, duration_ms) -> None:
    """The read of a missing key relies on this limit (`leases.removal_unknown_ms`)."""
    leader, index = leader_after_commit()

    exchange_heartbeats(leader.stall(pause_ms), applied_at_b=index - 1)

    assert granted(leader, "b")[1] == duration_ms


def leader_after_many_pauses() -> tuple[Replica, Index]:
    """Like `leader_after_commit`, but the first lease of b has expired. Only `JUMPS_MAX` pauses prolong the wait."""
    leader, index = leader_after_commit()
    for _ in range(10):
        leader.stall(100)
    assert leader.core.leases.may_serve_until_ms("b") <= leader.now_ms
    return leader, index


def test_unreleased_entry_waits_for_the_new_lease_of_the_lagging_node() -> None:
    leader, index = leader_after_many_pauses()

    exchange_heartbeats(leader, applied_at_b=index - 1)

    until_ms = leader.now_ms + 199
    assert granted(leader, "b")[1] == 199
    assert not leases.is_done(leader.pass_ms(until_ms - leader.now_ms).core, "b", index)
    assert leases.is_done(leader.pass_ms(100).core, "b", index)


def test_lagging_node_gets_no_lease_if_the_entry_was_released_without_it() -> None:
    leader, index = leader_after_many_pauses()
    assert leases.is_done(leader.core, "b", index)

    exchange_heartbeats(leader, applied_at_b=index - 1)

    assert granted(leader, "b") == (0, 0)


def check_grants_after_pause() -> list[int]:
    """Runs the simulator's check on two heartbeats after a pause. Returns the durations of the leases for b."""
    leader, index = leader_after_commit()
    check, durations_ms = LeasesGranted(Group(AGREED)), []
    node = SimpleNamespace(id=leader.id, boots=1, core=leader.core, now_ms=lambda: leader.now_ms)
    check.on_commit(node, index - 1, index)
    leader.stall(1_050)
    for _ in range(2):
        exchange_heartbeats(leader, applied_at_b=index - 1)
        check.on_state(node)
        durations_ms.append(leader.core.leases.take_grant("b")[1])
    return durations_ms


def test_simulator_accepts_the_short_lease() -> None:
    assert check_grants_after_pause() == [149, 0]


@pytest.mark.parametrize(
    "bug", ["lagging_node_gets_a_full_lease_after_a_pause", "lapsed_lease_is_given_anew_too_early"]
)
def test_simulator_rejects_a_longer_or_later_lease(bug) -> None:
    with planted(load_bugs()[bug]), pytest.raises(Violation, match="a grants b a lease, which has not applied"):
        check_grants_after_pause()
