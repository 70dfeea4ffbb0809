"""When a node says that it can serve: not before it holds what its group had when it took the node in."""

import asyncio
from collections.abc import Callable

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.node import RaftNode
from tests.node.admitting import AdmittingGroup

ENTRIES = 900


class SlowlyFilled(AdmittingGroup):
    """A node that lacks much gets it in many small messages, and applies a little in each turn."""

    def core_config(self, id: str) -> CoreConfig:
        return CoreConfig(id=id, append_entries_max=10)

    def prepare(self, node: RaftNode) -> None:
        node.turn_work_max = 20


async def filled(group: AdmittingGroup, *ids: str) -> RaftNode:
    """Start these, and have them commit some hundred entries; the leader."""
    for id in ids:
        group.run(id)
    leader = await group.leader()
    for start in range(0, ENTRIES, 100):
        await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(start, start + 100)))
    return leader


async def each_turn_until(predicate: Callable[[], bool]) -> None:
    """Look after each turn, so that the first moment at which it is so is not missed."""
    async with asyncio.timeout(20):
        while not predicate():  # noqa: ASYNC110 - the moment itself is looked for
            await asyncio.sleep(0)


async def test_a_founder_that_comes_late_is_not_ready_before_it_holds_what_the_group_had() -> None:
    """The configuration at the beginning of its log names it a voter, long before it is one that can serve. Nor does
    a restart on the way make it ready: its disk is not empty then, and nobody has to take it in again."""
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
