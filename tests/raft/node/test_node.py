"""Tests `RaftNode` as a client sees it, over an in-memory network."""

import asyncio

import pytest

from mufakat_server.raft.core.messages import RequestVoteReply
from mufakat_server.raft.core.types import EntryKind, Role
from mufakat_server.raft.errors import NoLeader, NoQuorum, OutcomeUnknown, Overloaded, Stopping
from mufakat_server.raft.node.node import DRAIN_SECONDS_MAX, RaftNode
from mufakat_server.raft.snapshots.interval import BYTES_PER_WORK
from mufakat_server.raft.state_machine import ApplyContext
from tests.helpers import eventually
from tests.raft.node.group import Group, ListMachine


async def test_requests_without_a_quorum_are_bounded_in_bytes_and_rejected_in_time():
    """A retry is safe, because the command was not appended to any log."""
    async with Group(proposals_bytes_max=4 << 20, leader_wait_ms=300, request_timeout_ms=600) as group:
        await group.leader()
        await group.crash("a", "b")
        alone = group.nodes["c"]
        await eventually(lambda: not alone.core.state.leader)

        outcomes = await asyncio.gather(*(alone.propose(bytes(1 << 20)) for _ in range(10)), return_exceptions=True)

        assert [type(outcome) for outcome in outcomes] == [NoQuorum] * 4 + [Overloaded] * 6
        assert (0, 0) == (len(alone.proposals), alone.proposals.memory_bytes)
        with pytest.raises(NoQuorum):
            await alone.propose(b"x")
        with pytest.raises(NoLeader):
            await alone.read_index()


async def test_isolated_leader_reports_an_unknown_outcome():
    """Known bug 34: the entry may still be committed, so the leader must not report a failure."""
    async with Group(leader_wait_ms=300, request_timeout_ms=600) as group:
        leader = await group.leader()
        group.network.isolate(leader.id)

        with pytest.raises(OutcomeUnknown):
            await leader.propose(b"x")

        await eventually(lambda: leader.core.state.role is not Role.LEADER)


async def test_an_isolated_leader_learns_that_its_entry_was_replaced(group, leader):
    """An entry of another term at the same index proves that the proposal was lost, so it is proposed again."""
    group.network.isolate(leader.id)
    pending = asyncio.ensure_future(leader.propose(b"x"))
    await (await group.leader_after(leader)).propose(b"y")

    group.network.heal()
    result = await pending

    assert result == 2
    assert leader.machine.commands == [b"y", b"x"]


@pytest.mark.catches("reads_are_answered_at_once")
async def test_a_read_at_a_lagging_follower_sees_an_acknowledged_write(group, leader, follower):
    group.network.isolate(follower.id)
    await leader.propose(b"x")
    group.network.heal()

    await follower.read_index()

    assert follower.machine.commands == [b"x"]


async def test_a_stopping_leader_hands_over_first(group, leader):
    """The group gets a new leader without an election timeout."""
    await leader.propose(b"x")

    await leader.stop(handover_s=10)

    assert leader.core.state.role is not Role.LEADER
    with pytest.raises(Stopping):
        await leader.propose(b"y")
    await group.crash(leader.id)
    assert (await group.leader()).core.state.term > 1


@pytest.mark.catches("stop_leaves_withdrawals_unsaid")
async def test_a_stopping_node_commits_the_commands_of_its_hooks(leader, follower):
    """The services cancel the requests of their clients in this way."""
    follower.on_stop(lambda: follower.propose(b"cancel", is_cleanup=True))

    await follower.stop(handover_s=0)

    assert leader.machine.commands == [b"cancel"]


@pytest.mark.catches("stop_waits_for_what_cannot_be_said")
async def test_a_node_stops_although_a_hook_never_ends():
    """Without a leader, a service repeats its cancellations for ever."""
    async with Group("a") as group:
        node = await group.leader()
        node.on_stop(asyncio.Event().wait)

        seconds = await group.seconds_of(asyncio.wait_for(node.stop(handover_s=0), 30 * DRAIN_SECONDS_MAX))

        assert seconds >= 0.9 * DRAIN_SECONDS_MAX


