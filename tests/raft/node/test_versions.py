"""Tests how a leader tracks the log versions of its members and rejects outdated nodes (raft/group/versions.py)."""

import asyncio

import pytest

from mufakat_server.raft.core.errors import ConfigurationBusy, ConfigurationRefused
from mufakat_server.raft.core.messages import RequestVote
from mufakat_server.raft.errors import MembershipRefused, StillLoading
from mufakat_server.raft.messaging.peer_messages import ADD, BIND, MemberChange
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.raft.state_machine import FIRST_VERSION
from mufakat_server.raft.transport.identity import KNOWN_HEADER, PeerClaims
from tests.helpers import eventually
from tests.raft.node.group import ListMachine
from tests.raft.node.joining_group import AdmittingGroup
from tests.raft.node.peer_stubs import encode_frame, headers_of

NEXT = FIRST_VERSION + 1


class RaisedMachine(ListMachine):
    """A state machine in which every command raises the log version to `NEXT`."""

    @property
    def version(self) -> int:
        return NEXT if self.commands else FIRST_VERSION


class VersionedGroup(AdmittingGroup):
    """A group in which `known` maps each node id to the highest log version that the node supports."""

    def __init__(self, floor: int = FIRST_VERSION) -> None:
        super().__init__(machine=RaisedMachine)
        self.floor = floor
        self.known = dict.fromkeys("abcd", NEXT)

    def attach(self, node: RaftNode):
        node.machine.known, node.machine.floor = self.known[node.id], self.floor
        return super().attach(node)


@pytest.fixture
async def group():
    async with VersionedGroup() as group:
        yield group


@pytest.fixture
async def leader(group):
    return await group.found()


async def raised(leader: RaftNode) -> None:
    """Raises the log version and waits until the leader has applied the change."""
    leader.versions.raise_to(NEXT, b"raise")
    await eventually(lambda: leader.machine.version == NEXT)


# Raising the version


async def test_version_is_raised_to_the_highest_that_all_members_support(group):
    group.known.update(a=NEXT + 1, b=NEXT + 1)
    leader = await group.found()
    assert leader.versions.to_raise() == NEXT
    assert {node.versions.to_raise() for node in group.nodes.values() if node is not leader} == {None}

    await raised(leader)

    assert leader.versions.to_raise() is None


async def test_version_is_not_raised_while_a_member_is_down(group, leader):
    """A voter or learner may restart with an older release."""
    away = next(id for id in group.ids if id != leader.id)
    await group.crash(away)
    while_a_voter_is_away = leader.versions.to_raise()
    group.run(away)
    await eventually(lambda: leader.versions.to_raise() == NEXT)

    await leader.membership.change(MemberChange(ADD, "d", "d:1"))
    while_a_learner_is_away = leader.versions.to_raise()
    group.run("d", joins=True)

    assert (while_a_voter_is_away, while_a_learner_is_away) == (None, None)
    await eventually(lambda: leader.versions.to_raise() == NEXT)


async def test_new_leader_checks_versions_only_after_applying_the_inherited_entries(leader):
    """One of these entries may raise the version."""
    start, leader.core.term_start_index = leader.core.term_start_index, leader.applier.applied_index + 1

    with pytest.raises(ConfigurationBusy):
        leader.versions.check("d", FIRST_VERSION)
    judged = leader.versions.to_raise()
    leader.core.term_start_index = start

    assert (judged, leader.versions.to_raise()) == (None, NEXT)


# Admission


async def test_outdated_node_is_rejected_as_soon_as_the_version_entry_is_appended(leader):
    """The node would receive that entry even before it is committed."""
    leader.versions.check("d", FIRST_VERSION)

    leader.versions.raise_to(NEXT, b"raise")

    assert leader.machine.version == FIRST_VERSION
    with pytest.raises(ConfigurationRefused, match=f"d supports log version {FIRST_VERSION}, .* version {NEXT}:"):
        leader.versions.check("d", FIRST_VERSION)
    leader.versions.check("d", NEXT)
    await eventually(lambda: leader.machine.version == NEXT)


async def test_disk_is_not_bound_if_the_version_rose_after_the_request(leader):
    """The leader checks the version again at the moment when it proposes the configuration."""
    await raised(leader)
    await leader.membership.change(MemberChange(ADD, "d", "d:1"))
    change = MemberChange(BIND, "d", "d:1", "d1")

    less = await leader.membership.change_here(change, known=FIRST_VERSION)
    unbound = not leader.core.configuration.incarnation_of("d")
    enough = await leader.membership.change_here(change, known=NEXT)

    assert (less.outcome, unbound, enough.outcome) == ("refused", True, "done")
    assert f"the group needs log version {NEXT}" in less.reason


