"""Tests that a starting node takes part in Raft while it loads its state machine, but serves clients only later."""

import asyncio
import threading
from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from mufakat_server.raft.errors import StillLoading
from mufakat_server.raft.node import RaftNode
from tests.helpers import eventually
from tests.node.group import Group, ListMachine

COMMANDS = 30
#: Timeout that keeps a failing test from hanging.
GATE_SECONDS_MAX = 20


class GatedMachine(ListMachine):
    """A state machine that waits for the `gate` event after restoring each snapshot chunk."""

    def __init__(self, gate: threading.Event) -> None:
        super().__init__()
        self._gate = gate
        self.chunks_read = 0

    def restore(self, chunks: Iterable[bytes]) -> None:
        super().restore(self._observed(chunks))

    def _observed(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            self.chunks_read += 1
            yield chunk
            self._gate.wait(GATE_SECONDS_MAX)


class GatedGroup(Group):
    """A group in which nodes load their snapshots only while `gate` is set."""

    def __init__(self, ids: tuple[str, ...] = ("a", "b", "c"), **config: Any) -> None:
        super().__init__(ids, **config)
        self.gate = threading.Event()
        self.gate.set()

    def make_machine(self) -> Any:
        return GatedMachine(self.gate)

    async def __aexit__(self, *error: object) -> None:
        self.gate.set()
        await super().__aexit__(*error)

    async def fill(self) -> None:
        """Proposes commands until all nodes have taken a snapshot."""
        leader = await self.leader()
        await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(COMMANDS)))
        await eventually(lambda: all(node.snapshotter.taken for node in self.nodes.values()))

    async def restart_behind_gate(self) -> None:
        """Fills all nodes, crashes them, and restarts them with `gate` cleared."""
        await self.fill()
        for id in self.ids:
            await self.crash(id)
        self.gate.clear()
        for id in self.ids:
            self.start(id)


async def test_leader_is_elected_before_any_state_machine_is_loaded() -> None:
    async with GatedGroup(snapshot_entries=COMMANDS) as group:
        await group.restart_behind_gate()

        leader = await group.leader()
        reason = leader.status().not_ready_reason
        waits = asyncio.ensure_future(leader.propose(b"new"))
        await eventually(lambda: leader.core.log.commit_index >= leader.core.term_start_index)
        assert reason.startswith("this node's snapshot is being restored: ") and reason.endswith("%")
        assert leader.applier.applied_index == 0 and not waits.done()

        group.gate.set()

        assert await waits == COMMANDS + 1
        await eventually(lambda: all(node.status().ready for node in group.nodes.values()))
        await eventually(lambda: all(len(node.machine.commands) > COMMANDS for node in group.nodes.values()))
        assert not any(node.snapshotter.installed for node in group.nodes.values())


async def test_loaded_node_wins_the_election_against_loading_nodes() -> None:
    async with GatedGroup(snapshot_entries=COMMANDS) as group:
        await group.fill()
        await group.crash("b")
        await group.crash("c")
        group.gate.clear()

        group.start("b")
        group.start("c")

        assert (await group.leader()).id == "a"


async def test_read_at_a_loading_node_times_out_and_reports_the_progress() -> None:
    async with GatedGroup(snapshot_entries=COMMANDS, leader_wait_ms=300) as group:
        await group.restart_behind_gate()
        leader = await group.leader()

        with pytest.raises(StillLoading, match=r"this node's snapshot is being restored: \d+%"):
            await leader.read_index()

        group.gate.set()
        await eventually(lambda: leader.is_current)


async def test_stopping_node_aborts_loading() -> None:
    async with GatedGroup(("a",), snapshot_entries=COMMANDS) as group:
        await group.restart_behind_gate()
        node = group.nodes["a"]
        await eventually(lambda: node.machine.chunks_read)

        stopping = asyncio.ensure_future(group.crash("a"))
        await eventually(lambda: node.closed is not None)
        group.gate.set()
        await stopping

        assert node.machine.chunks_read == 1 and not node.machine.commands
        assert not group.fatal
        group.start("a")
        await eventually(lambda: len(group.nodes["a"].machine.commands) >= COMMANDS)


class SlowGroup(Group):
    """A group in which each node applies one entry per turn."""

    def prepare(self, node: RaftNode) -> None:
        node.turn_work_max = 1


async def test_node_is_ready_only_after_applying_all_entries_committed_before_its_start() -> None:
    """The node's own log does not show the group's commit index, and its lag may be below `READY_LAG_MAX`."""
    async with SlowGroup() as group:
        leader = await group.leader()
        follower = await group.follower()
        await group.crash(follower.id)
        await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(300)))

        node = group.start(follower.id)
        async with asyncio.timeout(GATE_SECONDS_MAX):
            while not node.status().ready:  # noqa: ASYNC110 - the test has to see each turn
                await asyncio.sleep(0)

        assert len(node.machine.commands) == 300


async def test_the_replay_of_a_log_shows_its_progress() -> None:
    async with SlowGroup(("a",)) as group:
        node = await group.leader()
        await asyncio.gather(*(node.propose(b"x") for _ in range(110)))
        await group.crash("a")

        node = group.start("a")
        reasons = set()
        async with asyncio.timeout(GATE_SECONDS_MAX):
            while not node.is_current:
                reasons.add(node.status().not_ready_reason)
                await asyncio.sleep(0)

        assert "the log is being replayed: 50%" in reasons and "" not in reasons
