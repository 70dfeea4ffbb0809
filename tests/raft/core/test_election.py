"""Tests elections (paper 5.1, 5.2, 5.4.1, 6; thesis 4.2.3, 9.6) and the fast election after a broken connection."""

import pytest

from mufakat_server.raft.core.election import FAST_RETRIES_MAX
from mufakat_server.raft.core.messages import RequestVote, RequestVoteReply
from mufakat_server.raft.core.types import NO_NODE, Configuration, HardState, Role
from tests.raft.core.cluster import Cluster
from tests.raft.core.replica import (
    FIVE,
    Disk,
    Replica,
    append,
    entries,
    follower_of,
    settled_leader,
    vote_reply,
    vote_request,
)

MIN_MS, MAX_MS = 400, 800
WITH_LEARNER = Configuration(("a", "b", "c"), ("l",))


# Terms


def test_request_with_an_older_term_is_rejected_with_the_current_term() -> None:
    """Paper 5.1, known bug 22: old messages from a deposed leader must not change the log."""
    server = follower_of("b", 5, disk=Disk(HardState(5), entries(1, 2, 3)))
    server.now_ms += MIN_MS

    server.receive(vote_request("c", 4, (9, 4)), append("c", 4, (1, 1), entries(4, first=2)))

    vote, refusal = server.sent()
    assert (vote.granted, vote.term) == (False, 5)
    assert (refusal.success, refusal.term) == (False, 5)
    assert server.log_terms == [1, 2, 3]


# Candidates


def test_candidate_votes_for_itself_in_the_next_term_and_asks_all_other_voters() -> None:
    """Paper 5.2, 5.4.1: the request carries the last log position. Learners have no vote (thesis 4.2.1)."""
    node = Replica(configuration=WITH_LEARNER, disk=Disk(HardState(4), entries(1, 4)), pre_vote=False)

    requests = node.time_out().sent()

    assert node.core.state.hard_state == HardState(5, "a")
    sequence = requests[0].sequence
    assert requests == [vote_request("a", 5, (2, 4), to=peer, sequence=sequence) for peer in "bc"]
    node.receive(RequestVoteReply("l", "a", 5, sequence, True))
    assert node.role is Role.CANDIDATE


def test_isolated_server_does_not_raise_its_term() -> None:
    """Thesis 9.6. This also holds for a server that was already a candidate."""
    node = Replica()
    node.time_out()
    node.receive(vote_reply(node.sent(RequestVote)[0]))
    assert node.role is Role.CANDIDATE

    node.run_ms(60_000)

    assert (node.role, node.term) == (Role.PRE_CANDIDATE, 1)


def test_stale_vote_is_not_counted_in_a_later_round() -> None:
    """Known bug 5 (eliben/raft#13): a reply must match both the sequence number and the term."""
    node = Replica(pre_vote=False)
    node.time_out()
    first = node.sent(RequestVote)
    node.time_out()
    second = node.sent(RequestVote)

    node.receive(vote_reply(first[0]), vote_reply(first[1]))
    assert node.role is Role.CANDIDATE
    node.receive(vote_reply(second[0]))

    assert node.leads


@pytest.mark.parametrize("pre_vote", [True, False])
@pytest.mark.parametrize("term", [1, 2], ids=["the same term", "a later term"])
def test_candidate_follows_a_leader_of_the_same_or_a_later_term(term, pre_vote) -> None:
    """Paper 5.2. With PreVote the node has not raised its term yet (thesis 9.6)."""
    node = Replica(disk=Disk(HardState(int(pre_vote))), pre_vote=pre_vote).time_out()
    assert (node.role, node.term) == (Role.PRE_CANDIDATE if pre_vote else Role.CANDIDATE, 1)

    node.receive(append("b", term))

    assert (node.role, node.core.state.leader, node.term) == (Role.FOLLOWER, "b", term)


@pytest.mark.parametrize("configuration", [Configuration(("b", "c"), ("a",)), Configuration()], ids=str)
def test_non_voter_does_not_campaign_and_forgets_its_leader_after_a_timeout(configuration) -> None:
    """Known bug 14. A node without a configuration accepts messages only from its known leader. If it never forgot
    that leader, it would ignore the next leader until a restart."""
    node = Replica(configuration=configuration)
    node.receive(append("b", 1))
    assert node.core.state.leader == "b"
    node.sent()

    node.run_ms(2 * MAX_MS)

    assert (node.core.state.leader, node.role, node.term) == (NO_NODE, Role.FOLLOWER, 1)
    assert node.sent() == []