async def test_running_node_with_an_older_version_is_not_added(group, leader, follower):
    await raised(leader)
    group.known["d"] = FIRST_VERSION
    group.run("d", joins=True)

    with pytest.raises(MembershipRefused, match="upgrade d, for example"):
        await follower.membership.change(MemberChange(ADD, "d", "d:1"))

    assert "d" not in leader.core.configuration.members


async def test_learner_is_not_promoted_before_it_reports_a_sufficient_version(group, leader):
    """A learner can store all entries and still stop at the first entry that it cannot apply."""
    await raised(leader)
    said, knows = leader.versions.reported, False
    leader.versions.reported = lambda member: None if member == "d" and not knows else said(member)
    await leader.membership.change(MemberChange(ADD, "d", "d:1"))
    learner = group.run("d", joins=True)
    await eventually(
        lambda: learner.condition.admitted and learner.applier.applied_index >= leader.applier.applied_index
    )
    await asyncio.sleep(0.3)
    held_back = "d" in leader.core.configuration.learners
    reason = learner.status().not_ready_reason

    knows = True

    assert held_back and "this node is still a learner" in reason
    await eventually(lambda: "d" in leader.core.configuration.voters)


# The floor


@pytest.fixture
async def floored():
    """A group that serves only from version `NEXT`, and could use one more."""
    async with VersionedGroup(floor=NEXT) as group:
        group.known = dict.fromkeys("abcd", NEXT + 1)
        yield group


async def test_a_node_below_the_floor_is_not_ready_and_proposes_nothing(floored):
    leader = await floored.found()
    nodes, reason = floored.nodes.values(), f"has log version {FIRST_VERSION}, and this node serves only from"
    await eventually(lambda: all(reason in node.status().not_ready_reason for node in nodes))
    for node in nodes:
        assert not node.is_current and not node.has_applied_term()
        with pytest.raises(StillLoading, match=reason):
            await node.propose(b"too early")

    leader.versions.raise_to(NEXT + 1, b"raise")

    await eventually(lambda: all(node.status().ready and node.has_applied_term() for node in nodes))
    assert await leader.propose(b"in time") == 2


@pytest.mark.parametrize(("silent", "version"), [(0, NEXT + 1), (1, NEXT), (2, None)])
async def test_absent_members_support_the_floor_once_a_majority_has_reported_it(floored, silent, version):
    leader = await floored.found()
    reporting = [id for id in floored.ids if id != leader.id][silent:]
    leader.versions.reported = lambda member: NEXT + 1 if member in reporting else None

    assert leader.versions.to_raise() == version


async def test_learners_do_not_count_towards_the_majority_for_the_floor(floored):
    leader = await floored.found()
    await leader.membership.change(MemberChange(ADD, "d", "d:1"))
    leader.versions.reported = lambda member: NEXT if member == "d" else None

    assert leader.versions.to_raise() is None


# The version header


@pytest.mark.parametrize(
    ("header", "known"),
    [(None, 1), ("", 1), ("7", 7), ("9" * 9, 999_999_999), ("9" * 10, 1), ("-3", 1), ("\u00b2", 1)],
)
def test_missing_or_invalid_version_header_means_the_first_version(header, known):
    assert PeerClaims({} if header is None else {KNOWN_HEADER: header}).known == known


async def test_version_of_a_peer_comes_from_its_open_streams(peers, client):
    """With two streams the lower version counts, because either stream may belong to a dead process."""
    before = peers.known_by("lock", "b")
    one = await client.ws_connect("/raft/stream", headers={**headers_of("b", "b1"), KNOWN_HEADER: "5"})
    other = await client.ws_connect("/raft/stream", headers={**headers_of("b", "b1"), KNOWN_HEADER: "4"})
    await eventually(lambda: peers.known_by("lock", "b") == 4)
    await other.close()
    await eventually(lambda: peers.known_by("lock", "b") == 5)
    await one.close()

    await eventually(lambda: peers.known_by("lock", "b") is None)
    assert before is None


async def test_version_from_another_disk_under_a_members_id_is_ignored(node, peers, client):
    node.follow("b")
    stream = await client.ws_connect("/raft/stream", headers={**headers_of("b", "b2"), KNOWN_HEADER: "5"})
    await stream.send_bytes(encode_frame([("lock", RequestVote("b", "a", 4, 1, 9, 3))]))
    await eventually(lambda: node.received)

    assert peers.known_by("lock", "b") is None
    await stream.close()
