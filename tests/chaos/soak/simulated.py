"""Runs the programs and the faults of the soak test in the simulator, and checks that no type of object grows."""

import argparse
import asyncio
import gc
import json
import random
import sys
from collections.abc import Sequence
from pathlib import Path
from unittest.mock import patch

import mufakat
from mufakat_server.raft.reporting import election_history
from mufakat_server.services.base.node import slow_commands
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.simulation import disk, inodes, loop, network, sockets, threads, transports
from mufakat_server.services.simulation.node import WALL_BEGINNING_US, Node
from mufakat_server.services.simulation.stdlib_patches import clocks_of, seeded_random, threads_of
from mufakat_server.services.simulation.world import CLIENT_PORT, World, mufakat_world
from tests.chaos.checkers import Verdict
from tests.chaos.faults import CLOCK_ERROR_SECONDS, Faults
from tests.chaos.soak.census import GROWTH_MAX, PARTS, Census, stops_growing, take_census
from tests.chaos.soak.run import DRAIN_SECONDS_MAX
from tests.chaos.soak.schedule import SURVIVOR, schedule
from tests.chaos.soak.settings import RECENT_KEYS, SETTINGS, set_limits
from tests.chaos.workload import CLIENTS, PROGRAMS, Workload

REDIS_PORT = 6379
#: A hundred periods of the real test would take a day. So a cycle is shorter, and the programs are this much slower.
CYCLE_SECONDS, SLOWDOWN = 30, 5
#: A node keeps this many records of elections and of slow commands. The real limits are not reached in the warm-up.
RECORDS_MAX = 5
RESULTS = Path("build/sim-soak.json")
#: These objects stand for the kernel and the hardware, and lead to the other nodes.
SIMULATOR = (
    *(World, Node, loop.WorldLoop, loop.Process, threads.SimulatedThreads, threads.Thread),
    *(network.Network, network.Host, sockets.Socket, transports.Sockets, disk.Disk, inodes.Inode, inodes.Directory),
)


class SimulatedNodes:
    """Gives `Faults` the nodes of a world."""

    def __init__(self, world: World) -> None:
        self.ids = tuple(world.nodes)
        self.addresses = tuple((each.host.address, CLIENT_PORT) for each in world.nodes.values())

    def describe(self, number: int, problem: str) -> str:
        return f"{self.ids[number]} {problem}."


class SimulatedFaults(Faults):
    """Replaces the faults that need a real process."""

    def __init__(self, world: World, chance: random.Random) -> None:
        super().__init__(SimulatedNodes(world), None, chance)
        self._world = world
        self._computers = [*world.nodes.values()]

    async def kill(self, target: int, seconds: float) -> None:
        self._kill(target)
        await asyncio.sleep(seconds)
        self._computers[target].start()

    async def wipe(self, target: int, seconds: float) -> None:
        self._kill(target)
        self._computers[target].disk.wipe()
        await asyncio.sleep(seconds)
        self._computers[target].start()

    def _kill(self, target: int) -> None:
        context = self._computers[target].context
        self._computers[target].kill()
        _free(context)

    async def stop(self, target: int) -> None:
        context = self._computers[target].context
        self._computers[target].stop()
        while self._computers[target].is_running:  # noqa: ASYNC110 - a simulated node has no event for its exit
            await asyncio.sleep(0.1)
        _free(context)
        self._computers[target].start()

    async def freeze(self, target: int, seconds: float) -> None:
        self._computers[target].freeze()
        await asyncio.sleep(seconds)
        self._computers[target].thaw()

    async def cut(self, target: int, seconds: float) -> None:
        self._world.isolate(self._computers[target].name)
        await asyncio.sleep(seconds)
        self._world.mend()

    async def hang(self, target: int, seconds: float) -> None:
        self._computers[target].disk.hang()
        await asyncio.sleep(seconds)
        self._computers[target].disk.resume()

    async def shift_clock(self, target: int, seconds: float) -> None:
        error_us = self._random.choice((-1, 1)) * CLOCK_ERROR_SECONDS * 1_000_000
        self._computers[target].wall_beginning_us += error_us
        await asyncio.sleep(seconds)
        self._computers[target].wall_beginning_us -= error_us


