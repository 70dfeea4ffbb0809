"""Fixtures for the Redis protocol tests: a fake cluster and a connected client."""

import pytest

from tests.services.redis.tools import redis_cluster


@pytest.fixture
async def redis():
    async with redis_cluster() as cluster:
        yield cluster


@pytest.fixture
async def client(redis):
    return await redis.connect()
