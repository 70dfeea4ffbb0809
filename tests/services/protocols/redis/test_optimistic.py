"""Tests Redis writes during an upgrade, while each node still runs them itself."""

import asyncio

import pytest

from mufakat_server.raft.errors import NoLeader, NoQuorum
from mufakat_server.services.base.replicated.versions import RaiseVersion
from mufakat_server.services.cache.replicated.commands import ConditionalWrite, Delete, Put
from tests.services.protocols.redis.script_tools import COUNT
from tests.services.protocols.redis.tools import redis_cluster


@pytest.fixture
async def redis():
    async with redis_cluster(version=8) as cluster:
        yield cluster


async def test_a_commit_with_a_lost_result_is_applied_and_published_once(redis, client, other):
    """When the leader dies, the node resends the commit. The client sees no error and no duplicate effect."""
    await other("SUBSCRIBE", "news")
    node = redis.cluster.replica("node1")
    node.troubles = [node.lose, node.lose]

    assert await client.together(("INCR", "a"), ("PUBLISH", "news", 1)) == [1, 1]
    assert await client.together(("GET", "a"), ("PUBLISH", "news", 2)) == [b"1", 1]
    assert [(await other.heard())[2] for _ in range(2)] == [b"1", b"2"]


async def test_a_partitioned_node_closes_the_connection_without_more_retries(redis, client):
    """Each retry takes seconds. The node retries during an election, but not when it has no quorum."""
    node = redis.cluster.replica("node1")
    node.troubles = [node.lose, NoLeader("none"), NoQuorum("cut off")]

    with pytest.raises(EOFError):
        await client("INCR", "a")

    assert node.troubles == []


@pytest.mark.long
async def test_a_commit_that_was_certainly_not_applied_returns_loading(redis, client):
    redis.cluster.replica("node1").troubles = [NoLeader("none")]

    assert (await client("INCR", "a")).startswith("LOADING")
    assert await client("INCR", "a") == 1


async def test_scripts_work_while_a_member_runs_an_earlier_release():
    """During a rolling upgrade, each node stores scripts locally until all members support replicated scripts."""
    async with redis_cluster(version=ConditionalWrite.FIELDS_SINCE["scripts"] - 1) as redis:
        client, other = await redis.connect("node1"), await redis.connect("node2")
        digest = await client("SCRIPT", "LOAD", COUNT)

        assert await client("EVALSHA", digest, 1, "hits") == 1
        assert (await other("EVALSHA", digest, 1, "hits")).startswith("NOSCRIPT")
        assert await other("EVAL", COUNT, 1, "hits") == 2


async def test_a_write_that_loses_while_the_version_rises_runs_once_at_the_leader(redis, other):
    log = redis.cluster.log
    redis.cluster.replica("node2").before_append = lambda: [*map(log.apply, (Put("a", b"5", "n"), RaiseVersion(9)))]

    assert await other.together(("INCR", "a"), ("INCR", "a")) == [6, 7]


async def test_a_watched_key_is_checked_up_to_the_entry(redis, client):
    await client("WATCH", "a")
    log = redis.cluster.log
    redis.cluster.replica().before_append = lambda: [*map(log.apply, (Put("a", b"5", "n"), Delete("a")))]

    assert await client.together(("MULTI",), ("SET", "b", 1), ("EXEC",)) == ["OK", "QUEUED", None]


@pytest.mark.long
async def test_long_commands_and_listings_work(client, neighbour):
    fill = "for i = 1, 3000 do redis.call('set', i, i) end return #redis.call('keys', '1*')"

    assert await asyncio.gather(client("EVAL", fill, 0), neighbour("INCR", "a")) == [1111, 1]
    assert await client.together(("DBSIZE",), ("FLUSHDB",), ("DBSIZE",)) == [3001, "OK", 0]


async def test_the_general_limits_bound_neither_an_element_nor_what_a_script_returns(client):
    for _ in range(5):
        await client("RPUSH", "l", "x" * 1_200_000)

    assert [*map(len, await client("EVAL", "return redis.call('lrange', 'l', 0, -1)", 0))] == [1_200_000] * 5
    assert b"mufakat_evicts:plain strings" in await client("INFO", "memory")
