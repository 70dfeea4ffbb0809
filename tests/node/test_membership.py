"""Members come and go, and disks are lost: what a group of nodes makes of it (thesis 4; docs/membership.md)."""

import asyncio
from unittest.mock import Mock

import pytest

from mufakat_server.raft.core.errors import ConfigurationBusy
from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot
from mufakat_server.raft.core.types import NOBODY
from mufakat_server.raft.errors import MembershipRefused, NoLeader, NotDone, OutcomeUnknown, RaftError, Stopping
from mufakat_server.raft.joining import TOO_OLD, WAIT, AdmissionReply, AdmissionRequest, answer
from mufakat_server.raft.membership import ADD, CHANGE_SECONDS_MAX, REMOVE
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.peer_messages import MemberChange
from tests.helpers import eventually
from tests.node.admitting import AdmittingGroup


def add(id: str, address: str = "") -> MemberChange:
    return MemberChange(ADD, id, address or f"{id}:1")


def remove(id: str) -> MemberChange:
    return MemberChange(REMOVE, id)


async def founded(group: AdmittingGroup) -> RaftNode:
    """Start all founders; the leader, once everybody's disk is bound."""
    for id in group.ids:
        group.run(id)
    leader = await group.leader()
    await all_bound(group)
    return leader


async def all_bound(group: AdmittingGroup) -> None:
    """Every node knows everybody's binding."""

    def bound() -> bool:
        return all(
            node.core.configuration.incarnation_of(id) for node in group.nodes.values() for id in group.nodes
        )

    await eventually(bound)


def carries_entries(message: object) -> bool:
    return isinstance(message, InstallSnapshot) or (isinstance(message, AppendEntries) and bool(message.entries))


# The birth of a group


async def test_a_new_group_begins_when_a_majority_is_there() -> None:
    """Nobody campaigns or votes before: a lone empty node cannot know whether it was wiped."""
    async with AdmittingGroup(leader_wait_ms=100, request_timeout_ms=200) as group:
        first = group.run("a")
        await eventually(lambda: "begins once 2 of a, b, c run; 1 do so far" in first.hindrance)
        assert not first.admitted and not first.status().ready
        with pytest.raises(NotDone, match="1 of 3 nodes"):
            await first.propose(b"x")
        with pytest.raises(NoLeader):
            await first.read_index()

        group.run("b")

        await group.leader()
        assert all(node.admitted for node in group.nodes.values())


async def test_a_node_of_a_new_group_that_starts_late_is_taken_in() -> None:
    """The leader finds its id unbound; nobody has to do anything."""
    async with AdmittingGroup() as group:
        group.run("a")
        group.run("b")
        leader = await group.leader()
        for number in range(20):
            await leader.propose(b"%d" % number)

        late = group.run("c")
        await late.propose(b"through the late one")

        assert late.machine.commands == leader.machine.commands
        assert late.core.is_voter
        await all_bound(group)


# Wiped disks


@pytest.mark.parametrize("joins_itself", [False, True])
async def test_a_wiped_node_is_refused_until_it_was_removed_and_comes_back_as_another_server(
    joins_itself: bool,
) -> None:
    """It may have voted and acknowledged what it no longer knows (nats#2792)."""
    async with AdmittingGroup() as group:
        leader = await founded(group)
        wiped = (await group.follower()).id
        await leader.propose(b"x")
        await group.crash(wiped)
        group.wipe(wiped)
        node = group.run(wiped, joins_itself=joins_itself)
        await eventually(lambda: f"mufakat member remove {wiped}" in node.hindrance)
        assert not node.admitted and not node.status().ready

        await leader.membership.change(remove(wiped))
        if not joins_itself:
            await eventually(lambda: "no member of" in node.hindrance)
            await leader.membership.change(add(wiped))

        await eventually(lambda: node.core.is_voter and not node.hindrance)
        assert await node.propose(b"y") == 2

async def test_a_wiped_majority_does_not_found_a_new_group_while_a_survivor_answers() -> None:
    """The survivor's data is worth more than a fresh start."""
    async with AdmittingGroup() as group:
        await founded(group)
        for id in ("a", "b"):
            await group.crash(id)
            group.wipe(id)

        nodes = [group.run(id) for id in ("a", "b")]
        await asyncio.sleep(0.5)

        assert not any(node.admitted for node in nodes)


