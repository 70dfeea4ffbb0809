"""Tests that a node is not ready before it has the entries that its group had when the node was admitted."""

import asyncio
from collections.abc import Callable

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.node import RaftNode
from tests.node.joining_group import AdmittingGroup

ENTRIES = 900


class SlowlyFilled(AdmittingGroup):
    """A group in which a node catches up slowly, with small messages and little work per turn."""

    def core_config(self, id: str) -> CoreConfig:
        return CoreConfig(id=id, append_entries_max=10)

    def prepare(self, node: RaftNode) -> None:
        node.turn_work_max = 20


async def filled(group: AdmittingGroup, *ids: str) -> RaftNode:
    """Starts the nodes, commits `ENTRIES` commands, and returns the leader."""
    for id in ids:
        group.run(id)
    leader = await group.leader()
    for start in range(0, ENTRIES, 100):
        await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(start, start + 100)))
    return leader


async def each_turn_until(predicate: Callable[[], bool]) -> None:
    """Checks the predicate in each iteration of the event loop, to catch the first moment at which it holds."""
    async with asyncio.timeout(20):
        while not predicate():  # noqa: ASYNC110 - the test needs the exact iteration
            await asyncio.sleep(0)


async def test_late_founding_member_is_not_ready_before_it_has_caught_up() -> None:
    """The initial configuration makes the node a voter long before it can serve. A restart while it catches up must
    not make it ready either, although it then has data and needs no admission."""
    async with SlowlyFilled() as group:
        await filled(group, "a", "b")
        late = group.run("c")
        await each_turn_until(lambda: late.status().ready or len(late.machine.commands) > 100)
        was_ready = late.status().ready
        await group.crash("c")

        again = group.run("c")

        assert not was_ready
        assert again.admitted and len(again.machine.commands) < ENTRIES
        await each_turn_until(lambda: again.status().ready)
        assert len(again.machine.commands) == ENTRIES
