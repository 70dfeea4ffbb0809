"""Tests how the core binds node ids to data directories and admits empty nodes (docs/operate/membership.md)."""

from dataclasses import replace

import pytest

from mufakat_server.raft.core.errors import ConfigurationBusy, ConfigurationRefused
from mufakat_server.raft.core.membership import with_member_details
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, RequestVoteReply
from mufakat_server.raft.core.types import HardState
from tests.raft.core.joining_walk import PLANTED, Broken, Walk
from tests.raft.core.replica import (
    THREE,
    Disk,
    Replica,
    acknowledge,
    acknowledge_all,
    entries,
    heartbeat,
    refuse,
    settled_leader,
    vote_request,
)

# Binding


def test_described_changes_only_the_given_fields() -> None:
    bound = with_member_details(THREE, "b", address="host:8001", incarnation="b1", group_id="life")

    moved = with_member_details(bound, "b", address="other:1", group_id="another")

    assert (moved.address_of("b"), moved.incarnation_of("b"), moved.group_id) == ("other:1", "b1", "life")
    assert (moved.address_of("c"), moved.incarnation_of("c")) == ("", "")


def test_bound_incarnation_and_group_identity_never_change() -> None:
    """Two data directories are two servers. The first must be removed before the second is added."""
    leader = settled_leader()
    leader.configure(with_member_details(THREE, "b", incarnation="b1", group_id="life"))
    acknowledge_all(leader)
    current = leader.core.configuration

    changes = (
        with_member_details(current, "b", incarnation="b2"),
        replace(current, group_id="another"),
        replace(current, group_id=""),
    )
    for wanted in changes:
        with pytest.raises(ConfigurationRefused) as refusal:
            leader.configure(wanted)
        assert not isinstance(refusal.value, ConfigurationBusy)


def test_binding_an_id_discards_its_earlier_acknowledgements() -> None:
    """Known bug 63: the acknowledging disk may be lost, and the newly bound disk may be empty. Binding also does
    not count as contact, or an isolated leader could believe that it has a quorum."""
    leader = settled_leader()
    contact_ms = leader.core.progress["b"].acked_sent_ms
    leader.pass_ms(100)

    leader.configure(with_member_details(THREE, "b", incarnation="b2"))

    assert leader.core.progress["b"].match_index == 0
    assert leader.core.progress["b"].acked_sent_ms == contact_ms


# Admission


def test_admitted_node_grants_no_vote_up_to_the_term_of_its_admission() -> None:
    """The previous node with this id may have voted in those terms."""
    node = Replica("a")
    node.core.admit(4, "b", node.now_ms)
    node.drain()
    node.pass_ms(1)

    for term in (3, 4):
        node.receive(vote_request("c", term, (9, 3)))
        assert not any(reply.granted for reply in node.sent(RequestVoteReply))
    node.receive(vote_request("c", 5, (9, 3)))

    assert node.one_sent(RequestVoteReply).granted
    assert node.disk.hard_state == HardState(5, "c")


def test_admitted_node_sends_nothing_before_its_term_is_durable() -> None:
    """A crash before the write completes would leave the node empty again."""
    node = Replica("a")
    node.disk_holds = True
    node.core.admit(4, "b", node.now_ms)
    node.drain()

    node.receive(AppendEntries("b", "a", 4, 1, 0, 0, 0))
    assert node.sent() == []
    node.sync()

    assert node.disk.hard_state == HardState(4, "b")
    assert node.one_sent(AppendEntriesReply).success


@pytest.mark.parametrize("disk", [Disk(HardState(1)), Disk(HardState(1), entries(1))])
def test_only_an_empty_node_is_admitted(disk) -> None:
    """A node with any stored state still knows its vote."""
    node = Replica("a", disk=disk)

    with pytest.raises(AssertionError):
        node.core.admit(2, "b", node.now_ms)


# A disk that went back in time


def test_rejection_of_a_request_from_before_the_acknowledgement_proves_no_loss() -> None:
    """The second request overtook the first, and its rejection arrived last."""
    leader = settled_leader()
    leader.propose(b"x")
    leader.propose(b"y")
    first, second = leader.sent(AppendEntries, "b")

    leader.receive(acknowledge(first), refuse(second, 1, 1))

    assert (leader.core.progress["b"].is_reverted, leader.core.progress["b"].match_index) == (False, 2)


def test_follower_that_rejects_what_it_has_acknowledged_counts_no_more() -> None:
    leader = settled_leader()

    leader.receive(refuse(heartbeat(leader, "b")[0], 0, 0))
    for _ in range(20):
        leader.receive(*map(acknowledge, heartbeat(leader, "b")))

    assert not leader.leads


# Randomized tests


@pytest.mark.long
@pytest.mark.parametrize("seeds", [range(1, 31), pytest.param(range(31, 301), marks=pytest.mark.nightly)], ids=str)
def test_random_walks_with_wiped_disks_lose_no_entry_and_recover(seeds) -> None:
    """Each term has at most one leader, and committed entries never change (docs/operate/membership.md)."""
    walks = [Walk(seed) for seed in seeds]
    for walk in walks:
        walk.run()

    assert sum(walk.wipes for walk in walks) >= len(walks)


@pytest.mark.nightly
@pytest.mark.parametrize("planted", PLANTED)
def test_random_walks_detect_each_planted_bug(planted) -> None:
    with pytest.raises(Broken):
        for seed in range(1, 1_001):
            Walk(seed, planted).run()
