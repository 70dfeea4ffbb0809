"""Tests how leadership ends: lost quorum, hung disk, process stall and leadership transfer (thesis 3.10, 6.2)."""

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
from mufakat_server.raft.core.types import NO_NODE, Configuration, Role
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
    """Thesis 6.2: clients then look for another leader instead of waiting. One silent follower of two is harmless."""
    leader = settled_leader()
    for _ in range(40):
        leader.receive(*map(acknowledge, heartbeat(leader, "b")))

    leader.run_ms(MAX_MS - leader.core.config.heartbeat_ms)
    assert leader.leads
    leader.run_ms(100)

    assert not leader.leads


def test_replies_to_old_requests_do_not_keep_a_leader_in_office() -> None:
    """Related to known bug 69: the time of contact is the time at which the request was sent."""
    leader = settled_leader()
    old = heartbeat(leader)

    for _ in range(16):
        heartbeat(leader)
    leader.receive(*map(acknowledge, old))
    leader.pass_ms(60)

    assert not leader.leads


# Hung disk


@pytest.mark.parametrize("reads", [False, True], ids=["idle", "busy with reads"])
def test_leader_with_a_hung_disk_steps_down_within_two_election_timeouts(reads) -> None:
    """Known bug 38: heartbeats alone would keep a leader that commits nothing. Read rounds need no disk and must
    not postpone the disk check."""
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


def test_leader_with_a_slow_but_working_disk_stays_leader() -> None:
    leader = settled_leader()
    leader.disk_holds = True

    for _ in range(20):
        leader.propose(b"x")
        leader.receive(*map(acknowledge, heartbeat(leader)))
        leader.sync()

    assert leader.leads


def test_node_with_a_hung_disk_is_not_elected() -> None:
    """Vote requests are sent only after the node's own vote is durable."""
    node = Replica()
    node.disk_holds = True

    node.time_out()
    node.receive(vote_reply(node.sent(RequestVote)[0]))
    node.run_ms(3_000)

    assert not node.leads
    assert all(request.pre_vote for request in node.sent(RequestVote))


# Stalls


def test_stalled_leader_steps_down_and_rejects_pending_reads() -> None:
    """Known bug 68 (cowsql#99): another leader may exist by now, so replies buffered in the sockets prove nothing."""
    leader = settled_leader()
    leader.read(1)
    requests = leader.sent(AppendEntries)

    leader.core.stalled(leader.now_ms + 5_000)
    leader.receive(*map(acknowledge, requests))

    assert (leader.role, leader.core.state.leader) == (Role.FOLLOWER, NO_NODE)
    assert [state.index for state in leader.read_states] == [0]


def test_stalled_follower_or_candidate_waits_a_full_election_timeout() -> None:
    """Known bug 20: the leader's heartbeats are in the inbox, so an immediate campaign would be needless."""
    for node, role in ((follower_of("b", 1), Role.FOLLOWER), (Replica(pre_vote=False).time_out(), Role.CANDIDATE)):
        node.now_ms += 5_000

        node.core.stalled(node.now_ms)
        node.core.tick(node.now_ms)

        assert (node.role, node.term) == (role, 1)
        assert node.core.next_deadline_ms() >= node.now_ms + 400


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


def test_successor_campaigns_at_once_and_gets_votes_despite_a_live_leader() -> None:
    """Thesis 3.10, 4.2.3: the successor skips PreVote and flags its requests. Only the leader may send TimeoutNow."""
    successor, voter = follower_of("b", 1), follower_of("b", 1, id="c")
    successor.receive(TimeoutNow("c", "a", 1, 9))
    assert successor.role is Role.FOLLOWER

    successor.receive(TimeoutNow("b", "a", 1, 9))
    voter.receive(successor.one_sent(RequestVote, "c"))

    assert (successor.role, successor.term) == (Role.CANDIDATE, 2)
    assert voter.one_sent(RequestVoteReply).granted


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


def test_node_reelected_after_an_interrupted_transfer_accepts_proposals() -> None:
    """Known bug 19 (hashicorp#696): no transfer state may remain."""
    leader = settled_leader()
    leader.transfer("b")

    leader.stall()
    win(leader)

    leader.propose(b"x")


def test_leader_still_serves_reads_during_a_transfer() -> None:
    """Known bug 73: a read round proves leadership by itself. A transfer neither blocks nor skips the round."""
    leader = settled_leader()
    leader.transfer("b")

    leader.read(7)
    assert leader.read_states == []
    acknowledge_all(leader)

    assert [(state.context, state.index) for state in leader.read_states] == [(7, 1)]
