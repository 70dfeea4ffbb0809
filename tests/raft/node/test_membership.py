"""Tests membership changes and lost disks in a group of nodes (thesis 4, docs/operate/membership.md)."""

import asyncio
from unittest.mock import Mock

import pytest

from mufakat_server.raft.admission.messages import WAIT, JoinRequest
from mufakat_server.raft.core.admission_state import AdmissionState
from mufakat_server.raft.core.errors import ConfigurationBusy
from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.raft.errors import MembershipRefused, NoLeader, NotDone, OutcomeUnknown, RaftError, Stopping
from mufakat_server.raft.group.membership import CHANGE_SECONDS_MAX
from mufakat_server.raft.messaging.peer_messages import ADD, REMOVE, REPLACE, MemberChange
from tests.helpers import admission_problem, eventually
from tests.raft.node.joining_group import AdmittingGroup


def add(id: str, address: str = "") -> MemberChange:
    return MemberChange(ADD, id, address or f"{id}:1")


def remove(id: str) -> MemberChange:
    return MemberChange(REMOVE, id)


@pytest.fixture
async def group():
    async with AdmittingGroup() as group:
        yield group


@pytest.fixture
async def leader(group):
    return await group.found()


def carries_entries(message: object) -> bool:
    return isinstance(message, InstallSnapshot) or (isinstance(message, AppendEntries) and bool(message.entries))


# Creating a group


@pytest.mark.parametrize(
    ("bootstrap", "others", "reason"),
    [("all", "bc", "no reply from: b, c."), ("majority", "b", "2 of a, b, c are running; running so far: 1")],
)
async def test_new_group_starts_when_enough_nodes_are_running(bootstrap, others, reason):
    """Until then no node campaigns or votes, because a single empty node cannot know whether it was wiped."""
    async with AdmittingGroup(leader_wait_ms=100, request_timeout_ms=200) as group:
        group.bootstrap = bootstrap
        first = group.run("a")
        await eventually(lambda: reason in admission_problem(first))
        assert not first.condition.admitted and not first.status().ready
        with pytest.raises(NotDone, match="1 of 3 nodes"):
            await first.propose(b"x")
        with pytest.raises(NoLeader):
            await first.read_index()

        for id in others:
            group.run(id)

        await group.leader()
        await eventually(lambda: all(node.condition.admitted for node in group.nodes.values()))


# Wiped disks


@pytest.mark.parametrize("joins_itself", [False, True])
async def test_wiped_node_is_rejected_until_it_is_removed_and_added_again(group, leader, joins_itself):
    """The node may have forgotten its votes and acknowledgements (nats#2792)."""
    wiped = (await group.follower()).id
    await leader.propose(b"x")
    await group.crash(wiped)
    group.wipe(wiped)
    node = group.run(wiped, joins_itself=joins_itself)
    await eventually(lambda: f"mufakat member remove {wiped}" in admission_problem(node))
    assert not node.condition.admitted and not node.status().ready

    await leader.membership.change(remove(wiped))
    if not joins_itself:
        await eventually(lambda: "not a member of" in admission_problem(node))
        await leader.membership.change(add(wiped))

    await eventually(lambda: node.core.is_voter and not node.condition.admission_reason)
    assert await node.propose(b"y") == 2


@pytest.mark.parametrize("is_leader", [False, True])
async def test_replaced_member_returns_with_an_empty_disk_and_never_leaves_the_group(group, leader, is_leader):
    """The first change meets a running node, which may bind its old disk again. The second one meets a lost disk."""
    node = leader if is_leader else await group.follower()
    other = next(each for each in group.nodes.values() if each is not node)
    await leader.propose(b"x")
    await eventually(lambda: len(other.core.configuration.incarnations) == 3)
    begin = other.core.log.last_index

    await other.membership.change(MemberChange(REPLACE, node.id))
    await group.crash(node.id)
    group.wipe(node.id)
    await other.membership.change(MemberChange(REPLACE, node.id))
    node = group.run(node.id)

    await eventually(lambda: node.core.is_voter and not node.condition.admission_reason)
    assert await node.propose(b"y") == 2
    history = other.core.configurations
    assert all(node.id in history.at(index).members for index in range(begin, other.core.log.last_index + 1))


async def test_removed_member_is_not_replaced(group, leader):
    removed = (await group.follower()).id
    await leader.membership.change(remove(removed))

    with pytest.raises(MembershipRefused, match="not a member"):
        await leader.membership.change(MemberChange(REPLACE, removed))


async def test_wiped_majority_creates_no_new_group_while_a_survivor_responds(group):
    """A new group would discard the survivor's data."""
    await group.found()
    await group.crash("a", "b")
    group.wipe("a", "b")

    nodes = [group.run(id) for id in ("a", "b")]
    await asyncio.sleep(2)

    assert not any(node.condition.admitted for node in nodes)


@pytest.mark.parametrize("joins", [False, True])
async def test_admitted_node_without_entries_does_not_help_to_create_a_new_group(group, joins):
    """The node has forgotten its leader, but that leader still has all the data."""
    group.bootstrap = "majority"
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
    await eventually(lambda: late.condition.admitted and late.core.state.leader != NO_NODE)

    await group.crash("a", "b")
    group.wipe("b")
    await eventually(lambda: late.core.state.leader == NO_NODE)
    wiped = group.run("b")
    await eventually(lambda: "no leader that could admit it" in admission_problem(wiped))

    assert not wiped.condition.admitted


