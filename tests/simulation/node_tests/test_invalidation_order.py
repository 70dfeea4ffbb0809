"""Tests that Redis commands invalidate values alike alone, in pipelines, in transactions and in scripts."""

import asyncio
import json

import pytest
from aiohttp import ClientSession

from mufakat_server.services.cache.replicated.tables.key_tags import key_tag
from tests.simulation.fixtures.redis_world import connect
from tests.simulation.fixtures.script_world import KEYS, post, roles
from tests.simulation.fixtures.script_world import world as world

pytestmark = pytest.mark.long

EACH = """
local replies, words = {}, cjson.decode(ARGV[1])
for number, command in ipairs(words) do replies[number] = redis.call(unpack(command)) end
return replies
"""
#: Makes a transaction a large commit.
MANY = ("MSET", *(word for key in KEYS for word in (key, 1)))


async def one_by_one(client, commands):
    return [await client(*words) for words in commands]


async def pipeline(client, commands):
    return await client.together(*commands)


async def transaction(client, commands):
    return (await client.together(("MULTI",), *commands, ("EXEC",)))[-1]


async def large_transaction(client, commands):
    return (await transaction(client, [MANY, *commands]))[1:]


async def script(client, commands):
    return await client("EVAL", EACH, 0, json.dumps([[*map(str, words)] for words in commands]))


WAYS = one_by_one, pipeline, transaction, large_transaction, script
#: The value of `view` has the key tag of `user`. Each case has its replies, and the keys that exist afterwards.
CASES = [
    ([("DEL", "user"), ("GET", "view"), ("EXPIRE", "view", 600)], [0, None, 0], {}),
    ([("EXPIRE", "view", 600), ("SET", "user", 1)], [1, "OK"], {"user": b"1"}),
    ([("INCR", "view"), ("DEL", "user"), ("EXISTS", "view")], [6, 0, 0], {}),
    ([("APPEND", "view", "x"), ("DEL", "user")], [2, 0], {}),
    ([("SETBIT", "view", 100_000, 1), ("DEL", "user")], [0, 0], {}),
    ([("DEL", "user"), ("INCR", "view"), ("TTL", "view")], [0, 1, -1], {"view": b"1"}),
    ([("DEL", "user"), ("SET", "view", 2, "KEEPTTL"), ("TTL", "view")], [0, "OK", -1], {"view": b"2"}),
    ([("SET", "view", 2), ("DEL", "user")], ["OK", 0], {"view": b"2"}),
    ([("RENAME", "view", "copy"), ("DEL", "user")], ["OK", 0], {}),
    ([("COPY", "view", "copy"), ("DEL", "user"), ("KEYS", "[cv]*")], [1, 0, []], {}),
    ([("DEL", "user"), ("KEYS", "v*"), ("COPY", "view", "copy")], [0, [], 0], {}),
    ([("DEL", "other"), ("INCR", "view")], [0, 6], {"view": b"6"}),
]


async def existing(client):
    names = "user", "view", "copy"
    return {name: value for name, value in zip(names, await client("MGET", *names), strict=True) if value is not None}


@pytest.mark.parametrize("way", WAYS)
def test_a_change_of_a_key_invalidates_its_key_tag_for_the_commands_around_it(world, way):
    _, origin, third = roles(world)

    async def run(commands):
        client = await connect(origin)
        await client("FLUSHALL")
        await post(world, origin, "/cache/put", key="view", val=5, ttl=600, tags=[key_tag("user")])
        return commands, await way(client, commands), await existing(await connect(third))

    assert [world.run(run(commands)) for commands, _, _ in CASES] == CASES


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("commands", "is_stored"),
    [
        ([("DEL", "user"), ("SET", "user", 1)], False),
        ([("DEL", "user"), ("RPUSH", "user", 1)], False),
        ([("DEL", "other"), ("SET", "other", 1), ("SET", "user", 1)], True),
    ],
    ids=["SET", "RPUSH", "no deletion"],
)
@pytest.mark.nightly_except("SET-*", "*-script")
def test_a_deletion_rejects_a_fill_even_if_the_key_is_written_again(world, way, commands, is_stored):
    origin, tag = roles(world)[1], key_tag("user")

    async def run():
        async with ClientSession(world.url(origin.name), headers={"Idempotency-Key": tag}) as session:
            response = await session.post("/cache/get", json={"key": "view", "lease_ttl": 10})
            lease = (await response.json())["lease"]
        await way(await connect(origin), commands)
        return await post(world, origin, "/cache/put", key="view", val="old", tags=[tag], lease=lease)

    assert world.run(run())["ok"] == is_stored


