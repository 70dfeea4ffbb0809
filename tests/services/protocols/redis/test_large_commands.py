"""Tests data commands with many or large elements: their results, their pauses and their limits."""

import gc
import time
from functools import partial
from itertools import pairwise
from types import SimpleNamespace

import pytest

from mufakat_server.services.cache.replicated import layouts
from mufakat_server.services.protocols.redis.staging import pacing
from mufakat_server.services.protocols.redis.staging.changes import StagedChanges
from mufakat_server.services.protocols.redis.table import COMMANDS
from tests.services.protocols.redis.comparison import normalized
from tests.services.protocols.redis.large_commands import SCENARIOS, names, scored
from tests.services.protocols.redis.real_redis import redis_server
from tests.services.protocols.redis.script_tools import set_limits
from tests.services.protocols.redis.tools import Refused
from tests.tiers import needs_redis

READ_GROUP = "XREADGROUP", "GROUP", "g", "c", "STREAMS"
#: Each of these limits is too low for all entries of `add_entries`.
LOW_LIMITS = pytest.mark.parametrize("limits", [{"items": 30}, {"command_bytes": 20_000}], ids=["items", "bytes"])


@pytest.fixture
def lower(redis):
    """Returns a function that changes request limits on all nodes."""
    return partial(set_limits, redis)


def as_bytes(words):
    return [word if isinstance(word, bytes) else str(word).encode() for word in words]


async def add_entries(client, key="x", count=100):
    await client("XGROUP", "CREATE", key, "g", 0, "MKSTREAM")
    return await client.together(*(("XADD", key, number + 1, "text", "x" * 300) for number in range(count)))


@pytest.mark.long
@needs_redis
@pytest.mark.parametrize("scenario", SCENARIOS)
async def test_commands_with_several_chunks_of_elements_reply_like_redis(client, tmp_path, monkeypatch, scenario):
    monkeypatch.setattr(pacing, "SORTED_ITEMS", 700)
    commands = [*map(as_bytes, scenario(2000))]

    async with redis_server(tmp_path) as connect:
        expected = await (await connect()).together(*commands)

    for words, ours, theirs in zip(commands, await client.together(*commands), expected, strict=True):
        assert not isinstance(ours, Refused), ours
        assert normalized(words, ours, False) == normalized(words, theirs, True), words[:5]


def slices_of(context, commands):
    """Runs commands without a commit. Returns the CPU seconds between their pauses."""
    staged = StagedChanges(context, {}.get, now_ms=0, interpreter=None, find_script={}.get, subscribers=None)
    times, slices = [], []
    staged.long_run = SimpleNamespace(pause=lambda: times.append(time.thread_time()))
    # The time of a garbage collection depends on the objects of other tests.
    gc.disable()
    try:
        for words in map(as_bytes, commands):
            staged.begin()
            times[:] = [time.thread_time()]
            reply = COMMANDS[words[0]].on_staged(staged, words)
            slices += [end - start for start, end in pairwise([*times, time.thread_time()])]
            # A node frees the reply in a later turn, after it has been sent.
            del reply
    finally:
        gc.enable()
    return slices


@pytest.mark.nightly
@pytest.mark.parametrize("scenario", SCENARIOS)
async def test_large_commands_pause_regularly_and_take_linear_time(redis, scenario):
    small, large = (slices_of(redis.cluster.hosts["node1"], scenario(count)) for count in (30_000, 300_000))

    assert max(large) < 0.25
    assert sum(large) < 25 * sum(small)


