"""Tests `CONFIG GET` and `CONFIG SET`."""

import asyncio
from types import SimpleNamespace

import pytest

from mufakat_server.services.cache.request_limits import limits_of


async def test_the_request_limits_can_be_read_but_not_set(redis, client):
    limits = limits_of(redis.cluster.hosts["node1"])

    assert await client("CONFIG", "GET", "mufakat-*") == [
        b"mufakat-key-bytes-max",
        b"%d" % limits.key_bytes,
        b"mufakat-value-bytes-max",
        b"%d" % limits.value_bytes,
        b"mufakat-command-bytes-max",
        b"%d" % limits.command_bytes,
    ]
    assert (await client("CONFIG", "SET", "mufakat-key-bytes-max", 5)).startswith("ERR Unknown option")


async def test_parameters_of_encodings_are_accepted_but_not_reported(client):
    assert await client("CONFIG", "SET", "LIST-max-ziplist-size", -2, "hash-max-listpack-value", "1kb") == "OK"
    assert await client("CONFIG", "GET", "*list*") == []


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("set-max-intset-entries many", "'set-max-intset-entries') - argument couldn't be parsed into an integer"),
        ("stream-node-max-bytes -1", "argument must be a memory value"),
        ("maxmemory-policy allkeys-lru", "duplicate parameter"),
        ("appendonly no", "Unknown option"),
        ("list-compress-depth", "syntax error"),
    ],
)
async def test_one_wrong_parameter_keeps_the_others_from_being_set(client, words, error):
    assert error in await client("CONFIG", "SET", "maxmemory-policy", "volatile-lru", *words.split())
    assert await client("CONFIG", "GET", "maxmemory-policy") == [b"maxmemory-policy", b"noeviction"]


async def test_the_slow_log_is_configured_for_one_node(client, other):
    assert await client("CONFIG", "SET", "slowlog-log-slower-than", -1, "slowlog-max-len", 7) == "OK"

    assert await client("CONFIG", "GET", "slowlog-*") == [b"slowlog-log-slower-than", b"-1", b"slowlog-max-len", b"7"]
    assert (await other("CONFIG", "GET", "slowlog-max-len"))[1] != b"7"
    assert "must be between 0 and" in await client("CONFIG", "SET", "slowlog-max-len", -1)


async def test_resetstat_resets_the_counters_of_info(client):
    await client("SET", "a", 1)
    assert b"cmdstat_set" in await client("INFO", "commandstats")

    assert await client("CONFIG", "RESETSTAT") == "OK"

    assert b"cmdstat_set" not in await client("INFO", "commandstats")


async def test_maxclients_is_the_limit_of_the_listener(client):
    assert await client("CONFIG", "GET", "maxclients") == [b"maxclients", b"100"]


@pytest.mark.parametrize("setting", [("maxmemory-policy", "allkeys-lru"), ("notify-keyspace-events", "KEA")])
async def test_a_setting_waits_until_the_node_has_started(redis, client, setting):
    """Libraries set these at their own start, and do not retry. A new cluster is then still below the floor."""
    is_waiting, is_open, index = asyncio.Event(), asyncio.Event(), redis.cluster.log.index

    async def wait(deadline_ms):
        is_waiting.set()
        await is_open.wait()

    redis.cluster.hosts["node1"].starting["cache"] = SimpleNamespace(wait=wait)
    reply = asyncio.ensure_future(client("CONFIG", "SET", *setting))
    await asyncio.wait_for(is_waiting.wait(), 30)
    assert redis.cluster.log.index == index

    is_open.set()
    assert await reply == "OK"