def test_servers_that_restart_together_elect_a_leader() -> None:
    """Paper 5.2: random timeouts resolve split votes (known bug 11), and restarted followers time out (known bug
    18). Committed entries survive (thesis 3.8)."""
    cluster = Cluster(FIVE, pre_vote=False)
    cluster.run(5_000)
    ((leader, _),) = cluster.leaders
    cluster.propose(leader, b"x")
    for id in "abcde":
        cluster.crash(id)
        cluster.restart(id)
    assert {cluster.nodes[id].core.log.commit_index for id in "abcde"} == {0}

    cluster.run(5_000)

    assert len(cluster.leaders) == 1
    assert all(cluster.nodes[id].commands == [b"x"] for id in "abcde")


# Voters


def test_first_candidate_gets_the_only_vote_of_a_term_even_after_a_restart() -> None:
    """Paper 5.2 (known bug 1). A repeated request gets the vote again, in case the reply was lost (known bug 13)."""
    voter = Replica()

    voter.receive(vote_request("b", 1), vote_request("c", 1), vote_request("b", 1))
    assert [reply.granted for reply in voter.sent(RequestVoteReply)] == [True, False, True]
    voter.restart()
    voter.receive(vote_request("c", 1), vote_request("b", 1))

    assert [reply.granted for reply in voter.sent(RequestVoteReply)] == [False, True]


@pytest.mark.parametrize("pre_vote", [True, False])
def test_node_in_contact_with_a_leader_grants_no_vote_and_keeps_its_term(pre_vote) -> None:
    """Paper 6, thesis 4.2.3: a removed server must not disrupt the group (known bug 14). The rule applies to the
    leader itself for as long as a quorum replies."""
    for server in (follower_of("b", 1), settled_leader()):
        request = vote_request("x", 9, (9, 9), pre_vote=pre_vote)

        server.now_ms += MIN_MS - 1
        server.receive(request)
        assert server.term == 1
        server.now_ms += 1
        server.receive(request)

        assert [reply.granted for reply in server.sent(RequestVoteReply)] == [False, True]


def test_votes_are_granted_to_and_by_servers_outside_the_configuration() -> None:
    """Thesis 4.1: the voter's configuration may be outdated, so the candidate decides which votes count."""
    learner = Replica("l", configuration=WITH_LEARNER)

    learner.receive(vote_request("stranger", 3, to="l"))

    assert learner.one_sent(RequestVoteReply).granted


@pytest.mark.parametrize("pre_vote", [True, False])
def test_election_succeeds_with_mixed_pre_vote_settings(pre_vote) -> None:
    """Known bug 9 (etcd#8501): a group in which PreVote is switched on node by node."""
    node = Replica(pre_vote=pre_vote)
    peers = [Replica(id, pre_vote=not pre_vote) for id in "bc"]
    node.time_out()

    for _ in range(3):
        for request in node.sent(RequestVote):
            peer = next(p for p in peers if p.id == request.to)
            node.receive(peer.receive(request).one_sent(RequestVoteReply))

    assert node.leads


# Timers


def test_timeouts_spread_over_the_whole_interval() -> None:
    """Paper 5.2: random timeouts make split votes rare. The same seed gives the same timeout."""
    drawn = {Replica(seed=seed).core.next_deadline_ms() - 1_000 for seed in range(200)}

    assert min(drawn) >= MIN_MS and max(drawn) <= MAX_MS
    assert min(drawn) < MIN_MS + 50 and max(drawn) > MAX_MS - 50
    assert Replica(seed=5).core.next_deadline_ms() == Replica(seed=5).core.next_deadline_ms()


def test_only_a_granted_vote_resets_the_election_timer() -> None:
    """Known bug 11 (hashicorp 30f065a): a candidate that cannot win must not block all other campaigns, but the
    winner needs time to send its first heartbeat."""
    node = Replica(disk=Disk(HardState(1), entries(1, 1)))
    deadline_ms = node.core.next_deadline_ms()
    node.now_ms += MIN_MS - 1

    assert node.receive(vote_request("b", 2, (1, 1))).core.next_deadline_ms() == deadline_ms
    assert node.receive(vote_request("b", 3, (2, 1))).core.next_deadline_ms() >= node.now_ms + MIN_MS


