"""Tests commands and scripts that are too long to run without a pause."""

import asyncio

import pytest

from mufakat_server.services.protocols.redis.staging import changes
from mufakat_server.services.protocols.redis.staging.long_runs import LongRun
from tests.services.protocols.redis.script_tools import set_limits
from tests.services.protocols.redis.tools import Refused

#: Moves all members of `due` to `ready` and marks their jobs, as a job queue does with its delayed jobs.
PROMOTE = """
    local due = redis.call('zrange', 'due', 0, -1)
    for _, id in ipairs(due) do
        redis.call('zrem', 'due', id)
        redis.call('rpush', 'ready', id)
        redis.call('hset', 'job:' .. id, 'state', 'ready')
    end
    return #due
"""


@pytest.fixture
def pauses(monkeypatch):
    """Makes slices short. The event is set at each pause."""
    paused, pause = asyncio.Event(), LongRun.pause
    monkeypatch.setattr(changes, "SLICE_STEPS", 2_000)
    monkeypatch.setattr(LongRun, "pause", lambda run, until=None: (until or paused.set(), pause(run, until)))
    return paused


async def delay(client, count):
    await client("ZADD", "due", *(word for number in range(count) for word in (number, number)))


@pytest.mark.long
async def test_a_script_moves_more_than_a_thousand_jobs(client, other):
    await delay(client, 1100)

    assert await other("EVAL", PROMOTE, 0) == 1100
    assert await client.together(("LLEN", "ready"), ("DBSIZE",)) == [1100, 1101]


@pytest.mark.catches("redis_long_run_ignores_conflicts")
async def test_other_keys_are_served_during_a_long_run_and_its_keys_wait(client, neighbour, pauses):
    await delay(client, 200)
    pauses.clear()
    promoting = asyncio.ensure_future(client("EVAL", PROMOTE, 0))
    await pauses.wait()

    assert await neighbour("INCR", "unrelated") == 1
    assert not promoting.done()
    assert await neighbour("ZADD", "due", 0, "late") == 1
    assert (await promoting, await neighbour("ZRANGE", "due", 0, -1)) == (200, [b"late"])


async def test_a_long_run_wins_against_plain_writes_at_its_own_node(client, neighbour, pauses):
    await delay(client, 200)
    promoting = asyncio.ensure_future(client("EVAL", "redis.call('get', 'hot') " + PROMOTE, 0))

    while not promoting.done():
        await neighbour("SET", "hot", 1)

    assert await promoting == 200


async def test_a_long_run_wins_against_a_busy_writer_at_another_node(redis, client, pauses):
    await delay(client, 200)
    other, added = await redis.connect("node2"), 200
    promoting = asyncio.ensure_future(client("EVAL", PROMOTE, 0))

    while not promoting.done():
        added += await other("ZADD", "due", added, added)

    assert await promoting >= 200
    ready, due = await other.together(("LRANGE", "ready", 0, -1), ("ZRANGE", "due", 0, -1))
    assert [*map(int, ready + due)] == [*range(added)]


async def test_a_long_read_returns_one_version(client, neighbour, pauses):
    await client("RPUSH", "l", *range(5000))
    pauses.clear()
    reading = asyncio.ensure_future(client("LRANGE", "l", 0, -1))
    await pauses.wait()

    assert await neighbour("LTRIM", "l", 0, 0) == "OK"

    assert [*map(int, await reading)] == [*range(5000)]


@pytest.mark.long
async def test_an_endless_script_lets_others_pass_and_can_be_killed_from_any_node(client, other, pauses):
    endless = "redis.call('set', 'a', 1) while true do pcall(function() while true do end end) end"
    looping = asyncio.ensure_future(client("EVAL", endless, 0))
    await pauses.wait()

    assert await other("EVAL", "return 1", 0) == 1
    assert await other("SCRIPT", "KILL") == "OK"
    assert "SCRIPT KILL" in await looping
    assert await other("INCR", "a") == 1
    assert (await other("SCRIPT", "KILL")).startswith("NOTBUSY")


async def test_too_much_work_changes_nothing_in_a_transaction_or_script(redis, client):
    await client("RPUSH", "l", *range(2000))
    set_limits(redis, items=1000)

    executed = (await client.together(("MULTI",), ("SET", "a", 1), ("LRANGE", "l", 0, -1), ("EXEC",)))[-1]
    evaluated = await client("EVAL", "redis.call('set', 'a', 1) redis.call('lrange', 'l', 0, -1)", 0)

    for reply in (executed, evaluated, await client("LRANGE", "l", 0, -1)):
        assert isinstance(reply, Refused) and "too many elements" in reply
    assert await client("GET", "a") is None


@pytest.mark.long
async def test_most_of_a_large_sorted_set_can_be_removed(client):
    await delay(client, 9000)

    assert await client("ZREMRANGEBYSCORE", "due", 0, 3999) == 4000
    assert await client("ZREMRANGEBYRANK", "due", 0, -3) == 4998
    assert await client.together(("ZRANGE", "due", 0, -1), ("ZMSCORE", "due", 8999, 5)) == [
        [b"8998", b"8999"],
        [b"8999", None],
    ]


@pytest.mark.parametrize(
    ("before", "words", "error"),
    [
        (("RPUSH", "k", "x" * 500_000), ("SORT_RO", "k", "BY", "none", *["GET", "#"] * 40), "COMMAND_BYTES_MAX"),
        (("RPUSH", "k", *"a" * 1100), ("LPOS", "k", "a", "COUNT", 0), "ITEMS_MAX"),
        (("PING",), ("EVAL", "for i = 1, 1001 do redis.pcall('set', i, i) end", 0), "ITEMS_MAX"),
    ],
    ids=lambda value: value[0],
)
async def test_a_short_command_cannot_take_unbounded_memory(redis, client, before, words, error):
    await client(*before)
    set_limits(redis, items=1000, command_bytes=2 << 20)

    assert error in await client(*words)


@pytest.mark.long
async def test_swapdb_moves_more_than_fits_into_one_entry(client):
    await client.together(*(("SET", number, "x" * 1_000_000) for number in range(18)), ("SADD", "set", 1))

    assert await client("SWAPDB", 0, 1) == "OK"

    assert await client.together(("DBSIZE",), ("SELECT", 1), ("DBSIZE",)) == [0, "OK", 19]
