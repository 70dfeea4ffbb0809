"""Tests how a leader tracks the log versions of its members and rejects outdated nodes (raft/versions.py)."""

from collections.abc import Iterable
from functools import partial
from typing import Any

import pytest

from mufakat_server.raft.core.errors import ConfigurationBusy, ConfigurationRefused
from mufakat_server.raft.core.messages import RequestVote
from mufakat_server.raft.errors import MembershipRefused
from mufakat_server.raft.membership import ADD, BIND
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.peer_messages import MemberChange
from mufakat_server.raft.state_machine import FIRST_VERSION, ApplyContext
from mufakat_server.raft.transport.identity import KNOWN_HEADER, PeerClaims
from tests.helpers import eventually
from tests.node.group import ListMachine
from tests.node.joining_group import AdmittingGroup
from tests.node.peer_stubs import StubNode, encode_frame, headers_of, listening, peers_of

NEXT = FIRST_VERSION + 1


class RaisedMachine(ListMachine):
    """A state machine that stores every command. The command `raise N` raises the log version."""

    version = FIRST_VERSION

    def apply(self, context: ApplyContext, command: bytes) -> Any:
        self._count(command)
        return super().apply(context, command)

    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(chunks)
        for command in self.commands:
            self._count(command)

    def _count(self, command: bytes) -> None:
        if command.startswith(b"raise "):
            self.version = max(self.version, int(command.removeprefix(b"raise ")))


class VersionedGroup(AdmittingGroup):
    """A group in which `known` maps each node id to the highest log version that the node supports."""

    def __init__(self, ids: tuple[str, ...] = ("a", "b", "c"), *, known: dict[str, int], **config: Any) -> None:
        super().__init__(ids, **config)
        self.known = known

    def make_machine(self) -> Any:
        return RaisedMachine()

    def prepare(self, node: RaftNode) -> None:
        node.versions.known = self.known[node.id]
        node.versions.in_force = lambda: node.machine.version
        node.versions.reported = partial(self.network.known_by, node.id)


async def started(group: VersionedGroup, *ids: str) -> RaftNode:
    """Starts the nodes and returns the leader, once all ids are bound and the leader has applied its no-op."""
    for id in ids or group.ids:
        group.run(id)
    leader = await group.leader()
    await eventually(lambda: all(leader.core.configuration.incarnation_of(id) for id in group.nodes))
    await eventually(lambda: leader.applier.applied_index >= leader.core.term_start_index)
    return leader


async def raised(leader: RaftNode, version: int) -> None:
    """Raises the log version and waits until the leader has applied the change."""
    leader.versions.raise_to(version, b"raise %d" % version)
    await eventually(lambda: leader.machine.version == version)


# Raising the version


async def test_version_is_raised_to_the_highest_that_all_members_support() -> None:
    async with VersionedGroup(known={"a": NEXT + 1, "b": NEXT + 1, "c": NEXT}) as group:
        leader = await started(group)

        assert leader.versions.to_raise() == NEXT
        assert {node.versions.to_raise() for node in group.nodes.values() if node is not leader} == {None}

        await raised(leader, NEXT)

        assert leader.versions.to_raise() is None


async def test_version_is_not_raised_while_a_member_is_down() -> None:
    """A voter or learner may restart with an older release."""
    async with VersionedGroup(known=dict.fromkeys("abcd", NEXT)) as group:
        leader = await started(group)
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


async def test_new_leader_checks_versions_only_after_applying_the_inherited_entries() -> None:
    """One of these entries may raise the version."""
    async with VersionedGroup(known=dict.fromkeys("abc", NEXT)) as group:
        leader = await started(group)
        start, leader.core.term_start_index = leader.core.term_start_index, leader.applier.applied_index + 1

        with pytest.raises(ConfigurationBusy):
            leader.versions.check("d", FIRST_VERSION)
        judged = leader.versions.to_raise()
        leader.core.term_start_index = start

        assert (judged, leader.versions.to_raise()) == (None, NEXT)


# Admission


async def test_outdated_node_is_rejected_as_soon_as_the_version_entry_is_appended() -> None:
    """The node would receive that entry even before it is committed."""
    async with VersionedGroup(known=dict.fromkeys("abc", NEXT)) as group:
        leader = await started(group)
        leader.versions.check("d", FIRST_VERSION)

        leader.versions.raise_to(NEXT, b"raise %d" % NEXT)

        assert leader.machine.version == FIRST_VERSION
        with pytest.raises(ConfigurationRefused, match=f"d supports log version {FIRST_VERSION}, .* version {NEXT}:"):
            leader.versions.check("d", FIRST_VERSION)
        leader.versions.check("d", NEXT)
        await eventually(lambda: leader.machine.version == NEXT)