@pytest.mark.parametrize(
    ("add", "read"),
    [
        (lambda count: ("HSET", "k", *scored(count)[::-1]), ("HGETALL", "k")),
        (lambda count: ("ZADD", "k", *scored(count)), ("ZRANGE", "k", 0, -1, "WITHSCORES")),
        (lambda count: ("SADD", "k", *names(count)), ("SUNION", "k", "k")),
        (lambda count: ("RPUSH", "k", *names(count)), ("SORT", "k", "ALPHA")),
    ],
    ids=["hash", "zset", "set", "list"],
)
async def test_each_element_counts_once_against_the_limit_of_items(client, lower, add, read):
    lower(items=200)

    assert "MUFAKAT_CACHE_ITEMS_MAX" in await client(*add(201))
    assert await client(*add(200)) == 200
    assert isinstance(await client(*read), list)
    lower(items=199)
    assert "MUFAKAT_CACHE_ITEMS_MAX" in await client(*read)


async def test_a_script_can_move_as_many_elements_as_one_command_can_read(client, lower):
    lower(items=200)
    await client("ZADD", "due", *scored(200))
    script = """
        local due = redis.call('zrange', 'due', 0, -1)
        redis.call('zrem', 'due', unpack(due))
        return redis.call('rpush', 'ready', unpack(due))
    """

    assert await client("EVAL", script, 0) == 200


@pytest.mark.long
async def test_the_removal_of_a_range_has_no_limit(client, lower):
    await add_entries(client, count=600)
    await client.together((*READ_GROUP, "x", ">"), ("ZADD", "z", *scored(2000)), ("RPUSH", "l", *"ab" * 1000))
    lower(items=10, command_bytes=1000)

    assert await client("ZREMRANGEBYRANK", "z", 0, 99) == 100
    assert await client("ZREMRANGEBYSCORE", "z", 100, "(600") == 1000
    assert await client("LREM", "l", 0, "a") == 1000
    assert await client("LTRIM", "l", 0, 0) == "OK"
    assert await client("XGROUP", "DELCONSUMER", "x", "g", "c") == 600
    assert await client("XTRIM", "x", "MAXLEN", 1) == 599


@pytest.mark.parametrize(
    ("write", "read", "remove"),
    [
        ("HSET k f {}", "HGET k f", "HDEL k f"),
        ("HSET k {} 1", "HKEYS k", "HDEL k {}"),
        ("SADD k {}", "SSCAN k 0 MATCH x*", "SREM k {}"),
        ("ZADD k 1 {}", "ZRANGE k 0 0", "ZREM k {}"),
        ("RPUSH k {}", "LMOVE k l LEFT LEFT", "LREM l 1 {}"),
        ("XADD k 1-* f {}", "XRANGE k - +", "XDEL k 1"),
    ],
)
async def test_the_size_of_an_element_is_checked_only_when_it_is_written(client, lower, write, read, remove):
    element = "x" * 1000
    lower(value_bytes=1000)
    await client(*write.format(element).split())
    lower(value_bytes=999)

    assert "MUFAKAT_CACHE_VALUE_BYTES_MAX" in await client(*write.format(element).split())
    assert element in str(await client(*read.split()))
    assert await client(*remove.format(element).split()) == 1


@pytest.mark.parametrize(
    "words", [("SETBIT", "k", 800, 1), ("SETRANGE", "k", 100, "x"), ("XADD", "k", "*", *["x" * 60] * 4)]
)
async def test_small_arguments_cannot_build_a_value_above_the_limit(client, lower, words):
    lower(value_bytes=100)

    assert "MUFAKAT_CACHE_VALUE_BYTES_MAX" in await client(*words)


@pytest.mark.parametrize("byte", [b"\xff", b"\0", b'"', b"x"])
async def test_the_limit_of_a_value_counts_its_own_bytes(client, lower, byte):
    lower(value_bytes=1000)

    assert await client("SET", "k", byte * 1000) == "OK"
    assert await client("GET", "k") == byte * 1000
    assert "the limit is 1000" in await client("APPEND", "k", byte)


