"""Tests options and reply fields that Redis 7.0 lacks. The expected replies are those of Redis 7.4."""

import pytest

from mufakat_server.services.protocols.redis.datatypes.streams import SEEN_INTERVAL_MS
from tests.services.protocols.redis.wall_clock import NOW_MS, Clock


async def test_rank_with_score(client):
    client.null_array = "null array"
    await client("ZADD", "z", 1.5, "a", 2, "b")

    assert await client("ZREVRANK", "z", "a", "withscore") == [1, b"1.5"]
    assert [await client("ZRANK", "z", "c", *words) for words in ([], ["WITHSCORE"])] == [None, "null array"]
    assert await client("ZRANK", "z", "a", "WITHSCORES") == "ERR syntax error"
    assert await client("ZRANK", "z", "a", "WITHSCORE", 1) == "ERR wrong number of arguments for 'zrank' command"
    await client("HELLO", 3)
    assert await client("ZRANK", "z", "a", "WITHSCORE") == [0, 1.5]


async def test_only_a_hash_is_scanned_without_values(client):
    await client.together(("HSET", "h", "b", 1, "a", 2), ("SADD", "s", "a"))

    assert await client("HSCAN", "h", 0, "NOVALUES") == [b"0", [b"b", b"a"]]
    assert await client("SSCAN", "s", 0, "NOVALUES") == "ERR NOVALUES option can only be used in HSCAN"


@pytest.mark.parametrize(("length", "sizes"), [(64, [50]), (65, [20, 20, 10])])
@pytest.mark.parametrize(
    ("add", "scan"), [("HSET h {} 1", "HSCAN"), ("SADD h {}", "SSCAN"), ("ZADD h 1 {}", "ZSCAN")]
)
async def test_scan_ignores_the_count_only_for_few_short_members(client, add, scan, length, sizes):
    members = [f"{number:0{length}}" for number in range(50)]
    await client.together(*(add.format(member).split() for member in members))

    cursor, pages = None, []
    while cursor != b"0":
        cursor, page = await client(scan, "h", cursor or 0, "COUNT", 20)
        pages.append([each.decode() for each in page if each != b"1"])

    assert sizes == [*map(len, pages)]
    assert members == sorted(member for page in pages for member in page)


@pytest.mark.parametrize("option", [("COUNT", 5), ("BLOCK", 1)])
async def test_plus_reads_the_last_entry_that_exists(client, option):
    await client.together(*(("XADD", "s", number, "a", 1) for number in (1, 2, 3)), ("XDEL", "s", 3))

    assert await client("XREAD", *option, "STREAMS", "s", "none", "+", "+") == [[b"s", [[b"2-0", [b"a", b"1"]]]]]
    await client("XTRIM", "s", "MAXLEN", 0)
    assert await client("XREAD", *option, "STREAMS", "s", "+") is None


@pytest.mark.parametrize(
    ("text", "is_active"),
    [
        ("XREADGROUP GROUP g c STREAMS s >", True),
        ("XCLAIM s g c 0 1", True),
        ("XAUTOCLAIM s g c 0 0", True),
        ("XREADGROUP GROUP g c NOACK STREAMS s >", False),
        ("XREADGROUP GROUP g c STREAMS s 0", False),
        ("XAUTOCLAIM s g c 9999 0", False),
        ("XGROUP CREATECONSUMER s g c", False),
    ],
)
async def test_consumer_is_active_when_entries_become_pending_for_it(redis, client, text, is_active):
    clock = Clock(*redis.cluster.hosts.values())
    await client.together(("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM"), ("XADD", "s", 1, "a", 1), ("HELLO", 3))
    await client.together(("XREADGROUP", "GROUP", "g", "d", "STREAMS", "s", ">"), ("XADD", "s", 2, "a", 1))

    await client(*text.split())
    clock.now_ms += 7

    consumer = (await client("XINFO", "CONSUMERS", "s", "g"))[0]
    full = (await client("XINFO", "STREAM", "s", "FULL"))[b"groups"][0][b"consumers"][0]
    assert (consumer[b"name"], consumer[b"idle"], full[b"seen-time"]) == (b"c", 7, NOW_MS)
    assert (consumer[b"inactive"], full[b"active-time"]) == ((7, NOW_MS) if is_active else (-1, -1))


async def test_empty_reads_reset_the_idle_time_once_per_interval(redis, client):
    clock = Clock(*redis.cluster.hosts.values())
    read = ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 1, "STREAMS", "s", ">")
    await client.together(("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM"), ("XADD", "s", 1, "a", 1), read)
    version, times = redis.cluster.machine.store.line("s").version, []

    for step_ms in (SEEN_INTERVAL_MS - 1, 1):
        clock.now_ms += step_ms
        assert await client(*read) is None
        is_written = redis.cluster.machine.store.line("s").version > version
        times.append((is_written, *(await client("XINFO", "CONSUMERS", "s", "g"))[0][5::2]))

    assert times == [(False, SEEN_INTERVAL_MS - 1, SEEN_INTERVAL_MS - 1), (True, 0, SEEN_INTERVAL_MS)]
