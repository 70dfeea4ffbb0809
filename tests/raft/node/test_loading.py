"""Tests that a starting node takes part in Raft while it loads its state machine, but serves clients only later."""

import asyncio
import re
import threading
from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from mufakat_server.raft.errors import StillLoading
from mufakat_server.raft.node.node import RaftNode
from tests.helpers import eventually
from tests.raft.node.group import Group, ListMachine, each_turn_until
from tests.raft.node.joining_group import AdmittingGroup

COMMANDS = 30
PROGRESS = r"this node's snapshot is being restored: \d+%"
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

    def __init__(self, ids: str = "abc", **config: Any) -> None:
        self.gate = threading.Event()
        super().__init__(ids, machine=lambda: GatedMachine(self.gate), snapshot_entries=COMMANDS, **config)

    async def __aexit__(self, *error: object) -> None:
        self.gate.set()
        await super().__aexit__(*error)

    async def restart_behind_gate(self, *ids: str) -> None:
        """Proposes commands until all nodes have taken a snapshot, and then restarts these nodes."""
        leader = await self.leader()
        await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(COMMANDS)))
        await eventually(lambda: all(node.snapshotter.taken for node in self.nodes.values()))
        await self.crash(*ids)
        for id in ids:
            self.start(id)


@pytest.mark.long
async def test_loading_nodes_elect_a_leader_and_report_their_progress_until_they_can_serve():
    async with GatedGroup(leader_wait_ms=100) as group:
        await group.restart_behind_gate(*group.ids)

        leader = await group.leader()
        waits = asyncio.ensure_future(leader.propose(b"new"))
        await eventually(lambda: leader.core.log.commit_index >= leader.core.term_start_index)
        with pytest.raises(StillLoading, match=PROGRESS):
            await leader.read_index()
        assert re.fullmatch(PROGRESS, leader.status().not_ready_reason)
        assert leader.applier.applied_index == 0 and not waits.done()

        group.gate.set()

        assert await waits == COMMANDS + 1
        await eventually(lambda: all(node.status().ready and node.is_current for node in group.nodes.values()))
        await eventually(lambda: all(len(node.machine.commands) > COMMANDS for node in group.nodes.values()))
        assert not any(node.snapshotter.installed for node in group.nodes.values())


async def test_loaded_node_wins_the_election_against_loading_nodes():
    async with GatedGroup() as group:
        await group.restart_behind_gate("b", "c")

        assert (await group.leader()).id == "a"


async def test_stopping_node_aborts_loading():
    async with GatedGroup("a") as group:
        await group.restart_behind_gate("a")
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


class SlowGroup(AdmittingGroup):
    """A group in which each node applies one entry per turn."""

    def attach(self, node: RaftNode):
        node.turn_work_max = 1
        return super().attach(node)


async def test_node_is_ready_only_after_applying_all_entries_committed_before_its_start():
    """The initial configuration makes a late founding member a voter long before it can serve. After a restart it
    needs no admission, its own log does not show the group's commit index, and its lag is below `READY_LAG_MAX`."""
    async with SlowGroup(core={"append_entries_max": 10}) as group:
        group.bootstrap = "majority"
        for id in ("a", "b"):
            group.run(id)
        leader = await group.leader()
        await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(200)))
        late = group.run("c")
        await each_turn_until(lambda: late.status().ready or len(late.machine.commands) > 50)
        assert not late.status().ready
        await group.crash("c")
        await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(200)))

        again = group.run("c")

        assert again.condition.admitted
        await each_turn_until(lambda: again.status().ready)
        assert again.machine.commands == leader.machine.commands and again.core.is_voter
        await group.all_bound()


@pytest.mark.long
async def test_the_replay_of_a_log_shows_its_progress():
    async with SlowGroup("a") as group:
        node = await group.found()
        await asyncio.gather(*(node.propose(b"x") for _ in range(110)))
        await group.crash("a")

        node, reasons = group.run("a"), set()
        await each_turn_until(lambda: node.is_current or reasons.add(node.status().not_ready_reason))

        assert "the log is being replayed: 50%" in reasons and "" not in reasons
