"""A simulated cluster with Redis ports, and connections to its nodes."""

import asyncio

import aiohttp
import pytest

from mufakat_server.services.simulation.world import mufakat_world
from tests.services.protocols.redis.tools import RedisClient
from tests.simulation.plan import REDIS_PORT

NODES = ("n1", "n2", "n3")
SETTINGS = {
    "MUFAKAT_REDIS_PORT": str(REDIS_PORT),
    "MUFAKAT_REDIS_SITE": ",".join(f"{node}={node}:{REDIS_PORT}" for node in NODES),
}


@pytest.fixture
def world():
    with mufakat_world(seed=5, groups=("cache",), settings={"MUFAKAT_REDIS_PORT": str(REDIS_PORT)}) as world:
        world.until_all_serve()
        world.sleep(3)
        yield world
        assert world.failures == []


async def connect(node):
    return RedisClient(*await asyncio.open_connection(node.host.address, REDIS_PORT))


async def wait_applied(leader, key):
    """Returns after the leader has written the key, but before its reply can reach a follower."""
    store = leader.context.nodes["cache"].machine.inner.store
    while store.line(key) is None:  # noqa: ASYNC110 - `eventually` polls more slowly than the simulated network
        await asyncio.sleep(0.00002)


async def once_listening(connect):
    while True:
        try:
            return await connect()
        except (aiohttp.ClientConnectorError, ConnectionRefusedError):
            await asyncio.sleep(0.001)
