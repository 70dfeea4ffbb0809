"""How leadership ends: without a quorum, with a disk that hangs, after a stall, and by a transfer (thesis 3.10,
6.2)."""

import pytest

from mufakat_server.raft.core.errors import ConfigurationBusy, TransferInProgress
from mufakat_server.raft.core.messages import (
    AppendEntries,
    InstallSnapshot,
    InstallSnapshotReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
)
from mufakat_server.raft.core.types import NOBODY, Configuration, Role
from tests.core.replica import (
    Replica,
    acknowledge,
    acknowledge_all,
    follower_of,
    heartbeat,
    refuse,
    settled_leader,
    vote_reply,
    win,
)

MAX_MS = 800


# CheckQuorum


def test_a_leader_without_a_quorum_steps_down() -> None:
    """Thesis 6.2: its clients find another leader instead of waiting. One silent follower of two does not matter."""
    leader = settled_leader()
    for _ in range(40):
        leader.receive(*map(acknowledge, heartbeat(leader, "b")))

    leader.run_ms(MAX_MS - leader.core.config.heartbeat_ms)
    assert leader.leads
    leader.run_ms(100)

    assert not leader.leads


def test_answers_to_old_requests_do_not_keep_a_leader() -> None:
    """Known bug 69's neighbour: contact is dated from when the request was sent."""
    leader = settled_leader()
    old = heartbeat(leader)

    for _ in range(16):
        heartbeat(leader)
    leader.receive(*map(acknowledge, old))
    leader.pass_ms(60)

    assert not leader.leads


# A disk that hangs


@pytest.mark.parametrize("reads", [False, True], ids=["idle", "busy with reads"])
def test_a_leader_whose_disk_hangs_steps_down_within_two_election_timeouts(reads) -> None:
    """Known bug 38: heartbeats alone would keep it for ever, with nothing committed. Rounds for reads need no disk,
    and must not put off the look at it."""
    leader = settled_leader()
    leader.disk_holds = True
    leader.propose(b"x")
    started_ms = leader.now_ms

    for context in range(1_000):
        if not leader.leads:
            break
        if reads:
            leader.read(context)
        acknowledge_all(leader)
        leader.pass_ms(10)

    assert leader.now_ms - started_ms <= 2 * MAX_MS


def test_a_disk_that_is_slow_but_answers_keeps_the_leader() -> None:
    leader = settled_leader()
    leader.disk_holds = True

    for _ in range(20):
        leader.propose(b"x")
        leader.receive(*map(acknowledge, heartbeat(leader)))
        leader.sync()

    assert leader.leads


def test_a_node_whose_disk_hangs_is_not_elected() -> None:
    """Its requests wait for its own vote, and that waits for the disk."""
    node = Replica()
    node.disk_holds = True

    node.time_out()
    node.receive(vote_reply(node.sent(RequestVote)[0]))
    node.run_ms(3_000)

    assert not node.leads
    assert all(request.pre_vote for request in node.sent(RequestVote))


# Stalls


def test_a_leader_that_stood_still_leads_no_more_and_answers_no_read_from_before() -> None:
    """Known bug 68 (cowsql#99): another may have been elected meanwhile. What waits in the sockets proves nothing."""
    leader = settled_leader()
    leader.read(1)
    requests = leader.sent(AppendEntries)

    leader.core.stalled(leader.now_ms + 5_000)
    leader.receive(*map(acknowledge, requests))

    assert (leader.role, leader.core.state.leader) == (Role.FOLLOWER, NOBODY)
    assert [state.index for state in leader.read_states] == [0]


def test_whoever_else_stood_still_waits_a_whole_timeout() -> None:
    """Known bug 20: the leader's heartbeats are in the inbox; a campaign at once would disturb for nothing."""
    for node, role in ((follower_of("b", 1), Role.FOLLOWER), (Replica(pre_vote=False).time_out(), Role.CANDIDATE)):
        node.now_ms += 5_000

        node.core.stalled(node.now_ms)
        node.core.tick(node.now_ms)

        assert (node.role, node.term) == (role, 1)
        assert node.core.next_deadline_ms() >= node.now_ms + 400


# Transfer: tests/scenarios/transfer_under_loss.txt has the whole way, and what a lost message does to it


@pytest.mark.parametrize("to", ["a", "d", "l", ""])
def test_only_another_voter_can_be_the_successor(to) -> None:
    """Not the leader itself, a stranger, a learner or nobody."""
    leader = settled_leader(Configuration(("a", "b", "c"), ("l",)))

    assert not leader.transfer(to)
    leader.propose(b"x")


def test_leadership_is_handed_over_by_a_leader_and_to_one_successor() -> None:
    """The first successor may already campaign."""
    leader = settled_leader()

    assert not follower_of("b", 1).transfer("c")
    assert leader.transfer("b")
    assert not leader.transfer("c")


def test_the_successor_is_told_once_it_holds_everything() -> None:
    """Thesis 3.10, steps 1 to 3: the leader takes nothing new meanwhile."""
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


def test_a_successor_that_catches_up_by_a_snapshot_is_told_too() -> None:
    """The snapshot may reach to the very end of the log: no append follows that could complete the transfer."""
    leader = settled_leader()
    leader.propose(b"lost on its way to b")
    acknowledge_all(leader, "c")
    leader.take_snapshot()
    leader.receive(*map(acknowledge, heartbeat(leader, "b")))
    leader.transfer("b")
    leader.receive(refuse(leader.one_sent(AppendEntries, "b"), 1, 1))
    snapshot = leader.one_sent(InstallSnapshot, "b")

    leader.receive(InstallSnapshotReply("b", "a", leader.term, snapshot.sequence, snapshot.snapshot.index))

    assert [message.to for message in leader.sent(TimeoutNow)] == ["b"]


def test_the_successor_campaigns_at_once_and_is_heard_by_those_that_hear_the_leader() -> None:
    """Thesis 3.10, 4.2.3: without PreVote, and with a mark in its requests. Only the leader may name a successor."""
    successor, voter = follower_of("b", 1), follower_of("b", 1, id="c")
    successor.receive(TimeoutNow("c", "a", 1, 9))
    assert successor.role is Role.FOLLOWER

    successor.receive(TimeoutNow("b", "a", 1, 9))
    voter.receive(successor.one_sent(RequestVote, "c"))

    assert (successor.role, successor.term) == (Role.CANDIDATE, 2)
    assert voter.one_sent(RequestVoteReply).granted


def test_a_transfer_ends_in_time_though_reads_keep_the_leader_busy() -> None:
    """Known bug 19: a read round counts as a heartbeat to the followers, but must not stop the leader's clock."""
    leader = settled_leader()
    leader.transfer("b")

    for context in range(90):
        leader.read(context)
        acknowledge_all(leader)
        leader.pass_ms(10)

    assert leader.leads
    leader.propose(b"x")


def test_a_node_that_lost_leadership_in_a_transfer_and_won_it_back_takes_proposals() -> None:
    """Known bug 19 (hashicorp#696): nothing of the transfer stays behind."""
    leader = settled_leader()
    leader.transfer("b")

    leader.stall()
    win(leader)

    leader.propose(b"x")


def test_a_leader_that_hands_over_still_answers_its_followers_reads() -> None:
    """Known bug 73: a read round proves leadership by itself; a transfer neither spoils nor bypasses it."""
    leader = settled_leader()
    leader.transfer("b")

    leader.read(7)
    assert leader.read_states == []
    acknowledge_all(leader)

    assert [(state.context, state.index) for state in leader.read_states] == [(7, 1)]