def test_pre_vote_changes_no_timer_term_or_vote() -> None:
    """Known bug 10 (hashicorp 42d3446): a pre-vote promises nothing, so several nodes may get one (thesis 9.6)."""
    node = Replica(disk=Disk(HardState(3, "c")))
    before = (node.core.next_deadline_ms(), node.core.state.hard_state, node.core.election.leader_contact_ms)
    node.now_ms += 100

    node.receive(*(vote_request(id, 4, pre_vote=True) for id in "bc"))

    assert [reply.granted for reply in node.sent(RequestVoteReply)] == [True, True]
    after = (node.core.next_deadline_ms(), node.core.state.hard_state, node.core.election.leader_contact_ms)
    assert before == after


def test_many_ticks_after_a_pause_start_only_one_campaign() -> None:
    """Known bug 20: the core compares times and does not count ticks."""
    node = Replica()

    node.now_ms += 10 * MAX_MS
    for _ in range(50):
        node.core.tick(node.now_ms)
    node.drain()

    assert len(node.sent(RequestVote)) == 2


def test_a_clock_that_jumps_back_changes_nothing() -> None:
    """The core uses the highest time that it has seen."""
    node = follower_of("b", 1)
    deadline_ms = node.core.next_deadline_ms()

    node.core.tick(node.now_ms - 500)

    assert node.core.now_ms == node.now_ms
    assert node.core.next_deadline_ms() == deadline_ms


def test_rejected_pre_vote_is_retried_soon() -> None:
    """The peers may time out one heartbeat later. Waiting a full election timeout would double the failover time."""
    node = Replica()
    node.time_out()

    for request in node.sent(RequestVote):
        node.receive(vote_reply(request, granted=False, term=0))

    assert node.role is Role.FOLLOWER
    assert node.core.next_deadline_ms() - node.now_ms <= 3 * node.core.config.heartbeat_ms


# Fast election


def test_a_broken_connection_from_the_leader_starts_a_pre_vote_at_once() -> None:
    """The pre-vote starts after a short random delay, and failed reconnects do not postpone it. The campaign then
    gets a full election timeout, because the votes need disk writes on a quorum."""
    follower = follower_of("b", 1).lose("b")
    deadline_ms = follower.core.next_deadline_ms()
    assert deadline_ms - follower.now_ms <= follower.core.config.fast_election_delay_max_ms
    follower.core.peer_lost("b", follower.now_ms)
    assert follower.core.next_deadline_ms() == deadline_ms

    follower.time_out()
    follower.receive(vote_reply(follower.sent(RequestVote)[0]))

    assert follower.role is Role.CANDIDATE
    assert follower.core.next_deadline_ms() - follower.now_ms >= MIN_MS


def test_a_broken_connection_from_another_peer_starts_nothing() -> None:
    follower = follower_of("b", 1)
    deadline_ms = follower.core.next_deadline_ms()

    follower.core.peer_lost("c", follower.now_ms)

    assert follower.core.next_deadline_ms() == deadline_ms


def test_fast_retries_slow_down_to_the_ordinary_timeout() -> None:
    follower = follower_of("b", 1).lose("b")
    delays = []

    for _ in range(FAST_RETRIES_MAX + 4):
        before_ms = follower.now_ms
        follower.time_out()
        delays.append(follower.now_ms - before_ms)
        for request in follower.sent(RequestVote):
            follower.receive(vote_reply(request, granted=False, term=1))
        follower.sent()

    assert delays[0] <= 40
    assert max(delays) <= MAX_MS
    assert delays[-1] >= follower.core.config.heartbeat_ms


def test_message_from_the_leader_cancels_the_fast_election() -> None:
    """The follower rejects pre-votes again and waits a full election timeout."""
    follower = follower_of("b", 1).lose("b")

    follower.receive(append("b", 1))
    follower.sent()
    follower.receive(vote_request("c", 2, pre_vote=True))

    assert not follower.one_sent(RequestVoteReply).granted
    assert follower.core.next_deadline_ms() - follower.now_ms >= MIN_MS
