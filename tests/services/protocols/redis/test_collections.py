"""Tests how collections are replicated, limited and shown. `test_differential.py` tests their commands."""

import asyncio
from random import Random

import pytest

from mufakat_server.services.base.replicated.limits import SetLimits
from mufakat_server.services.protocols.redis.staging.changes import SLICE_STEPS, StagedChanges
from mufakat_server.services.protocols.redis.staging.long_runs import NeedsLongRun
from mufakat_server.services.protocols.redis.table import COMMANDS
from tests.services.protocols.redis.tools import Refused

#: For each type: the words that add element number `n` to the key `k`.
ADD = {
    "hash": lambda n: ("HSET", "k", f"field:{n}", n),
    "list": lambda n: ("LPUSH", "k", n),
    "set": lambda n: ("SADD", "k", n),
    "zset": lambda n: ("ZADD", "k", n % 97, n),
    "stream": lambda n: ("XADD", "k", f"{n + 1}-1", "n", n),
    "bitmap": lambda n: ("SETBIT", "k", 100 * n, 1),
}


async def fill(client, kind, count):
    for first in range(0, count, 500):
        await client.together(*map(ADD[kind], range(first, min(count, first + 500))))


def entries_of(redis, monkeypatch):
    """Returns a list that collects the next log entries."""
    entries, append = [], redis.cluster.log.commit
    monkeypatch.setattr(redis.cluster.log, "commit", lambda entry: entries.append(entry) or append(entry))
    return entries


@pytest.mark.parametrize("kind", ADD)
async def test_an_entry_holds_the_change_and_not_the_value(redis, client, kind, monkeypatch):
    await fill(client, kind, 1000)
    entries = entries_of(redis, monkeypatch)

    for words in (ADD[kind](1000), ("EXPIRE", "k", 100), ("COPY", "k", "c"), ("RENAME", "k", "r"), ("MOVE", "r", 1)):
        assert not isinstance(await client(*words), Refused)

    assert [len(entry) < 500 for entry in entries] == [True] * 5


@pytest.mark.parametrize("count", [3, 200], ids=["small", "large"])
@pytest.mark.parametrize("words", [("field:1", 1), ("field:1", 1, "field:2", 2)], ids=["one field", "two fields"])
async def test_hset_of_unchanged_values_counts_as_a_write(client, other, count, words):
    await fill(client, "hash", count)
    await client("WATCH", "k")

    assert await other("HSET", "k", *words) == 0

    await client.together(("MULTI",), ("DEL", "k"), ("EXEC",))
    assert await client("HLEN", "k") == count


@pytest.mark.long
async def test_a_zadd_of_500_new_members_needs_no_long_run(redis):
    """The set grows through the sizes at which ranges are rewritten, read as a whole, and searched by key."""
    staged = StagedChanges(
        redis.cluster.hosts["node1"], {}.get, now_ms=0, interpreter=None, find_script={}.get, subscribers=None
    )
    random = Random(1)
    for first in range(0, 10_000, 500):
        words = [word for n in range(first, first + 500) for word in (b"%r" % random.random(), b"member:%d" % n)]
        staged.begin()

        assert COMMANDS[b"ZADD"].on_staged(staged, [b"ZADD", b"k", *words]) == 500
        assert staged.work_steps < SLICE_STEPS


@pytest.mark.parametrize(("command", "count"), [(b"LPUSH k a", 600), (b"XADD x * f v", 500), (b"LINDEX k 0", 2000)])
async def test_small_commands_that_take_over_10_ms_in_total_need_a_long_run(redis, command, count):
    staged = StagedChanges(
        redis.cluster.hosts["node1"], {}.get, now_ms=0, interpreter=None, find_script={}.get, subscribers=None
    )
    commands = [each.split() for each in (b"LPUSH k a", *[command] * count)]

    with pytest.raises(NeedsLongRun):
        for words in commands:
            COMMANDS[words[0]].on_staged(staged, words)