async def test_peer_request_by_post_ends_when_it_is_replaced_or_the_node_stops(leader):
    """A second request with the same sequence shows that the sender has restarted, so the first gets no reply."""
    unanswered = RequestVoteReply(sender="n9", to=leader.id, term=0, sequence=1, granted=False)
    first, second = (asyncio.create_task(leader.call(unanswered, 60)) for _ in range(2))
    assert await asyncio.wait_for(first, 5) is None
    assert not second.done()

    await leader.stop(handover_s=0)

    assert await asyncio.wait_for(second, 5) is None
    assert await asyncio.wait_for(leader.call(unanswered, 60), 5) is None


async def test_requests_above_the_limit_are_rejected_and_not_queued():
    async with Group(proposals_max=10) as group:
        leader = await group.leader()

        results = await asyncio.gather(*(leader.propose(b"x") for _ in range(30)), return_exceptions=True)

        assert any(isinstance(result, Overloaded) for result in results)
        assert sum(1 for result in results if isinstance(result, int)) == len(leader.machine.commands)


async def test_log_retained_after_a_snapshot_is_limited_in_bytes():
    """With only an entry limit, 5,000 entries of 1 MiB would use 5 GiB even for a tiny state machine."""

    class OneNumber(ListMachine):
        def apply(self, context: ApplyContext, command: bytes) -> int:
            self.commands = [b"%d" % context.index]
            return context.index

    async with Group("a", machine=OneNumber, snapshot_bytes=1 << 20, snapshot_retain_bytes_max=1 << 20) as group:
        node = await group.leader()
        log = node.core.log

        for _ in range(300):
            await node.propose(bytes(20_000))
        await eventually(lambda: not node.snapshotter.taking)

        assert node.snapshotter.taken >= 2
        behind = [log.entry(index) for index in range(log.first_index, log.snapshot.index + 1)]
        assert 40 <= len(behind)
        assert sum(len(entry.data) for entry in behind) <= 1 << 20


async def test_a_snapshot_is_taken_before_the_replay_of_the_log_takes_long():
    """A short command can cause much work. The larger the snapshot, the more work is allowed before the next one."""

    class Toiling(ListMachine):
        def apply(self, context: ApplyContext, command: bytes) -> int:
            context.spend(99)
            return super().apply(context, command)

    async def taken(command: bytes) -> int:
        async with Group("a", machine=Toiling, snapshot_work=1_000) as group:
            node = await group.leader()
            for _ in range(50):
                await node.propose(command)
                await eventually(lambda: not node.snapshotter.taking)
            return node.snapshotter.taken

    assert await taken(b"short") >= 4
    assert await taken(bytes(10 * 100 * BYTES_PER_WORK)) == 1


def make_due(node: RaftNode, due_ms: int) -> None:
    """Sets the state machine's next deadline, as if the last applied entry had set it."""
    node.machine.due_ms = due_ms
    node._machine_due_at = -1


async def test_cluster_time_advances_without_traffic_when_a_deadline_is_due():
    """Here another leader's shorter log replaces the time entry. When the first node leads again, it must not wait
    for that entry's index, which only new traffic would reach."""
    async with Group(leader_wait_ms=500, request_timeout_ms=500) as group:
        first = await group.leader()
        group.network.isolate(first.id)
        lost = [asyncio.ensure_future(first.propose(b"x")) for _ in range(20)]
        await eventually(lambda: first.core.log.last_index >= 20)
        make_due(first, first.cluster_time_ms())
        log = first.core.log
        await eventually(lambda: log.entry(log.last_index).kind is EntryKind.ADVANCE or not first.leads)
        await group.leader_after(first)
        first.machine.due_ms = None
        await asyncio.gather(*lost, return_exceptions=True)
        group.network.heal()
        second = await group.leader()
        await eventually(lambda: first.applier.applied_index == second.core.log.last_index)
        await group.lead(first)

        for node in group.nodes.values():
            make_due(node, first.cluster_time_ms())

        await eventually(lambda: all(node.machine.due_ms is None for node in group.nodes.values()))
