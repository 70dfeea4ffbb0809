"""Tests the `GET`s of missing keys, which share a ReadIndex request."""

import asyncio

import pytest

from mufakat_server.raft.errors import NoLeader
from mufakat_server.services.cache.request_limits import limits_of
from mufakat_server.services.protocols.redis.parts import local_redis
from mufakat_server.services.protocols.redis.staging.call import RedisCall
from tests.services.protocols.redis.token_tools import LIMITED, connect_as, require_tokens
from tests.services.protocols.redis.tools import Refused, said


@pytest.fixture
def replica(redis):
    """The replica of `client`. It has run for so long that no key counts as recently removed."""
    found = redis.cluster.replica("node1")
    found.log.time_ms += found.removal_unknown_ms()
    return found


async def until_rounds(replica, count):
    async with asyncio.timeout(5):
        while replica.read_rounds < count:  # noqa: ASYNC110 - the fake replica has only a counter
            await asyncio.sleep(0)


async def test_simultaneous_misses_share_a_request_and_are_counted_once_each(redis, replica):
    clients, context = [await redis.connect() for _ in range(10)], redis.cluster.hosts["node1"]
    await asyncio.gather(*(client("PING") for client in clients))
    index = replica.log.index

    replies = await asyncio.gather(*(client("GET", number) for number, client in enumerate(clients)))

    assert [None] * 10 == replies
    assert replica.read_rounds < 5 and index == replica.log.index
    assert 10 == context.metrics.served.cache_reads == context.metrics.cache_miss_total.labels().value
    assert b"cmdstat_get:calls=10," in await clients[0]("INFO", "commandstats")


async def test_a_read_does_not_use_a_request_from_before_its_start(replica, client, neighbour):
    replica.behind = asyncio.Event()
    first = asyncio.create_task(client("GET", "a"))
    await until_rounds(replica, 1)
    second = asyncio.create_task(neighbour("GET", "b"))

    await until_rounds(replica, 2)

    replica.behind.set()
    assert [None, None] == await asyncio.gather(first, second)


async def test_a_key_that_arrives_during_the_round_is_returned_before_later_replies(redis, replica, client, other):
    replica.behind = asyncio.Event()
    client.writer.write(said("GET", "k"))
    await until_rounds(replica, 1)
    client.writer.write(said("PING"))
    await other("SET", "k", "v")

    replica.behind.set()

    assert [b"v", "PONG"] == [await client.heard(), await client.heard()]
    assert 0 == redis.cluster.hosts["node1"].metrics.cache_miss_total.labels().value


async def test_a_recently_removed_key_is_read_through_the_log(replica, client, other):
    """Another node may still serve its value."""
    await other("SET", "k", "v")
    await other("DEL", "k")
    index = replica.log.index

    assert await client("GET", "k") is None
    assert replica.log.index > index


async def test_a_failed_round_gives_the_error_of_other_reads(replica, client):
    replica.unreadable = NoLeader("no leader")

    error = await client("GET", "k")

    assert isinstance(error, Refused) and error == await client("STRLEN", "k")
    replica.unreadable = None
    assert await client("GET", "k") is None


async def test_a_stopping_node_answers_the_waiting_reads(redis, replica, client):
    replica.behind = asyncio.Event()
    reply = asyncio.create_task(client("GET", "k"))
    await until_rounds(replica, 1)

    await redis.cluster.hosts["node1"].background.stop()

    assert isinstance(await reply, Refused)


async def test_a_task_that_is_cancelled_before_its_start_leaves_no_read_waiting(redis, replica, client):
    context = redis.cluster.hosts["node1"]
    answered = local_redis(context).runners.misses.submit(RedisCall(context, ""), b"k", "k")

    await context.background.stop()

    assert ["stopping"] == [error.reason for error in answered.result()]
    assert await client("GET", "k") is None


async def test_a_miss_uses_the_database_and_the_protocol_of_its_client(replica, client):
    await client("SET", "k", "v")
    await client.together(("SELECT", 1), ("HELLO", 3))

    client.writer.write(said("GET", "k"))

    assert b"_\r\n" == await client.reader.readline()


async def test_a_forbidden_key_and_a_long_key_are_rejected(redis, replica):
    require_tokens(redis)
    client, context = await connect_as(redis, LIMITED), redis.cluster.hosts["node1"]
    long_key = b"own:" + b"k" * limits_of(context).key_bytes

    assert await client("GET", "own:k") is None
    assert (await client("GET", "other:k")).startswith("NOPERM")
    assert (await (await redis.connect())("GET", "own:k")).startswith("NOAUTH")
    assert local_redis(context).runners.misses.submit(RedisCall(context, ""), long_key, "name") is None
