"""Elections: who asks, who gets votes and when (paper 5.1, 5.2, 5.4.1, 6; thesis 4.2.3, 9.6), and the short way after
a broken connection."""

import pytest

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.election import FAST_RETRIES_MAX
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, RequestVote, RequestVoteReply
from mufakat_server.raft.core.types import NOBODY, Configuration, HardState, Role
from tests.core.cluster import Cluster
from tests.core.replica import (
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


def lost_leader(**options) -> Replica:
    """A follower whose connection from its leader b just broke."""
    follower = follower_of("b", 1, **options)
    follower.core.peer_lost("b", follower.now_ms)
    return follower.drain()


# Terms


@pytest.mark.parametrize(
    "message",
    [
        append("b", 9),
        vote_request("b", 9),
        RequestVoteReply("b", "a", 9, 1, False),
        AppendEntriesReply("b", "a", 9, 1, False),
    ],
    ids=["append", "vote request", "vote reply", "append reply"],
)
def test_whoever_hears_of_a_later_term_adopts_it_and_follows(message) -> None:
    """Paper 5.1: a leader or candidate whose term is out of date becomes a follower at once."""
    for server in (follower_of("b", 1), Replica(pre_vote=False).time_out(), settled_leader()):
        server.now_ms += MIN_MS

        server.receive(message)

        assert (server.role, server.term) == (Role.FOLLOWER, 9)


def test_requests_of_an_older_term_are_refused_with_the_newer_one() -> None:
    """Paper 5.1, and known bug 22: what a deposed leader sent long ago must change no log."""
    server = follower_of("b", 5, disk=Disk(HardState(5), entries(1, 2, 3)))
    server.now_ms += MIN_MS

    server.receive(vote_request("c", 4, (9, 4)), append("c", 4, (1, 1), entries(4, first=2)))

    vote, refusal = server.sent()
    assert (vote.granted, vote.term) == (False, 5)
    assert (refusal.success, refusal.term) == (False, 5)
    assert server.log_terms == [1, 2, 3]


# Who may win


def test_a_candidate_votes_for_itself_in_the_next_term_and_asks_all_other_voters() -> None:
    """Paper 5.2, 5.4.1: it says how its log ends. Learners have no vote (thesis 4.2.1)."""
    node = Replica(configuration=WITH_LEARNER, disk=Disk(HardState(4), entries(1, 4)), pre_vote=False)

    requests = node.time_out().sent()

    assert node.core.state.hard_state == HardState(5, "a")
    sequence = requests[0].sequence
    assert requests == [vote_request("a", 5, (2, 4), to=peer, sequence=sequence) for peer in "bc"]
    node.receive(RequestVoteReply("l", "a", 5, sequence, True))
    assert node.role is Role.CANDIDATE


@pytest.mark.parametrize("voters", ["abc", "abcd", "abcde"])
def test_a_candidate_wins_with_a_majority_of_all_voters_and_tells_them_at_once(voters) -> None:
    """Paper 5.2: its own vote included, and each peer once."""
    node = Replica(configuration=Configuration(tuple(voters)), pre_vote=False)
    requests = node.time_out().sent(RequestVote)
    needed = len(voters) // 2

    node.receive(*map(vote_reply, requests[: needed - 1] * 2))
    assert node.role is Role.CANDIDATE
    node.receive(vote_reply(requests[needed - 1]))

    assert node.leads
    assert [request.to for request in node.sent(AppendEntries)] == list(voters[1:])


def test_a_candidate_first_asks_whether_it_could_win() -> None:
    """Thesis 9.6: only a majority of pre-votes starts a campaign, in the next term. An answer to the question is no
    vote (known bug 5)."""
    node = Replica(configuration=FIVE)
    pre_votes = node.time_out().sent(RequestVote)
    assert {(request.pre_vote, request.term) for request in pre_votes} == {(True, 1)}

    node.receive(vote_reply(pre_votes[0]))
    assert (node.role, node.term) == (Role.PRE_CANDIDATE, 0)
    node.receive(*map(vote_reply, pre_votes[1:]))

    assert (node.role, node.term) == (Role.CANDIDATE, 1)
    assert not any(request.pre_vote for request in node.sent(RequestVote))


def test_a_server_that_is_cut_off_raises_no_term() -> None:
    """Thesis 9.6: also one that was a candidate already."""
    node = Replica()
    node.time_out()
    node.receive(vote_reply(node.sent(RequestVote)[0]))
    assert node.role is Role.CANDIDATE

    node.run_ms(60_000)

    assert (node.role, node.term) == (Role.PRE_CANDIDATE, 1)


def test_a_stale_answer_is_not_counted_in_a_later_round() -> None:
    """Known bug 5: eliben/raft#13; rounds are told apart by their sequence, terms by the term."""
    node = Replica(pre_vote=False)
    node.time_out()
    first = node.sent(RequestVote)
    node.time_out()
    second = node.sent(RequestVote)

    node.receive(vote_reply(first[0]), vote_reply(first[1]))
    assert node.role is Role.CANDIDATE
    node.receive(vote_reply(second[0]))

    assert node.leads


def test_a_candidate_that_cannot_win_any_more_gives_up() -> None:
    """Two of three refuse: waiting for the third would be of no use."""
    node = Replica(pre_vote=False)
    node.time_out()
    requests = node.sent(RequestVote)

    node.receive(*(vote_reply(request, granted=False) for request in requests))

    assert node.role is Role.FOLLOWER
    assert node.term == 1


@pytest.mark.parametrize("pre_vote", [True, False])
@pytest.mark.parametrize("term", [1, 2], ids=["the same term", "a later term"])
def test_a_candidate_follows_a_leader_whose_term_is_at_least_its_own(term, pre_vote) -> None:
    """Paper 5.2; with PreVote nothing has happened at all (thesis 9.6)."""
    node = Replica(disk=Disk(HardState(int(pre_vote))), pre_vote=pre_vote).time_out()
    assert (node.role, node.term) == (Role.PRE_CANDIDATE if pre_vote else Role.CANDIDATE, 1)

    node.receive(append("b", term))

    assert (node.role, node.core.state.leader, node.term) == (Role.FOLLOWER, "b", term)


@pytest.mark.parametrize("configuration", [Configuration(("b", "c"), ("a",)), Configuration()], ids=str)
def test_a_server_that_does_not_vote_does_not_campaign_and_forgets_its_leader(configuration) -> None:
    """Known bug 14. A node that knows no members yet hears nobody but the leader that it knows: it would be deaf to
    the next one until it was restarted."""
    node = Replica(configuration=configuration)
    node.receive(append("b", 1))
    assert node.core.state.leader == "b"
    node.sent()

    node.run_ms(2 * MAX_MS)

    assert (node.core.state.leader, node.role, node.term) == (NOBODY, Role.FOLLOWER, 1)
    assert node.sent() == []


def test_servers_that_restart_together_elect_a_leader() -> None:
    """Paper 5.2: random timeouts end split votes (known bug 11), and restarted followers do not wait for ever (known
    bug 18). What was committed is still there (thesis 3.8)."""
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


# Who gets a vote


def test_one_vote_in_a_term_is_given_to_whoever_asks_first_and_remembered() -> None:
    """Paper 5.2 (known bug 1). If the answer was lost, it is given again (known bug 13)."""
    voter = Replica()

    voter.receive(vote_request("b", 1), vote_request("c", 1), vote_request("b", 1))
    assert [reply.granted for reply in voter.sent(RequestVoteReply)] == [True, False, True]
    voter.restart()
    voter.receive(vote_request("c", 1), vote_request("b", 1))

    assert [reply.granted for reply in voter.sent(RequestVoteReply)] == [False, True]


@pytest.mark.parametrize("pre_vote", [True, False])
@pytest.mark.parametrize(
    ("last", "granted"), [((2, 1), False), ((1, 2), False), ((2, 2), True), ((3, 2), True), ((1, 3), True)], ids=str
)
def test_a_vote_needs_a_log_that_is_up_to_date(last, granted, pre_vote) -> None:
    """Paper 5.4.1: so only a server with all committed entries can win. The same for a pre-vote (thesis 9.6)."""
    voter = Replica(disk=Disk(HardState(3), entries(1, 2)))

    voter.receive(vote_request("b", 4, last, pre_vote=pre_vote))

    assert voter.one_sent(RequestVoteReply).granted is granted


@pytest.mark.parametrize("pre_vote", [True, False])
def test_whoever_hears_a_leader_gives_neither_vote_nor_term(pre_vote) -> None:
    """Paper 6, thesis 4.2.3: a removed server disturbs nobody (known bug 14). The leader hears itself for as long as
    a quorum answers."""
    for server in (follower_of("b", 1), settled_leader()):
        request = vote_request("x", 9, (9, 9), pre_vote=pre_vote)

        server.now_ms += MIN_MS - 1
        server.receive(request)
        assert server.term == 1
        server.now_ms += 1
        server.receive(request)

        assert [reply.granted for reply in server.sent(RequestVoteReply)] == [False, True]


def test_a_vote_is_given_to_and_by_servers_outside_of_the_configuration() -> None:
    """Thesis 4.1: the asker knows who counts; the voter may have an old configuration."""
    learner = Replica("l", configuration=WITH_LEARNER)

    learner.receive(vote_request("stranger", 3, to="l"))

    assert learner.one_sent(RequestVoteReply).granted


@pytest.mark.parametrize("pre_vote", [True, False])
def test_an_election_is_won_beside_servers_with_the_other_setting(pre_vote) -> None:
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


def test_a_follower_campaigns_only_after_a_whole_timeout_without_its_leader() -> None:
    """Paper 5.2."""
    follower = Replica(pre_vote=False)

    for _ in range(10):
        follower.receive(append("b", 1))
        follower.pass_ms(MIN_MS - 1)
        assert follower.role is Role.FOLLOWER
    follower.pass_ms(MAX_MS - MIN_MS + 1)

    assert follower.role is Role.CANDIDATE


def test_the_default_times_keep_the_papers_order() -> None:
    """Paper 5.6: several heartbeats may be lost before a follower campaigns."""
    config = CoreConfig(id="a")

    assert 8 * config.heartbeat_ms <= config.election_timeout_min_ms < config.election_timeout_max_ms


def test_timeouts_spread_over_the_whole_interval() -> None:
    """Paper 5.2: randomised, so that votes rarely split; the same seed draws the same."""
    drawn = {Replica(seed=seed).core.next_deadline_ms() - 1_000 for seed in range(200)}

    assert min(drawn) >= MIN_MS and max(drawn) <= MAX_MS
    assert min(drawn) < MIN_MS + 50 and max(drawn) > MAX_MS - 50
    assert Replica(seed=5).core.next_deadline_ms() == Replica(seed=5).core.next_deadline_ms()


def test_a_refused_vote_request_does_not_postpone_the_own_election() -> None:
    """Known bug 11 (hashicorp 30f065a): whoever asks often and cannot win would keep everybody from campaigning."""
    node = Replica(disk=Disk(HardState(1), entries(1, 1)))
    deadline_ms = node.core.next_deadline_ms()

    for term in range(2, 12):
        node.now_ms += 10
        node.receive(vote_request("b", term, (1, 1)))

    assert node.core.next_deadline_ms() == deadline_ms


def test_a_granted_vote_postpones_the_own_election() -> None:
    """Known bug 11: the winner needs time to be heard."""
    node = Replica()
    node.now_ms += 300

    node.receive(vote_request("b", 1))

    assert node.core.next_deadline_ms() >= node.now_ms + MIN_MS


def test_a_pre_vote_touches_no_timer_term_or_vote() -> None:
    """Known bug 10 (hashicorp 42d3446): it binds nobody, so that several may get one (thesis 9.6)."""
    node = Replica(disk=Disk(HardState(3, "c")))
    before = (node.core.next_deadline_ms(), node.core.state.hard_state, node.core.election.leader_contact_ms)
    node.now_ms += 100

    node.receive(*(vote_request(id, 4, pre_vote=True) for id in "bc"))

    assert [reply.granted for reply in node.sent(RequestVoteReply)] == [True, True]
    after = (node.core.next_deadline_ms(), node.core.state.hard_state, node.core.election.leader_contact_ms)
    assert before == after


def test_many_ticks_after_a_pause_make_one_campaign() -> None:
    """Known bug 20: time is compared, ticks are not counted."""
    node = Replica()

    node.now_ms += 10 * MAX_MS
    for _ in range(50):
        node.core.tick(node.now_ms)
    node.drain()

    assert len(node.sent(RequestVote)) == 2


def test_a_clock_that_jumps_back_changes_nothing() -> None:
    """The core takes the highest time it was told."""
    node = follower_of("b", 1)
    deadline_ms = node.core.next_deadline_ms()

    node.core.tick(node.now_ms - 500)

    assert node.core.now_ms == node.now_ms
    assert node.core.next_deadline_ms() == deadline_ms


def test_a_refused_pre_vote_is_tried_again_soon() -> None:
    """The others' timeouts may run out a heartbeat after ours: waiting a whole one would double the failover."""
    node = Replica()
    node.time_out()

    for request in node.sent(RequestVote):
        node.receive(vote_reply(request, granted=False, term=0))

    assert node.role is Role.FOLLOWER
    assert node.core.next_deadline_ms() - node.now_ms <= 3 * node.core.config.heartbeat_ms


# The short way


def test_a_broken_connection_from_the_leader_starts_a_pre_vote_at_once() -> None:
    """After a small random delay instead of the election timeout, however often reconnecting fails meanwhile. The
    campaign has a whole timeout: its votes need the disks of a quorum."""
    follower = lost_leader()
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


def test_only_a_follower_that_lost_the_leader_itself_grants_the_fast_pre_vote() -> None:
    """One broken connection must not depose a leader whom all others hear."""
    hears, lost = follower_of("b", 1), lost_leader()

    for voter in (hears, lost):
        voter.receive(vote_request("c", 2, pre_vote=True))

    assert not hears.one_sent(RequestVoteReply).granted
    assert lost.one_sent(RequestVoteReply).granted


def test_fast_retries_slow_down_to_the_ordinary_timeout() -> None:
    """A node that alone lost its leader asks less and less often."""
    follower = lost_leader()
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


def test_the_leader_heard_again_ends_the_alarm() -> None:
    """The connection came back: hearing counts again, and the timeout is a whole one."""
    follower = lost_leader()

    follower.receive(append("b", 1))
    follower.sent()
    follower.receive(vote_request("c", 2, pre_vote=True))

    assert not follower.one_sent(RequestVoteReply).granted
    assert follower.core.next_deadline_ms() - follower.now_ms >= MIN_MS