async def test_a_command_runs_again_if_another_node_has_changed_the_collection(client, other):
    """Splices name positions, so they must never be applied to another version."""
    await client("RPUSH", "jobs", *range(100))

    async def pop_all(connection):
        return [int(await connection("LPOP", "jobs")) for _ in range(50)]

    first, second = await asyncio.gather(pop_all(client), pop_all(other))

    assert sorted(first + second) == [*range(100)]


async def test_a_failed_script_leaves_collections_and_subscribers_untouched(redis, client):
    subscriber = await redis.connect()
    await subscriber("SUBSCRIBE", "news")
    await client("RPUSH", "jobs", "a")
    script = "redis.call('lpop', 'jobs') redis.call('publish', 'news', 'lost') error('no')"

    replies = await client.together(("PUBLISH", "news", 1), ("EVAL", script, 0), ("PUBLISH", "news", 2))

    assert isinstance(replies[1], Refused)
    assert await client("LRANGE", "jobs", 0, -1) == [b"a"]
    assert [(await subscriber.heard())[2] for _ in range(2)] == [b"1", b"2"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "scan", "remove"), [("hash", "HSCAN", "HDEL"), ("set", "SSCAN", "SREM"), ("zset", "ZSCAN", "ZREM")]
)
async def test_a_scan_misses_nothing_while_elements_change_and_nodes_alternate(redis, client, kind, scan, remove):
    await fill(client, kind, 1000)
    clients, cursor, seen = [client, await redis.connect("node2")], None, set()

    while cursor != b"0":
        clients.reverse()
        cursor, found = await clients[0](scan, "k", cursor or 0)
        members = found if kind == "set" else found[::2]
        seen.update(int(member.removeprefix(b"field:")) for member in members)
        await client.together((remove, "k", *members), *(ADD[kind](10_000 + len(seen) + n) for n in range(20)))

    assert seen >= {*range(1000)}


# Memory


async def test_volatile_first_refuses_elements_and_evicts_only_plain_strings(redis, client):
    await client("CONFIG", "SET", "maxmemory-policy", "volatile-first")
    redis.cluster.log.apply(SetLimits((("bytes_max", 1 << 20),)))
    await client("EVAL", "redis.call('rpush', 'jobs', redis.call('incr', 'id'))", 0)
    await client("SET", "cached", 1)

    replies = [await client("RPUSH", "jobs", "x" * 20_000) for _ in range(30)]
    await client.together(*(("SET", f"page:{number}", "x" * 20_000) for number in range(60)))

    accepted = [reply for reply in replies if not isinstance(reply, Refused)]
    assert replies[-1].startswith("OOM") and 20 < len(accepted) < 30
    assert await client.together(("LLEN", "jobs"), ("MGET", "id", "cached")) == [accepted[-1], [b"1", None]]


async def test_locks_and_counters_of_queues_stay_pinned_when_they_move(redis, client):
    await client.together(("RPUSH", "q", 1), ("MULTI",), ("INCR", "done"), ("LPOP", "q"), ("EXEC",))
    for words in (("SET", "lock", 1, "NX", "EX", 9), ("SET", "plain", 1), ("RENAME", "lock", "l"), ("SWAPDB", 0, 1)):
        await client(*words)

    store = redis.cluster.machine.store
    assert [store.is_pinned(f"\x101:{key}") for key in ("done", "l", "plain")] == [True, True, False]


async def test_a_worker_can_empty_a_queue_in_a_full_cache(redis, client):
    redis.cluster.log.apply(SetLimits((("bytes_max", 1 << 20),)))
    while not isinstance(await client("RPUSH", "jobs", "x" * 5000), Refused):
        pass
    take = "redis.call('hset', 'leases', 1, ('y'):rep(9000)) return #redis.call('rpoplpush', 'jobs', 'active')"

    assert await client("EVAL", take, 0) == 5000
    assert (await client("RPUSH", "jobs", "x")).startswith("OOM")
    assert await client("LTRIM", "jobs", 10, -1) == "OK"
    assert isinstance(await client("RPUSH", "jobs", "x"), int)