@pytest.mark.catches("view_of_the_leader_ignores_key_tags")
def test_an_undone_change_invalidates_nothing(world):
    origin = roles(world)[1]
    failing = "redis.call('del', 'user') assert(not redis.call('get', 'view')) error('undone')"

    async def run():
        await post(world, origin, "/cache/put", key="view", val=5, tags=[key_tag("user")])
        client = await connect(origin)
        failed, *rest = await transaction(client, [("EVAL", failing, 0), ("SET", "a", 1), ("INCR", "view")])
        return "undone" in failed, rest, await existing(client)

    assert world.run(run()) == (True, ["OK", 6], {"view": b"6"})


def test_an_invalidation_in_the_same_batch_aborts_a_transaction_that_watches_the_value(world):
    origin = roles(world)[1]

    async def run():
        await post(world, origin, "/cache/put", key="view", val=5, tags=[key_tag("user")])
        deleter, watcher = await connect(origin), await connect(origin)
        await watcher.together(("WATCH", "view"), ("MULTI",), ("SET", "copy", 5))
        origin.freeze()
        replies = asyncio.create_task(deleter("DEL", "user"))
        await asyncio.sleep(0.005)
        replies = asyncio.gather(replies, watcher("EXEC"))
        world.loop.after(5_000, origin.thaw)
        return await replies

    assert world.run(run()) == [0, None]


@pytest.mark.parametrize(
    ("commands", "count"),
    [
        ([("RENAME", "a", "b")], 1),
        ([("RENAMENX", "a", "b"), ("APPEND", "b", 1)], 1),
        ([("COPY", "a", "b")], 2),
        ([("MOVE", "a", 1)], 1),
        ([("SWAPDB", 0, 1)], 1),
    ],
    ids=lambda each: each if isinstance(each, int) else each[0][0],
)
def test_a_moved_or_copied_value_keeps_its_tags(world, commands, count):
    origin = roles(world)[1]

    async def run():
        await post(world, origin, "/cache/put", key="a", val=5, tags=["t"])
        await transaction(await connect(origin), commands)
        return await post(world, origin, "/cache/invalidate", tag="t")

    assert world.run(run())["invalidated"] == count


@pytest.mark.parametrize("way", [one_by_one, transaction, script])
@pytest.mark.parametrize(
    ("command", "stored"),
    [(("FLUSHDB",), [False, True]), (("FLUSHALL",), [False, False]), (("SWAPDB", 1, 2), [True, False])],
    ids=["FLUSHDB", "FLUSHALL", "SWAPDB"],
)
def test_a_flush_ends_the_running_fills_of_its_databases(world, way, command, stored):
    _, origin, third = roles(world)
    keys = "report", "\x101:report"

    async def run():
        leases = [(await post(world, third, "/cache/get", key=key, lease_ttl=10))["lease"] for key in keys]
        assert await way(await connect(origin), [command]) == ["OK"]
        puts = [{"key": key, "val": "old", "lease": lease} for key, lease in zip(keys, leases, strict=True)]
        return [(await post(world, third, "/cache/put", **put))["ok"] for put in puts]

    assert world.run(run()) == stored
