"""Tests commands and scripts that are too long to run without a pause."""

import asyncio

import pytest

from mufakat_server.services.cache.replicated.commands import Commit
from mufakat_server.services.redis import batch_builder, drafts, staging
from mufakat_server.services.redis.long_runs import LongRun
from mufakat_server.services.redis.retry_priority import CLAIM_SECONDS_MAX
from tests.services.redis.script_tools import set_limits
from tests.services.redis.tools import Refused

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
    monkeypatch.setattr(staging, "SLICE_STEPS", 2_000)
    monkeypatch.setattr(LongRun, "pause", lambda run: paused.set() or pause(run))
    return paused


async def delay(client, count):
    await client("ZADD", "due", *(word for number in range(count) for word in (number, number)))


async def test_a_script_moves_more_than_a_thousand_jobs_in_one_entry(redis, client):
    await delay(client, 1100)
    before = redis.cluster.log.index

    assert await client("EVAL", PROMOTE, 0) == 1100

    assert redis.cluster.log.index - before == 1
    assert await client.together(("LLEN", "ready"), ("DBSIZE",)) == [1100, 1101]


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


async def test_a_claim_delays_only_the_claimed_keys_and_ends_with_the_next_commit(redis, client):
    log, others = redis.cluster.log, [await redis.connect() for _ in range(3)]
    log.apply(Commit((), (), "node2", "node2:boot:9", 1, claims=("hot",)))
    waiting = asyncio.gather(*(each("SET", "hot", 1) for each in others))

    assert [await client("INCR", "other") for _ in range(3)] == [1, 2, 3]
    assert redis.cluster.machine.line("hot") is None
    log.apply(Commit((), (), "node2", "node2:boot:9", 2))
    async with asyncio.timeout(CLAIM_SECONDS_MAX / 2):
        assert await waiting == ["OK"] * 3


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


async def test_a_script_without_commands_pauses_too(redis, client, neighbour, pauses):
    set_limits(redis, script_ms=200)
    looping = asyncio.ensure_future(client("EVAL", "while true do end", 0))
    await pauses.wait()

    assert await neighbour("EVAL", "return 1", 0) == 1
    assert not looping.done()
    assert "too long" in await looping


async def test_a_node_stops_during_a_long_run(redis, client, pauses):
    client.writer.write(b'EVAL "while true do end" 0\r\n')
    await pauses.wait()

    await redis.cluster.hosts["node1"].background.stop()

    assert await client.reader.read() == b""


async def test_too_much_work_changes_nothing_in_a_transaction_or_script(client, monkeypatch):
    await client("RPUSH", "l", *range(2000))
    monkeypatch.setattr(staging, "ELEMENTS_MAX", 1000)

    executed = (await client.together(("MULTI",), ("SET", "a", 1), ("LRANGE", "l", 0, -1), ("EXEC",)))[-1]
    evaluated = await client("EVAL", "redis.call('set', 'a', 1) redis.call('lrange', 'l', 0, -1)", 0)

    for reply in (executed, evaluated, await client("LRANGE", "l", 0, -1)):
        assert isinstance(reply, Refused) and "too many elements" in reply
    assert await client("GET", "a") is None


async def test_a_command_whose_entry_would_be_too_slow_runs_in_parts_or_fails(redis, client, pauses, monkeypatch):
    await client("ZADD", "z", *(word for number in range(6000) for word in (number, number)))
    monkeypatch.setattr(batch_builder, "ENTRY_STEPS_MAX", 190_000)
    monkeypatch.setattr(drafts, "REWRITTEN_BYTES_MAX", 0)
    before = redis.cluster.log.index

    assert await client("ZADD", "z", "NX", *(word for n in range(1200) for word in (-1, f"new:{n}"))) == 1200

    assert redis.cluster.log.index - before == 3
    assert "too many elements" in await client("ZPOPMIN", "z", 1500)
    assert await client("ZCARD", "z") == 7200


async def test_most_of_a_large_sorted_set_can_be_removed(client):
    await delay(client, 9000)

    assert await client("ZREMRANGEBYSCORE", "due", 0, 3999) == 4000
    assert await client("ZREMRANGEBYRANK", "due", 0, -3) == 4998
    assert await client.together(("ZRANGE", "due", 0, -1), ("ZMSCORE", "due", 8999, 5)) == [
        [b"8998", b"8999"], [b"8999", None],
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("before", "words", "error"),
    [
        (("RPUSH", "k", "x" * 500_000), ("SORT_RO", "k", "BY", "none", *["GET", "#"] * 40), "values exceed"),
        (("SADD", "k", "a" * 500_000), ("SSCAN", "k", 0, "MATCH", "*" + "a" * 1000 + "b*"), "pattern is too long"),
        (("XADD", "k", "*", "a", 1), ("XGROUP", "CREATE", "k", "g" * 257, 0), "at most 256 bytes"),
        (("RPUSH", "k", *"a" * 600), ("LPOS", "k", "a", "COUNT", 0), "too many elements"),
    ],
    ids=lambda value: value[0],
)
async def test_a_short_command_cannot_take_unbounded_time_or_memory(client, monkeypatch, before, words, error):
    monkeypatch.setattr(staging, "ELEMENTS_MAX", 1000)
    await client(*before)

    assert error in await client(*words)


async def test_swapdb_moves_more_than_fits_into_one_entry(client):
    await client.together(*(("SET", number, "x" * 1_000_000) for number in range(18)), ("SADD", "set", 1))

    assert await client("SWAPDB", 0, 1) == "OK"

    assert await client.together(("DBSIZE",), ("SELECT", 1), ("DBSIZE",)) == [0, "OK", 19]
