"""Tests with simulated nodes that the setting of keyspace notifications outlasts leaders and restarts."""

import asyncio

import pytest

from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import REDIS_PORT, WITH_REDIS, redis, restart
from tests.services.protocols.redis.tools import RedisClient


async def events_of_a_write(world, writer, subscriber):
    client = RedisClient(*await asyncio.open_connection(world.nodes[subscriber].host.address, REDIS_PORT))
    await client("SUBSCRIBE", "__keyspace@0__:a")
    await redis(world, writer, "RPUSH", "a", "1")
    await redis(world, writer, "LPOP", "a")
    events = [(await client.heard())[2] for _ in range(3)]
    client.writer.close()
    return events


@pytest.mark.nightly
def test_events_stay_on_while_each_node_restarts():
    with mufakat_world(groups=("cache",), settings=WITH_REDIS) as world:
        assert world.run(redis(world, "n1", "CONFIG", "SET", "notify-keyspace-events", "Kl")) == "OK"
        for name, node in world.nodes.items():
            restart(world, node)

            assert world.run(events_of_a_write(world, "n1", name)) == [b"rpush", b"lpop", b"del"]
