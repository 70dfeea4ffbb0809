"""A restarted sharer can get a lease while it replays its log, because the leader remembers its old applied index.

Seeds do not reach this state: their logs are short, and applying an entry takes no simulated time.
"""

import asyncio
from contextlib import nullcontext

import pytest

from mufakat_server.services.cache.replicated.commands import SetSharing
from tests.simulation.fixtures.redis_world import connect, once_listening
from tests.simulation.fixtures.redis_world import world as world
from tests.simulation.harness.sharing import try_propose
from tests.simulation.planted import Bug, planted

pytestmark = pytest.mark.long

WRITES = 100
BUG = Bug(
    "restarted_node_shares_too_early",
    "services.cache.local.coherence:Coherence._update_sharing",
    " and self._node.is_current",
    "",
)


@pytest.mark.parametrize("is_planted", [False, True])
def test_a_restarted_sharer_serves_old_values_only_with_the_planted_bug(world, is_planted):
    leader = world.leader("cache")
    sharer = next(node for node in world.nodes.values() if node is not leader)

    async def write():
        client = await connect(leader)
        for _ in range(WRITES):
            await client("INCR", "x")

    def slow_down(process):
        if process is sharer.process and sharer.context and (replica := sharer.context.nodes.get("cache")):
            replica.turn_work_max, process.busy_until_us = 1, world.loop.now_us + 3_000

    async def read(after_s):
        await asyncio.sleep(after_s)
        client = await once_listening(lambda: connect(sharer))
        return int(await client("GET", "x") or 0)

    async def read_often():
        return await asyncio.gather(*(read(number * 0.02) for number in range(30)))

    leader.process.start(try_propose(leader.context.nodes["cache"], SetSharing(sharer.name, True)), "enter")
    world.run(write())
    world.sleep(0.5)
    with planted(BUG) if is_planted else nullcontext():
        sharer.kill()
        world.loop.after_round = slow_down
        sharer.start()
        values = world.run(read_often())

    assert (min(values) < WRITES) == is_planted, values