async def test_the_name_of_a_new_group_or_consumer_can_be_as_long_as_a_key(client, lower):
    name = "n" * (16 << 10)
    read = "XREADGROUP", "GROUP", name, name, "COUNT", 1, "STREAMS", "x", ">"
    await add_entries(client, count=2)
    await client.together(("XGROUP", "CREATE", "x", name, 0), read)

    for words in (("CREATE", "x", f"{name}n", 0), ("CREATECONSUMER", "x", "g", f"{name}n")):
        assert "MUFAKAT_CACHE_KEY_BYTES_MAX" in await client("XGROUP", *words)
    lower(key_bytes=300)
    await client(*read)
    assert await client("XACK", "x", name, 1, 2) == 2


@LOW_LIMITS
@pytest.mark.parametrize("way", ["plain", "new", "pending"])
async def test_a_stream_read_returns_fewer_entries_instead_of_an_error(client, lower, limits, way):
    ids, seen = await add_entries(client), [0]
    if way == "pending":
        await client(*READ_GROUP, "x", ">")
    lower(**limits)
    words = ("XREAD", "STREAMS") if way == "plain" else READ_GROUP

    while seen[-1] != ids[-1]:
        ((_, entries),) = await client(*words, "x", ">" if way == "new" else seen[-1])
        assert 0 < len(entries) <= 30
        seen += [entry[0] for entry in entries]

    assert seen[1:] == ids


async def test_a_shortened_reply_does_not_hide_that_a_stream_has_pending_entries(client, lower):
    for key in "xy":
        await add_entries(client, key)
        await client(*READ_GROUP, key, ">")
    lower(items=30)

    assert [len(entries) for _, entries in await client(*READ_GROUP, "x", "y", 0, 0)] == [30, 1]


@LOW_LIMITS
async def test_a_shortened_xautoclaim_continues_at_its_cursor(client, lower, limits):
    ids, cursor, claimed, deleted = await add_entries(client), 0, [], []
    await client.together((*READ_GROUP, "x", ">"), ("XDEL", "x", *ids[:40]))
    lower(**limits)

    while cursor != b"0-0":
        cursor, entries, missing = await client("XAUTOCLAIM", "x", "g", "new", 0, cursor, "COUNT", 1000)
        claimed += [entry[0] for entry in entries]
        deleted += missing

    assert (deleted, claimed) == (ids[:40], ids[40:])
    assert (await client("XPENDING", "x", "g"))[3] == [[b"new", b"60"]]


@LOW_LIMITS
async def test_a_scan_returns_fewer_elements_instead_of_an_error(client, lower, limits):
    members, cursor, seen = [b"%0300d" % number for number in range(100)], 0, []
    await client("SADD", "k", *members)
    lower(**limits)

    while cursor != b"0":
        cursor, found = await client("SSCAN", "k", cursor)
        seen += found

    assert sorted(seen) == members


async def test_a_short_command_cannot_ask_for_a_reply_of_any_size(client, lower):
    await client.together(("SADD", "s", "x" * 1000), ("RPUSH", "l", *[""] * 1000))
    lower(command_bytes=100_000)
    collect = "for i = 1, 1000 do redis.call('lrange', 'l', 0, -1) end"

    assert "MUFAKAT_CACHE_ITEMS_MAX" in await client("SRANDMEMBER", "s", -(10**12))
    for words in (("SRANDMEMBER", "s", -500), ("SORT", "l", *["GET", "#"] * 100), ("EVAL", collect, 0)):
        assert "MUFAKAT_CACHE_COMMAND_BYTES_MAX" in await client(*words)


async def test_http_leaves_out_a_very_large_bitmap_or_element(redis, client, monkeypatch):
    monkeypatch.setattr(layouts, "WHOLE_BYTES_MAX", 5000)
    await client.together(("SETBIT", "b", 8 * 5000, 1), ("RPUSH", "l", "a", "x" * 5001, "b"))

    assert [(await redis.cluster.post("/cache/get", {"key": key}))["val"] for key in "bl"] == [
        {"$type": "bitmap", "length": 5001, "items": []},
        {"$type": "list", "length": 3, "items": ["a"]},
    ]