async def test_disk_is_not_bound_if_the_version_rose_after_the_request() -> None:
    """The leader checks the version again at the moment when it proposes the configuration."""
    async with VersionedGroup(known=dict.fromkeys("abc", NEXT)) as group:
        leader = await started(group)
        await raised(leader, NEXT)
        await leader.membership.change(MemberChange(ADD, "d", "d:1"))
        change = MemberChange(BIND, "d", "d:1", "d1")

        less = await leader.membership.change_here(change, known=FIRST_VERSION)
        unbound = not leader.core.configuration.incarnation_of("d")
        enough = await leader.membership.change_here(change, known=NEXT)

        assert (less.outcome, unbound, enough.outcome) == ("refused", True, "done")
        assert f"the group needs log version {NEXT}" in less.reason


async def test_running_node_with_an_older_version_is_not_added() -> None:
    async with VersionedGroup(known={**dict.fromkeys("abc", NEXT), "d": FIRST_VERSION}) as group:
        leader = await started(group)
        await raised(leader, NEXT)
        group.run("d", joins=True)
        asked = next(node for node in group.nodes.values() if node.id in group.ids and node is not leader)

        with pytest.raises(MembershipRefused, match="upgrade d, for example"):
            await asked.membership.change(MemberChange(ADD, "d", "d:1"))

        assert "d" not in leader.core.configuration.members


async def test_learner_is_not_promoted_before_it_reports_a_sufficient_version() -> None:
    """A learner can store all entries and still stop at the first entry that it cannot apply."""
    async with VersionedGroup(known=dict.fromkeys("abcd", NEXT)) as group:
        leader = await started(group)
        await raised(leader, NEXT)
        said, knows = leader.versions.reported, False
        leader.versions.reported = lambda member: None if member == "d" and not knows else said(member)
        await leader.membership.change(MemberChange(ADD, "d", "d:1"))
        learner = group.run("d", joins=True)
        await eventually(lambda: learner.admitted and learner.applier.applied_index >= leader.applier.applied_index)
        await group.pass_ms(300)
        held_back = "d" in leader.core.configuration.learners
        reason = learner.status().not_ready_reason

        knows = True

        assert held_back and "this node is still a learner" in reason
        await eventually(lambda: "d" in leader.core.configuration.voters)


async def test_group_at_the_first_version_admits_a_node_that_reports_no_version() -> None:
    """Releases from before log versions must keep working."""
    async with VersionedGroup(known={**dict.fromkeys("abc", NEXT), "d": FIRST_VERSION}) as group:
        leader = await started(group)
        leader.versions.reported = lambda member: None
        await leader.membership.change(MemberChange(ADD, "d", "d:1"))
        group.run("d", joins=True)

        await eventually(lambda: "d" in leader.core.configuration.voters)
        assert leader.versions.to_raise() is None


# The version header


@pytest.mark.parametrize(
    ("header", "known"),
    [(None, 1), ("", 1), ("7", 7), ("9" * 9, 999_999_999), ("9" * 10, 1), ("-3", 1), ("\u00b2", 1)],
)
def test_missing_or_invalid_version_header_means_the_first_version(header: str | None, known: int) -> None:
    assert PeerClaims({} if header is None else {KNOWN_HEADER: header}).known == known


async def test_version_of_a_peer_comes_from_its_open_streams() -> None:
    """With two streams the lower version counts, because either stream may belong to a dead process."""
    peers = peers_of(StubNode(leader="c"))
    async with listening(peers=peers) as client:
        before = peers.known_by("lock", "b")
        one = await client.ws_connect("/raft/stream", headers={**headers_of("b", "b1"), KNOWN_HEADER: "5"})
        other = await client.ws_connect("/raft/stream", headers={**headers_of("b", "b1"), KNOWN_HEADER: "4"})
        await eventually(lambda: peers.known_by("lock", "b") == 4)
        await other.close()
        await eventually(lambda: peers.known_by("lock", "b") == 5)
        await one.close()

        await eventually(lambda: peers.known_by("lock", "b") is None)
        assert before is None


async def test_version_from_another_disk_under_a_members_id_is_ignored() -> None:
    node = StubNode(leader="b")
    peers = peers_of(node)
    async with listening(peers=peers) as client:
        stream = await client.ws_connect("/raft/stream", headers={**headers_of("b", "b2"), KNOWN_HEADER: "5"})
        await stream.send_bytes(encode_frame([("lock", RequestVote("b", "a", 4, 1, 9, 3))]))
        await eventually(lambda: node.received)

        assert peers.known_by("lock", "b") is None
        await stream.close()
