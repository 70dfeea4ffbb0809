"""Fixtures for the Redis protocol tests: a fake cluster and connected clients."""

import pytest

from mufakat_server.services.protocols.redis.scripts import lua
from tests.services.protocols.redis.script_tools import set_limits
from tests.services.protocols.redis.tools import redis_cluster


@pytest.fixture
async def redis():
    async with redis_cluster() as cluster:
        yield cluster


@pytest.fixture
async def client(redis):
    return await redis.connect()


@pytest.fixture
async def other(redis):
    """A client of another node than that of `client`."""
    return await redis.connect("node2")


@pytest.fixture
async def neighbour(redis):
    """A second client of the node of `client`."""
    return await redis.connect()


@pytest.fixture
def short_long_runs(redis):
    """Ends an endless script quickly. It uses up its time twice: without pauses, and then in a long run."""
    set_limits(redis, script_ms=lua.TIME_MS_MAX)