@pytest.mark.parametrize("joins", [False, True])
async def test_who_was_taken_in_and_has_no_entry_yet_helps_nobody_to_found_a_new_group(joins: bool) -> None:
    """What it lacks may be long. It has forgotten its leader, whose data is whole."""
    async with AdmittingGroup() as group:
        for id in ("a", "b"):
            group.run(id)
        leader = await group.leader()
        await leader.propose(b"acknowledged")
        deliver = group.network.deliver

        def without_entries(message: object) -> bool:
            is_to_c = getattr(message, "to", "") == "c"
            return (is_to_c and carries_entries(message)) or deliver(message)

        group.network.deliver = without_entries
        late = group.run("c", joins=joins)
        await eventually(lambda: late.admitted and late.core.state.leader != NOBODY)

        for id in ("a", "b"):
            await group.crash(id)
        group.wipe("b")
        await eventually(lambda: late.core.state.leader == NOBODY)
        wiped = group.run("b")
        await eventually(lambda: "no leader that could take it in" in wiped.hindrance)

        assert not wiped.admitted


async def test_a_leader_that_has_just_been_elected_asks_for_patience_and_refuses_nobody() -> None:
    """It cannot know yet which version of the log the group needs; an alarm about that would be a false one."""
    async with AdmittingGroup() as group:
        leader = await founded(group)
        leader.versions.check = Mock(side_effect=ConfigurationBusy("not all is applied"))
        incarnation = leader.core.configuration.incarnation_of("b")

        reply = await answer(leader, AdmissionRequest("b", incarnation, "b:1"))

        assert reply.verdict == WAIT


async def test_no_group_begins_beside_a_node_that_cannot_say_how_its_own_began() -> None:
    """Two of three nodes lost their disks and run this release; the third has all the data, and runs `fc3f489`."""
    async with AdmittingGroup() as group:
        ask = group.network.ask

        async def ask_all(sender: str, to: str, request: AdmissionRequest) -> AdmissionReply | None:
            return AdmissionReply(TOO_OLD, 3, "a") if to == "a" else await ask(sender, to, request)

        group.network.ask = ask_all
        empty = [group.run(id) for id in ("b", "c")]

        await eventually(lambda: all("a release that is too old" in node.hindrance for node in empty))
        assert not any(node.admitted for node in empty)


# Members come and go


async def test_a_new_node_joins_as_a_learner_and_is_promoted_when_it_has_caught_up() -> None:
    """Asked through any node; writes go on meanwhile."""
    async with AdmittingGroup() as group:
        leader = await founded(group)
        for number in range(300):
            await leader.propose(b"%d" % number)
        follower = await group.follower()
        newcomer = group.run("d", joins=True)
        await eventually(lambda: "no member of" in newcomer.hindrance)

        assert await follower.membership.change(add("d"))

        nodes = tuple(group.nodes.values())
        await eventually(lambda: {node.core.configuration.voters for node in nodes} == {("a", "b", "c", "d")})
        assert await newcomer.propose(b"through the new one") == 301
        assert newcomer.core.configuration.address_of("a") == "a:1"


@pytest.mark.long
async def test_a_node_that_was_removed_does_not_join_again_by_itself() -> None:
    """Whoever takes one away removes it first; a restart in between must not undo that."""
    async with AdmittingGroup() as group:
        leader = await founded(group)
        removed = group.run("d", joins=True, joins_itself=True)
        await eventually(lambda: removed.core.is_voter)
        assert leader.core.configuration.address_of("d") == "d:1"
        await leader.membership.change(remove("d"))

        await group.crash("d")
        restarted = group.run("d", joins=True, joins_itself=True)

        await eventually(lambda: "no member of" in restarted.hindrance)
        assert "d" not in leader.core.configuration.members


async def test_a_group_that_runs_may_be_told_that_none_of_its_nodes_founds_one_again() -> None:
    """Who has data needs no founding, and who lost it waits for a leader, even where a majority of founders did."""
    async with AdmittingGroup() as group:
        await (await founded(group)).propose(b"x")
        for id in group.ids:
            await group.crash(id)

        nodes = [group.run(id, joins=True, joins_itself=True) for id in group.ids]
        assert all(node.admitted for node in nodes)
        await nodes[0].read_index()
        assert nodes[0].machine.commands == [b"x"]

        for id in group.ids:
            await group.crash(id)
        for id in ("a", "b"):
            group.wipe(id)
        emptied = [group.run(id, joins=True, joins_itself=True) for id in ("a", "b")]
        await eventually(lambda: all("no leader" in node.hindrance for node in emptied))
        assert not any(node.admitted for node in emptied)


