"""Tests on simulated nodes that no client can see a part of a cache transaction and then the state before it."""

import asyncio

import aiohttp
import pytest

from tests.services.protocols.redis.tools import said
from tests.simulation.fixtures.redis_world import connect, wait_applied
from tests.simulation.fixtures.redis_world import world as world

pytestmark = pytest.mark.long

CHANGE = """
redis.call('mset', 'x', 'new', 'y', 'new')
redis.call('rpush', 'jobs', 'job')
redis.call('del', 'gone')
redis.call('publish', 'news', 'changed')
"""
#: A command, and its reply or next message if it sees the change. None of them uses the key x.
OBSERVATIONS = {
    "GET": (("GET", "y"), b"new"),
    "missing key": (("GET", "gone"), None),
    "MGET": (("MGET", "y", "z"), [b"new", None]),
    "BLPOP": (("BLPOP", "jobs", 0), [b"jobs", b"job"]),
    "rejected write": (("SETNX", "y", "mine"), 0),
    "EVAL_RO": (("EVAL_RO", "return redis.call('exists', 'y', 'jobs')", 0), 2),
    "KEYS": (("KEYS", "y"), [b"y"]),
    "KEYS in a script": (("EVAL_RO", "return redis.call('keys', 'y')", 0), [b"y"]),
    "SCAN": (("SCAN", 0, "MATCH", "y"), [b"0", [b"y"]]),
    "DBSIZE": (("DBSIZE",), 3),
    "message": (("SUBSCRIBE", "news"), [b"message", b"news", b"changed"]),
    "key event": (("SUBSCRIBE", "__keyevent@0__:del"), [b"message", b"__keyevent@0__:del", b"gone"]),
}
#: The pop changes what the other commands see. Commands in one batch could hide each other's missing wait.
WRITES, SCRIPTS = ["BLPOP", "rejected write"], ["EVAL_RO", "KEYS in a script"]
TOGETHER = [name for name in OBSERVATIONS if name not in WRITES + SCRIPTS]
AT_EACH_ROLE = pytest.mark.parametrize("at_leader", [True, False], ids=["leader", "follower"])


def roles(world):
    leader = world.leader("cache")
    return leader, *(node for node in world.nodes.values() if node is not leader)


def check_no_old_value_after(world, names, at_leader):
    """A partitioned follower serves x until its read lease ends. Each case needs a new cluster, because a node that
    is cut off repeatedly is sick and gets no lease."""
    leader, holder, other = roles(world)

    async def observe(observer, reader, command):
        seen = await (observer.heard() if command[0] == "SUBSCRIBE" else observer(*command))
        return seen, str(await reader("GET", "x")).split()[0]

    async def run():
        writer, observations = await connect(leader), []
        await writer("MSET", "x", "old", "gone", "old")
        for name in names:
            observer, reader = await connect(leader if at_leader else other), await connect(holder)
            command = OBSERVATIONS[name][0]
            if command[0] == "SUBSCRIBE":
                await observer(*command)
            assert await reader("GET", "x") == b"old"
            observations.append(observe(observer, reader, command))
        world.isolate(holder.name)
        writer.writer.write(said("EVAL", CHANGE, 0))
        await wait_applied(leader, "y")
        return dict(zip(names, await asyncio.gather(*observations), strict=True))

    assert world.run(run()) == {name: (OBSERVATIONS[name][1], "LOADING") for name in names}


@AT_EACH_ROLE
@pytest.mark.parametrize("name", WRITES)
@pytest.mark.catches("reply_leaves_before_its_release")
def test_no_node_serves_an_old_value_after_a_write_has_seen_the_transaction(world, name, at_leader):
    check_no_old_value_after(world, [name], at_leader)


@AT_EACH_ROLE
@pytest.mark.parametrize("name", SCRIPTS)
def test_no_node_serves_an_old_value_after_a_script_has_seen_the_transaction(world, name, at_leader):
    check_no_old_value_after(world, [name], at_leader)


@AT_EACH_ROLE
@pytest.mark.catches("read_waits_only_for_its_own_key", "message_is_sent_before_its_release")
def test_no_node_serves_an_old_value_after_a_reader_or_subscriber_has_seen_the_transaction(world, at_leader):
    check_no_old_value_after(world, TOGETHER, at_leader)


@pytest.mark.parametrize("protocol", ["redis", "http"])
def test_read_of_a_cached_and_an_uncached_key_is_atomic(world, protocol):
    leader, follower, _ = roles(world)

    async def read(client, session):
        if protocol == "redis":
            return await client("MGET", "x", "y")
        async with session.post(f"{world.url(follower.name)}/cache/mget", json={"keys": ["x", "y"]}) as response:
            return [item["val"] for item in (await response.json())["items"]]

    async def run():
        writer, reader, pairs = await connect(leader), await connect(follower), []
        async with aiohttp.ClientSession() as session:
            for _ in range(10):
                await writer("MSET", "x", 1, "y", 1)
                await reader("GET", "x")
                pairs.append((await asyncio.gather(writer("MSET", "x", 2, "y", 2), read(reader, session)))[1])
        return pairs

    assert [(x, y) for x, y in world.run(run()) if x != y] == []


@pytest.mark.parametrize("count", ["#redis.call('keys', 'seat:*')", "redis.call('dbsize')"], ids=["KEYS", "DBSIZE"])
@pytest.mark.nightly_except("KEYS")
def test_scripts_that_count_keys_and_create_a_key_run_one_after_another(world, count):
    script = f"local n = {count} redis.call('set', KEYS[1], n) return n"

    async def take_seats(number, node):
        client = await connect(node)
        return [await client("EVAL", script, 1, f"seat:{number}:{seat}") for seat in range(10)]

    async def run():
        return await asyncio.gather(*(take_seats(*each) for each in enumerate(3 * [*world.nodes.values()])))

    assert sorted(seat for seats in world.run(run()) for seat in seats) == list(range(90))


def test_watch_notices_a_key_that_is_created_while_its_read_waits(world):
    """A partitioned holder delays the release of the deletion, and so the reply to `WATCH`."""
    leader, holder, _ = roles(world)

    async def run():
        deleter, watcher, creator = [await connect(leader) for _ in range(3)]
        await (await connect(holder))("SET", "x", "old")
        world.isolate(holder.name)
        for client, command in ((deleter, ("DEL", "x")), (watcher, ("WATCH", "x")), (creator, ("SET", "x", "new"))):
            client.writer.write(said(*command))
            await asyncio.sleep(0.02)
        await asyncio.gather(deleter.heard(), watcher.heard(), creator.heard())
        assert await watcher("GET", "x") == b"new"
        await watcher.together(("MULTI",), ("SET", "x", "mine"))
        # The deletion precedes the transaction in the log, but is not applied when `EXEC` arrives.
        for node in world.nodes.values():
            node.disk.delay_s = (0.02, 0.02)
        deleter.writer.write(said("DEL", "x"))
        await asyncio.sleep(0.005)
        await watcher("EXEC")
        return await watcher("GET", "x")

    assert world.run(run()) is None
