"""Tests that a pause is not a failure, and that timeouts follow the observed delays (raft/core/timeouts.py)."""

import pytest

from mufakat_server.raft.core import leases
from mufakat_server.raft.core.messages import RequestVote, RequestVoteReply
from mufakat_server.raft.core.timeouts import WINDOW_MS
from mufakat_server.raft.core.types import Role
from tests.raft.core.cluster import elected
from tests.raft.core.replica import Replica, acknowledge, append, follower_of, heartbeat, settled_leader

ADAPTIVE = {"election_timeout_min_ms": 600, "election_timeout_limit_ms": 5_000}
QUIET = (600, 800)


def timeout(node):
    return node.core.timeouts.min_ms, node.core.timeouts.max_ms


def serve(leader, milliseconds):
    for _ in range(milliseconds // 50):
        leader.receive(*map(acknowledge, heartbeat(leader, "b")))


def leader_after(pauses_ms, **options):
    leader = settled_leader(**ADAPTIVE | options)
    for pause_ms in pauses_ms:
        serve(leader.stall(pause_ms).pass_ms(0), 500)
    return leader


@pytest.mark.parametrize("make", [settled_leader, lambda: follower_of("b", 1)])
def test_resumed_node_keeps_its_role_and_grants_no_pre_vote(make):
    """Known bug 20: the messages of the peers may be waiting in the sockets."""
    node = make()
    role = node.role

    node.stall(60_000).pass_ms(50).receive(RequestVote("c", "a", 2, 1, 9, 1, pre_vote=True))

    assert node.role is role
    assert not node.one_sent(RequestVoteReply).granted


@pytest.mark.parametrize("make", [settled_leader, lambda: follower_of("b", 1)])
def test_node_that_is_paused_all_the_time_still_detects_silence(make):
    node = make()
    role = node.role

    for _ in range(18):
        node.stall(300).pass_ms(50)

    assert node.role is not role


@pytest.mark.parametrize(("pause_ms", "counted_ms"), [(100, 100), (300, 150), (600, 150), (601, 0), (86_400_000, 0)])
def test_cluster_time_counts_only_the_beginning_of_a_short_pause(pause_ms, counted_ms):
    leader = settled_leader(**ADAPTIVE)
    before_ms = leader.core.cluster_time_ms(leader.now_ms)

    leader.stall(pause_ms).propose(b"x")

    assert leader.core.log.last_time_ms - before_ms == counted_ms


@pytest.mark.parametrize(
    ("pauses_ms", "expected"),
    [
        ([3_000, 3_000], QUIET),
        ([100] * 9, QUIET),
        ([6_000] * 3, QUIET),
        ([3_000, 400, 300, 200], (1_200, 1_600)),
        ([2_000] * 3, (3_750, 5_000)),
    ],
)
def test_repeated_pauses_stretch_the_timeout_for_a_while(pauses_ms, expected):
    leader = leader_after(pauses_ms)
    assert timeout(leader) == expected

    serve(leader, WINDOW_MS)

    assert (leader.leads, timeout(leader)) == (True, QUIET)


def test_timeout_without_a_limit_is_fixed():
    assert timeout(leader_after([300] * 5, election_timeout_limit_ms=0)) == QUIET


def test_follower_adapts_to_late_heartbeats_but_reacts_to_a_crash_at_once():
    follower = follower_of("b", 1, **ADAPTIVE)
    for sequence in range(2, 5):
        follower.run_ms(550).receive(append("b", 1, sequence=sequence))

    assert follower.run_ms(1_900).role is Role.FOLLOWER
    assert follower.lose("b").run_ms(40).role is Role.PRE_CANDIDATE


def test_leader_adapts_check_quorum_to_late_replies():
    leader = settled_leader(**ADAPTIVE)
    for _ in range(3):
        serve(leader.run_ms(450), 100)

    assert leader.run_ms(2_000).leads
    assert not leader.run_ms(1_000).leads


def test_slow_disk_stretches_the_timeout_and_only_a_hung_disk_ends_the_leadership():
    leader = settled_leader(**ADAPTIVE)
    for _ in range(3):
        leader.disk_holds = True
        leader.propose(b"x")
        serve(leader, 900)
        leader.sync()
    assert (leader.leads, timeout(leader)) == (True, (3_600, 4_800))

    leader.disk_holds = True
    leader.propose(b"x")
    serve(leader, 5_000)

    assert leader.leads
    assert not leader.run_ms(50).leads


def test_lease_neither_grows_with_the_timeout_nor_survives_a_pause():
    cluster = elected(lease_ms=600, **ADAPTIVE)
    for _ in range(3):
        for node in cluster.nodes.values():
            assert not leases.is_valid(node.stall(700).core, node.now_ms)
        cluster.run(500)

    for node in cluster.nodes.values():
        assert timeout(node) >= (2_800, 0)
        assert 0 < leases.remaining_ms(node.core, node.now_ms) <= 600


def test_leader_that_is_paused_all_the_time_waits_for_a_lease_and_its_three_longest_pauses():
    leader = settled_leader(lease_ms=600)
    before_ms = leader.core.leases.may_serve_until_ms("c")

    for pause_ms in (30, 300, 200, 100, 900, 300, 300, 300):
        leader.stall(pause_ms)

    assert leader.core.leases.may_serve_until_ms("c") == before_ms + 900 + 300 + 300 < leader.now_ms


def test_simultaneous_pre_votes_do_not_split_the_vote():
    cluster = elected()
    cluster.crash("a")
    for id in "bc":
        cluster.at(id, Replica.time_out)

    cluster.settle()

    assert cluster.leaders == [("b", 2)]