async def test_asking_for_what_is_so_already_changes_nothing() -> None:
    """Whoever heard no answer asks again."""
    async with AdmittingGroup() as group:
        leader = await founded(group)
        before = leader.core.log.last_index

        assert not await leader.membership.change(add("b"))
        assert not await leader.membership.change(remove("z"))

        assert leader.core.log.last_index == before


async def test_a_leader_that_is_removed_hands_leadership_over_first() -> None:
    """The group is never without a leader for an election timeout."""
    async with AdmittingGroup() as group:
        leader = await founded(group)
        term = leader.core.state.term

        assert await leader.membership.change(remove(leader.id))

        successor = await group.leader_after(leader)
        assert successor.core.state.term == term + 1
        assert leader.id not in successor.core.configuration.members
        assert successor.is_member
        assert await successor.propose(b"x") == 1


async def test_a_node_that_stops_does_not_wait_for_a_change_of_members() -> None:
    """Neither for one that may have been done nor for one that nobody could carry out."""
    async with AdmittingGroup() as group:
        leader = await founded(group)
        follower = await group.follower()
        await group.crash(next(id for id in group.ids if id not in (leader.id, follower.id)))
        group.network.isolate(leader.id)
        proposed = asyncio.create_task(leader.membership.change(add("d")))
        await eventually(lambda: "d" in leader.core.configuration.members)
        await eventually(lambda: not follower.core.state.leader)
        waiting = asyncio.create_task(follower.membership.change(add("e")))
        await asyncio.sleep(0)
        began = asyncio.get_running_loop().time()

        await asyncio.gather(leader.stop(), follower.stop())

        with pytest.raises(OutcomeUnknown):
            await proposed
        with pytest.raises(Stopping):
            await waiting
        assert asyncio.get_running_loop().time() - began < CHANGE_SECONDS_MAX / 2
        with pytest.raises(Stopping):
            await follower.membership.change(add("e"))


async def test_a_node_that_fails_in_the_turn_in_which_a_change_ends_says_so() -> None:
    """The bound of the change has run out, and its task has not come to hear of it."""
    fatal: list[BaseException] = []
    async with AdmittingGroup() as group:
        await founded(group)
        node = await group.follower()
        node._on_fatal = fatal.append
        for id in group.ids:
            if id != node.id:
                await group.crash(id)
        await eventually(lambda: not node.core.state.leader)
        waiting = asyncio.create_task(node.membership.change(add("d")))
        await asyncio.sleep(0)
        (bound,) = node.membership._bounds
        loop = asyncio.get_running_loop()
        bound.reschedule(loop.time())
        loop.call_soon(node.fail, OSError("disk"))

        with pytest.raises(RaftError):
            await waiting
        assert [str(error) for error in fatal] == ["disk"]


# Changes that are refused


async def test_a_leader_that_must_not_go_does_not_hand_over_either() -> None:
    """What is refused changes nothing."""
    async with AdmittingGroup() as group:
        leader = await founded(group)
        dead = (await group.follower()).id
        await group.crash(dead)
        term = leader.core.state.term

        with pytest.raises(MembershipRefused, match=f"without {leader.id}"):
            await leader.membership.change(remove(leader.id))

        assert (leader.leads, leader.core.state.term) == (True, term)


async def test_a_member_is_added_where_it_is_known_to_be_and_where_nobody_else_is() -> None:
    """The node itself would name its own address again, and the messages for one would reach the other. Before a node
    is bound, its address stands in the settings alone."""
    addresses = {"a": "a:1", "b": "b:1", "c": "c:1"}
    async with AdmittingGroup() as group:
        for id in ("a", "b"):
            group.run(id, addresses=addresses)
        leader = await group.leader()
        assert leader.core.configuration.address_of("c") == ""

        with pytest.raises(MembershipRefused, match="knows a at a:1, and a member's address is what its own"):
            await leader.membership.change(add("a", "elsewhere:1"))
        with pytest.raises(MembershipRefused, match="knows c at c:1"):
            await leader.membership.change(add("c", "elsewhere:1"))
        with pytest.raises(MembershipRefused, match="c:1 is that of c, which is a member already"):
            await leader.membership.change(add("d", "c:1"))
        assert await leader.membership.change(add("c"))