def _free(context: NodeContext) -> None:
    """Frees most data of a dead node. The simulator keeps its objects, which would add up to many GiB."""
    for replica in context.nodes.values():
        replica.core.log._entries.clear()
        vars(replica.machine).clear()
    context.services.cache.coherence._held._granted.clear()


def census_of(world: World) -> Census:
    """Counts the objects of the node that is never restarted, and the global variables of the product."""
    node = [*world.nodes.values()][SURVIVOR]
    timers = [each for _, each in world.loop.pending() if getattr(each, "process", None) is node.process]
    ours = [module for name, module in sys.modules.items() if name.startswith("mufakat_server.")]
    # All nodes and clients share the caches of other packages. Only the real test measures those.
    others = [vars(module) for name, module in sys.modules.items() if not name.startswith("mufakat_server.")]
    return take_census(node.context, [*node.process.tasks, *timers, *ours], [*SIMULATOR, *others])


def save(censuses: Sequence[Census]) -> None:
    RESULTS.parent.mkdir(exist_ok=True)
    RESULTS.write_text(json.dumps([each._asdict() for each in censuses]))
    print(f"The counts of all cycles are in {RESULTS}.")


async def run(world: World, cycles: int, seed: int) -> int:
    nodes = SimulatedNodes(world)
    redis = [(host, REDIS_PORT) for host, _ in nodes.addresses]
    addresses = {name: redis if name == "redis" else nodes.addresses for name in CLIENTS}
    programs = [(method, step, pause_s * SLOWDOWN) for method, step, pause_s in PROGRAMS]
    await set_limits(nodes, RECENT_KEYS // SLOWDOWN)
    workload = Workload(addresses, seed, period_s=CYCLE_SECONDS, programs=programs)
    faults, seconds = SimulatedFaults(world, random.Random(seed)), cycles * CYCLE_SECONDS
    planned = schedule(seconds, True, random.Random(seed), CYCLE_SECONDS)
    censuses = []

    async def count() -> None:
        began_s = world.loop.time()
        for cycle in range(1, cycles + 1):
            await asyncio.sleep(began_s + cycle * CYCLE_SECONDS - world.loop.time())
            gc.collect()
            censuses.append(census := census_of(world))
            sizes = ", ".join(f"{part} {census.bytes_of(part) / 2**20:.2f}" for part in PARTS)
            print(f"cycle {cycle} of {cycles}: MiB of {sizes}", flush=True)

    async with mufakat.connect([world.url(name) for name in nodes.ids], timeout=30) as client:
        verdicts = await workload.run(
            client, asyncio.gather(faults.run(planned, seconds), count()), DRAIN_SECONDS_MAX
        )
    save(censuses)
    print(faults.sentence())
    verdicts += [stops_growing(censuses, unit) for unit in GROWTH_MAX]
    return workload.report([*verdicts, Verdict(not world.failures, f"unhandled errors: {world.failures or 'none'}")])


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.soak.simulated", description=__doc__)
    parser.add_argument("--cycles", type=int, default=110, help="default: %(default)s")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if options.cycles < 1:
        parser.error("--cycles must be at least 1")
    with (
        patch.object(election_history, "ELECTIONS_MAX", RECORDS_MAX),
        patch.object(slow_commands, "ENTRIES_DEFAULT", RECORDS_MAX),
        seeded_random(options.seed),
        mufakat_world(options.seed, settings={**SETTINGS, "MUFAKAT_REDIS_PORT": str(REDIS_PORT)}) as world,
        clocks_of(world, WALL_BEGINNING_US / 1e6),
        threads_of(world),
    ):
        return world.run(run(world, options.cycles, options.seed), within_s=2 * options.cycles * CYCLE_SECONDS + 600)


if __name__ == "__main__":
    sys.exit(main())
