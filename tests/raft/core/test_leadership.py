"""Tests how leadership ends: lost quorum, hung disk and leadership transfer (thesis 3.10, 6.2)."""

import pytest

from mufakat_server.raft.core.errors import ConfigurationBusy, TransferInProgress
from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot, InstallSnapshotReply, TimeoutNow
from mufakat_server.raft.core.types import Configuration, Role
from tests.raft.core.replica import (
    acknowledge,
    acknowledge_all,
    compacted_leader,
    follower_of,
    heartbeat,
    refuse,
    settled_leader,
)

MAX_MS = 800


# CheckQuorum


def test_a_leader_without_a_quorum_steps_down() -> None:
    """Thesis 6.2: clients then look for another leader instead of waiting. One silent follower of two is harmless."""
    leader = settled_leader()
    for _ in range(40):
        leader.receive(*map(acknowledge, heartbeat(leader, "b")))

    leader.run_ms(MAX_MS - leader.core.config.heartbeat_ms)
    assert leader.leads
    leader.run_ms(100)

    assert not leader.leads


# Hung disk


def test_leader_with_a_hung_disk_steps_down_within_two_election_timeouts() -> None:
    """Known bug 38: heartbeats alone would keep a leader that commits nothing. Read rounds need no disk and must
    not postpone the disk check."""
    leader = settled_leader()
    leader.disk_holds = True
    leader.propose(b"x")
    started_ms = leader.now_ms

    for context in range(1_000):
        if not leader.leads:
            break
        leader.read(context)
        acknowledge_all(leader)
        leader.pass_ms(10)

    assert leader.now_ms - started_ms <= 2 * MAX_MS


# Stepping down on request


def test_a_leader_that_steps_down_with_a_delay_campaigns_only_after_it() -> None:
    """Its log may be the longest, so it would win again. It must campaign later, because no other node may win."""
    leader = settled_leader()
    leader.propose(b"x")

    leader.core.step_down(leader.now_ms, campaign_delay_ms=10_000)

    leader.run_ms(9_990)
    assert leader.core.state.role is Role.FOLLOWER
    leader.run_ms(MAX_MS + 10)
    assert leader.core.state.role is Role.PRE_CANDIDATE


# Leadership transfer. tests/scenarios/transfer_under_loss.txt shows a full transfer with lost messages.


@pytest.mark.parametrize("to", ["a", "d", "l", ""])
def test_only_another_voter_can_be_the_successor(to) -> None:
    """The cases are the leader itself, a non-member, a learner and an empty id."""
    leader = settled_leader(Configuration(("a", "b", "c"), ("l",)))

    assert not leader.transfer(to)
    leader.propose(b"x")


def test_only_a_leader_can_transfer_and_only_to_one_successor() -> None:
    """The first successor may already be campaigning."""
    leader = settled_leader()

    assert not follower_of("b", 1).transfer("c")
    assert leader.transfer("b")
    assert not leader.transfer("c")


def test_timeout_now_is_sent_once_the_successor_has_all_entries() -> None:
    """Thesis 3.10, steps 1 to 3: the leader accepts no proposals during the transfer."""
    leader = settled_leader()
    leader.propose(b"x")
    request = leader.one_sent(AppendEntries, "b")

    leader.transfer("b")
    for propose in (lambda: leader.propose(b"y"), lambda: leader.configure(Configuration(("a", "b")))):
        with pytest.raises((TransferInProgress, ConfigurationBusy)):
            propose()
    assert leader.sent(TimeoutNow) == []
    leader.receive(acknowledge(request), acknowledge(request))

    assert [message.to for message in leader.sent(TimeoutNow)] == ["b"]


def test_timeout_now_is_sent_to_a_successor_that_caught_up_by_snapshot() -> None:
    """If the snapshot covers the whole log, no later append could complete the transfer."""
    leader = compacted_leader()
    leader.receive(*map(acknowledge, heartbeat(leader, "b")))
    leader.transfer("b")
    leader.receive(refuse(leader.one_sent(AppendEntries, "b"), 1, 1))
    snapshot = leader.one_sent(InstallSnapshot, "b")

    leader.receive(InstallSnapshotReply("b", "a", leader.term, snapshot.sequence, snapshot.snapshot.index))

    assert [message.to for message in leader.sent(TimeoutNow)] == ["b"]


def test_timeout_now_counts_only_from_the_leader() -> None:
    assert follower_of("b", 1).receive(TimeoutNow("c", "a", 1, 9)).role is Role.FOLLOWER


def test_transfer_times_out_even_under_constant_reads() -> None:
    """Known bug 19: a read round replaces a heartbeat, but must not postpone the leader's other timers."""
    leader = settled_leader()
    leader.transfer("b")

    for context in range(90):
        leader.read(context)
        acknowledge_all(leader)
        leader.pass_ms(10)

    assert leader.leads
    leader.propose(b"x")


def test_leader_still_serves_reads_during_a_transfer() -> None:
    """Known bug 73: a read round proves leadership by itself. A transfer neither blocks nor skips the round."""
    leader = settled_leader()
    leader.transfer("b")

    leader.read(7)
    assert leader.read_states == []
    acknowledge_all(leader)

    assert [(state.context, state.index) for state in leader.read_states] == [(7, 1)]
