"""A simulated cache cluster in which a test runs Redis scripts beside other writes."""

import asyncio
import time

import aiohttp
import pytest

from mufakat_server.services.cache.replicated import large_commits
from mufakat_server.services.protocols.redis.staging import changes
from mufakat_server.services.protocols.redis.staging.long_runs import NeedsLongRun
from mufakat_server.services.protocols.redis.table import COMMANDS, NO_KEYS, Command
from mufakat_server.services.protocols.redis.writes import log_commands
from mufakat_server.services.simulation.world import mufakat_world
from tests.simulation.plan import REDIS_PORT
from tests.simulation.redis_world import connect

KEYS = [f"k{number}" for number in range(40)]


@pytest.fixture
def world(monkeypatch):
    """Commands with some dozen keys are large. A script can call `NAP seconds`, which takes simulated time."""

    def nap(staged, arguments):
        if staged.long_run is None:
            raise NeedsLongRun
        staged.long_run.pause(asyncio.ensure_future(asyncio.sleep(float(arguments[1]))))

    monkeypatch.setitem(COMMANDS, b"NAP", Command("nap", 2, "client", NO_KEYS, nap))
    monkeypatch.setattr(time, "thread_time", lambda: 0.0)
    monkeypatch.setattr(changes, "SLICE_STEPS", 2_000)
    monkeypatch.setattr(log_commands, "PART_WEIGHT", 2_000)
    monkeypatch.setattr(large_commits, "SETTLED_PER_ENTRY_MAX", 2)
    with mufakat_world(seed=5, groups=("cache",), settings={"MUFAKAT_REDIS_PORT": str(REDIS_PORT)}) as world:
        world.until_all_serve()
        world.sleep(3)
        yield world
        assert world.failures == []


def roles(world):
    leader = world.leader("cache")
    return leader, *(node for node in world.nodes.values() if node is not leader)


def store_of(node):
    return node.context.nodes["cache"].machine.inner.store


async def until(holds):
    while not holds():  # noqa: ASYNC110 - `eventually` polls more slowly than the simulated network
        await asyncio.sleep(0.00005)


async def post(world, node, path, **body):
    async with aiohttp.ClientSession() as session, session.post(world.url(node.name) + path, json=body) as response:
        return await response.json()


async def start_script(node, before, seconds, after=""):
    """Returns the task of a script that is in the middle of its nap."""
    task = asyncio.create_task((await connect(node))("EVAL", f"{before} redis.call('nap', {seconds}) {after}", 0))
    await asyncio.sleep(0.05)
    return task
