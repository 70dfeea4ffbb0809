"""Ids bound to data directories (docs/membership.md): what the core does about a disk that may be another one."""

from dataclasses import replace

import pytest

from mufakat_server.raft.core.errors import ConfigurationBusy, ConfigurationRefused
from mufakat_server.raft.core.membership import described
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, RequestVoteReply
from mufakat_server.raft.core.types import Configuration, HardState, Role
from tests.core.admission_walk import PLANTED, Broken, Walk
from tests.core.replica import (
    THREE,
    Disk,
    Replica,
    acknowledge,
    acknowledge_all,
    entries,
    heartbeat,
    settled_leader,
    vote_request,
)

# Binding


def test_what_is_given_replaces_what_was_known_and_no_more() -> None:
    bound = described(THREE, "b", address="host:8001", incarnation="b1", life="life")

    moved = described(bound, "b", address="other:1", life="another")

    assert (moved.address_of("b"), moved.incarnation_of("b"), moved.life) == ("other:1", "b1", "life")
    assert (moved.address_of("c"), moved.incarnation_of("c")) == ("", "")


def test_a_bound_id_and_the_life_of_a_group_never_change() -> None:
    """Two data directories are two servers: one must be removed before the other is added."""
    leader = settled_leader()
    leader.configure(described(THREE, "b", incarnation="b1", life="life"))
    acknowledge_all(leader)
    current = leader.core.configuration

    changes = (described(current, "b", incarnation="b2"), replace(current, life="another"), replace(current, life=""))
    for wanted in changes:
        with pytest.raises(ConfigurationRefused) as refusal:
            leader.configure(wanted)
        assert not isinstance(refusal.value, ConfigurationBusy)


def test_what_was_acknowledged_before_an_id_was_bound_counts_no_more() -> None:
    """Known bug 63: the disk that acknowledged it may be gone, and the one that is bound may be empty. Nor is binding
    a contact: a leader that is cut off must not count it as a quorum's answer."""
    leader = settled_leader()
    contact_ms = leader.core.progress["b"].acked_sent_ms
    leader.pass_ms(100)

    leader.configure(described(THREE, "b", incarnation="b2"))

    assert leader.core.progress["b"].match_index == 0
    assert leader.core.progress["b"].acked_sent_ms == contact_ms


def test_an_empty_disk_under_a_bound_id_is_filled_from_the_beginning() -> None:
    """Its refusals are not taken for stale ones."""
    leader = settled_leader()
    for number in range(5):
        leader.propose(b"%d" % number)
        acknowledge_all(leader)
    leader.configure(described(THREE, "b", incarnation="b2"))
    empty = Replica("b", Configuration())
    empty.core.admit(leader.term, "a", empty.now_ms)
    empty.drain()

    for _ in range(5):
        found = heartbeat(leader)
        while found:
            empty.receive(*(request for request in found if request.to == "b"))
            leader.receive(*(acknowledge(request) for request in found if request.to == "c"))
            leader.receive(*empty.sent(AppendEntriesReply, "a"))
            found = leader.sent(AppendEntries)

    assert leader.core.log.last_index == empty.core.log.last_index
    assert leader.commands == empty.commands
    assert empty.core.configuration.incarnation_of("b") == "b2"


# Admission


def test_an_admitted_node_votes_for_nobody_else_in_that_term_or_before() -> None:
    """Whoever had its id may have voted in them."""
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


def test_nothing_leaves_an_admitted_node_before_its_term_is_durable() -> None:
    """A crash right after would bring back the empty node."""
    node = Replica("a")
    node.disk_holds = True
    node.core.admit(4, "b", node.now_ms)
    node.drain()

    node.receive(AppendEntries("b", "a", 4, 1, 0, 0, 0))
    assert node.sent() == []
    node.sync()

    assert node.disk.hard_state == HardState(4, "b")
    assert node.one_sent(AppendEntriesReply).success


def test_a_node_admitted_at_the_birth_of_a_group_campaigns() -> None:
    """Nothing was voted or stored anywhere: it begins as any node does."""
    node = Replica("a", Configuration(("a",)))
    node.core.admit(0, "a", node.now_ms)

    node.time_out()

    assert node.role is Role.LEADER


@pytest.mark.parametrize("disk", [Disk(HardState(1)), Disk(HardState(1), entries(1))])
def test_only_an_empty_node_is_admitted(disk) -> None:
    """One that holds anything knows what it voted."""
    node = Replica("a", disk=disk)

    with pytest.raises(AssertionError):
        node.core.admit(2, "b", node.now_ms)


# The argument as a whole


def test_random_walks_with_wiped_disks_lose_nothing_and_come_back() -> None:
    """One leader in a term, one entry at each committed place (docs/membership.md)."""
    wipes = 0
    for seed in range(1, 101):
        walk = Walk(seed)
        walk.run()
        wipes += walk.wipes

    assert wipes >= 100


@pytest.mark.parametrize("planted", PLANTED)
def test_the_walks_notice_a_rule_that_is_not_kept(planted) -> None:
    """Else they would prove nothing."""
    with pytest.raises(Broken):
        for seed in range(1, 1_001):
            Walk(seed, planted).run()