async def test_newly_elected_leader_defers_admission_instead_of_rejecting(leader):
    """The leader does not know the group's log version yet, so a rejection could be a false alarm."""
    leader.versions.check = Mock(side_effect=ConfigurationBusy("not all is applied"))
    incarnation = leader.core.configuration.incarnation_of("b")

    reply = await leader.join_responder.answer(JoinRequest("b", incarnation, "b:1"))

    assert reply.verdict == WAIT


# Adding and removing members


async def test_a_new_node_joins_as_a_learner_and_is_promoted_when_it_has_caught_up(group, leader):
    """The change can be requested through any node."""
    await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(300)))
    follower = await group.follower()
    newcomer = group.run("d", joins=True)
    await eventually(lambda: "not a member of" in admission_problem(newcomer))

    assert await follower.membership.change(add("d"))

    nodes = tuple(group.nodes.values())
    await eventually(lambda: {node.core.configuration.voters for node in nodes} == {("a", "b", "c", "d")})
    assert await newcomer.propose(b"through the new one") == 301
    assert newcomer.core.configuration.address_of("a") == "a:1"


@pytest.mark.parametrize("is_still_joining", [False, True])
async def test_a_node_that_was_removed_does_not_join_again_by_itself(group, leader, is_still_joining, monkeypatch):
    """Operators remove a node before they shut it down. A restart in between must not undo the removal, even if the
    node has not deleted its file `JOINING` yet."""
    if is_still_joining:
        monkeypatch.setattr(AdmissionState, "on_binding_stored", lambda self: None)
    removed = group.run("d", joins=True, joins_itself=True)
    await eventually(lambda: removed.core.is_voter)
    assert leader.core.configuration.address_of("d") == "d:1"
    await leader.membership.change(remove("d"))

    await group.crash("d")
    restarted = group.run("d", joins=True, joins_itself=True)

    await eventually(lambda: "not a member of" in admission_problem(restarted))
    assert "d" not in leader.core.configuration.members


async def test_nodes_set_to_join_restart_from_their_data_but_never_create_a_group(group, leader):
    """A node with data needs no admission. A wiped node waits for a leader, even if a majority was wiped."""
    await leader.propose(b"x")
    await group.crash(*group.ids)

    nodes = [group.run(id, joins=True, joins_itself=True) for id in group.ids]
    assert all(node.condition.admitted for node in nodes)
    await nodes[0].read_index()
    assert nodes[0].machine.commands == [b"x"]

    await group.crash(*group.ids)
    group.wipe("a", "b")
    emptied = [group.run(id, joins=True, joins_itself=True) for id in ("a", "b")]
    await eventually(lambda: all("no leader" in admission_problem(node) for node in emptied))
    assert not any(node.condition.admitted for node in emptied)


async def test_membership_change_is_idempotent(leader):
    """A client that got no response retries."""
    before = leader.core.log.last_index

    assert not await leader.membership.change(add("b"))
    assert not await leader.membership.change(remove("z"))

    assert leader.core.log.last_index == before


async def test_a_leader_that_is_removed_hands_leadership_over_first(group, leader):
    """The group is never without a leader for an election timeout."""
    term = leader.core.state.term

    assert await leader.membership.change(remove(leader.id))

    successor = await group.leader_after(leader)
    assert successor.core.state.term == term + 1
    assert leader.id not in successor.core.configuration.members
    assert successor.id in successor.configuration.members
    assert await successor.propose(b"x") == 1


async def test_stopping_node_does_not_wait_for_a_membership_change(group, leader):
    """A proposed change fails with `OutcomeUnknown`. A change that was not proposed fails with `Stopping`."""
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


async def test_fatal_error_is_reported_if_a_change_times_out_in_the_same_iteration(group):
    """The timeout of the change has expired, but its task has not resumed yet."""
    await group.found()
    node = await group.follower()
    await group.crash(*{*group.ids} - {node.id})
    await eventually(lambda: not node.core.state.leader)
    waiting = asyncio.create_task(node.membership.change(add("d")))
    await asyncio.sleep(0)
    (bound,) = node.membership._timeouts
    loop = asyncio.get_running_loop()
    bound.reschedule(loop.time())
    loop.call_soon(node.fail, OSError("disk"))

    with pytest.raises(RaftError):
        await waiting
    assert [str(error) for error in group.fatal] == ["disk"]


# Rejected changes


async def test_leader_whose_removal_is_rejected_does_not_transfer_leadership(group, leader):
    dead = (await group.follower()).id
    await group.crash(dead)
    term = leader.core.state.term

    with pytest.raises(MembershipRefused, match=f"without {leader.id}"):
        await leader.membership.change(remove(leader.id))

    assert (leader.leads, leader.core.state.term) == (True, term)


async def test_add_is_rejected_if_the_address_differs_or_belongs_to_another_member(group):
    """A member would overwrite a different address with its own setting, and a shared address would misroute
    messages. Until a node is bound, its address is only in the settings."""
    addresses = {"a": "a:1", "b": "b:1", "c": "c:1"}
    group.bootstrap = "majority"
    for id in ("a", "b"):
        group.run(id, addresses=addresses)
    leader = await group.leader()
    assert leader.core.configuration.address_of("c") == ""

    with pytest.raises(MembershipRefused, match="a is already a member at a:1, and only its own settings"):
        await leader.membership.change(add("a", "elsewhere:1"))
    with pytest.raises(MembershipRefused, match="c is already a member at c:1"):
        await leader.membership.change(add("c", "elsewhere:1"))
    with pytest.raises(MembershipRefused, match="c:1 belongs to c, which is already a member"):
        await leader.membership.change(add("d", "c:1"))
    assert await leader.membership.change(add("c"))