async def test_memory_usage_is_what_a_key_counts_against_the_limit(redis, client):
    await fill(client, "zset", 200)

    assert await client("MEMORY", "USAGE", "k") == redis.cluster.machine.used()["bytes_max"]
    assert await client("MEMORY", "USAGE", "none", "SAMPLES", 0) is None
    assert "wrong number" in (await client.together(("SET", "a", 1), ("MEMORY", "USAGE")))[1]


async def test_removed_collections_free_all_counted_memory(redis, client):
    for kind in ADD:
        await fill(client, kind, 200)
        await client.together(("COPY", "k", kind), ("PEXPIRE", kind, 10), ("SET", "k", 1), ("DEL", "k"))

    redis.cluster.log.advance(100)

    assert redis.cluster.machine.used() == {"lines_max": 0, "bytes_max": 0, "fill_leases_max": 0}


# Other interfaces


async def test_http_shows_collections_as_json(redis, client):
    await client.together(
        ("HSET", "h", "name", "Arya", "photo", b"\xff"),
        ("RPUSH", "l", 1, "two"),
        ("SADD", "s", "b", "a"),
        ("ZADD", "z", "inf", "top", 1.5, "low"),
        ("XADD", "x", "1-2", "a", "b"),
        ("SETBIT", "b", 0, 1),
    )

    items = (await redis.cluster.post("/cache/mget", {"keys": [*"hlszxb"]}, "node2"))["items"]

    assert [item["val"] for item in items] == [
        {"$type": "hash", "length": 2, "items": {"name": "Arya", "photo": {"$bytes": "/w=="}}},
        {"$type": "list", "length": 2, "items": ["1", "two"]},
        {"$type": "set", "length": 2, "items": ["a", "b"]},
        {"$type": "zset", "length": 2, "items": [{"member": "low", "score": 1.5}, {"member": "top", "score": "inf"}]},
        {"$type": "stream", "length": 1, "items": [{"id": "1-2", "fields": {"a": "b"}}]},
        {"$bytes": "gA=="},
    ]
    rows = (await redis.cluster.get("/cache/lines"))["lines"]
    assert [row["type"] for row in rows] == ["string", "hash", "list", "set", "stream", "zset"]


async def test_http_shows_the_start_of_a_large_collection_and_can_replace_it(redis, client):
    await client("RPUSH", "l", *range(1500))

    shown = (await redis.cluster.post("/cache/get", {"key": "l"}))["val"]

    assert (shown["length"], shown["items"]) == (1500, [*map(str, range(1000))])
    assert (await redis.cluster.post("/cache/incr", {"key": "l"}, status=409))["reason"] == "not_an_integer"
    await redis.cluster.post("/cache/put", {"key": "l", "val": 7})
    assert await client("GET", "l") == b"7"


async def test_http_addresses_binary_keys_and_other_databases_by_escaped_names(redis, client):
    await client.together(("SET", b"\xac\xed%", 1), ("SET", "", 2), ("SET", "é", 3), ("SELECT", 12), ("SET", "é", 4))

    names = [row["key"] for row in (await redis.cluster.get("/cache/lines"))["lines"]]

    assert names == ["\x100:", "\x100:%AC%ED%25", "\x1012:%C3%A9", "é"]
    items = (await redis.cluster.post("/cache/mget", {"keys": names}))["items"]
    assert [item["val"] for item in items] == [2, 1, 4, 3]
    # Each key has only one name.
    for other in ("\x100:plain", "\x1012:%c3%a9", "\x1016:a"):
        await redis.cluster.post("/cache/put", {"key": other, "val": 1}, status=400)


async def test_a_key_that_looks_like_an_escaped_name_does_not_reach_another_database(client):
    await client.together(("SELECT", 1), ("SET", "k", "secret"), ("GET", "k"), ("SELECT", 0))

    assert [await client("GET", "\x101:k"), await client("GET", "k"), await client("KEYS", "*")] == [None, None, []]


# Mixed releases
