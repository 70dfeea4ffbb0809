"""Tests the expiry of hash fields. The expected replies are those of Redis 7.4."""

from random import Random
from zlib import crc32

import pytest

from mufakat_server.services.cache.replicated.commands import SetClocks
from mufakat_server.services.protocols.redis.staging import due_fields
from tests.services.protocols.redis.wall_clock import NOW_MS, Clock, sweep
from tests.tiers import seeds

#: Its checksum is the highest one, which a timed hash needs for its index.
LAST = b"\xff\xff\xff\xff"


@pytest.fixture
def clock(redis):
    return Clock(*redis.cluster.hosts.values())


@pytest.fixture
async def due(client, other, clock):
    """In the hash `h`, which both nodes have cached, the field `a` is due and `b` has no expiry."""
    await client.together(("HSET", "h", "a", 1, "b", 2), ("HPEXPIRE", "h", 10, "FIELDS", 1, "a"))
    clock.now_ms += 9
    assert [await each("HGET", "h", "a") for each in (other, client)] == [b"1"] * 2
    clock.now_ms += 1


def stored_count(redis, name="h"):
    line = redis.cluster.machine.store.line(name)
    return 0 if line is None else line.value.count


async def test_replies_for_each_field(client, other, clock):
    await client("HSET", "h", "a", 1, "b", 2, "c", 3)
    steps = [
        ("HPEXPIRE h 1400 FIELDS 2 a missing", [1, -2]),
        ("HTTL h FIELDS 3 a b missing", [2, -1, -2]),
        ("HPTTL h FIELDS 1 a", [1400]),
        ("HEXPIRETIME h FIELDS 1 a", [NOW_MS // 1000 + 2]),
        ("HPEXPIRETIME h FIELDS 1 a", [NOW_MS + 1400]),
        ("HEXPIRE h 5 XX FIELDS 2 a b", [1, 0]),
        ("HEXPIRE h 5 GT FIELDS 2 a b", [0, 0]),
        ("HEXPIRE h 6 gt FIELDS 2 a b", [1, 0]),
        ("HEXPIRE h 6 LT FIELDS 3 a b b", [0, 1, 0]),
        (f"HEXPIREAT h {NOW_MS // 1000 + 9} NX FIELDS 2 b c", [0, 1]),
        ("HTTL h FIELDS 3 a b c", [6, 6, 9]),
        ("HPERSIST h FIELDS 3 a a missing", [1, -1, -2]),
        ("HEXPIRE h 0 NX FIELDS 3 a a b", [2, -2, 0]),
        (f"HPEXPIREAT h {NOW_MS} FIELDS 2 b c", [2, 2]),
        ("EXISTS h", 0),
        ("HEXPIRE h 1 FIELDS 1 a", [-2]),
        ("HTTL h FIELDS 1 a", [-2]),
        ("HPERSIST h FIELDS 1 a", [-2]),
    ]

    assert steps == [(text, await other(*text.split())) for text, _ in steps]


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("HEXPIRE string x FIELDS 1 a", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("HEXPIRE h x FIELDS 1 a", "ERR value is not an integer or out of range"),
        ("HEXPIRE h -1 FIELDS 1 a", "ERR invalid expire time, must be >= 0"),
        ("HPEXPIREAT h 70368744177664 FIELDS 1 a", "ERR invalid expire time in 'hpexpireat' command"),
        ("HEXPIRE h 1 NX XX FIELDS 1 a", "ERR Mandatory argument FIELDS is missing or not at the right position"),
        ("HEXPIRE h 1 FIELDS 0 a", "ERR Parameter `numFields` should be greater than 0"),
        ("HEXPIRE h 1 NX FIELDS 1", "ERR The `numfields` parameter must match the number of arguments"),
        ("HTTL h FIELDS x a", "ERR Number of fields must be a positive integer"),
        ("HPERSIST h FIELDS 1 a b", "ERR The `numfields` parameter must match the number of arguments"),
    ],
)
async def test_errors(client, text, error):
    await client("SET", "string", 1)

    assert error == await client(*text.split())


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (("HGET", "h", "a"), None),
        (("HMGET", "h", "a", "b"), [None, b"2"]),
        (("HLEN", "h"), 1),
        (("HGETALL", "h"), [b"b", b"2"]),
        (("HKEYS", "h"), [b"b"]),
        (("HRANDFIELD", "h", -3), [b"b"] * 3),
        (("HSCAN", "h", 0), [b"0", [b"b", b"2"]]),
        (("HPERSIST", "h", "FIELDS", 1, "a"), [-2]),
        (("HDEL", "h", "a"), 0),
        (("EVAL_RO", "return redis.call('HEXISTS', 'h', 'a')", 0), 0),
        (("SORT_RO", "keys", "BY", "nosort", "GET", "*->a", "GET", "*->b"), [None, b"2"]),
    ],
    ids=lambda each: each[0] if isinstance(each, tuple) else "",
)
async def test_command_removes_a_due_field_first(redis, other, due, words, expected):
    await other("RPUSH", "keys", "h")

    assert expected == await other(*words)
    assert stored_count(redis) == 1


async def test_due_field_is_new_for_a_write(client, due):
    replies = await client.together(("MULTI",), ("HINCRBY", "h", "a", 5), ("HTTL", "h", "FIELDS", 1, "a"), ("EXEC",))

    assert replies[-1] == [5, [-1]]


async def test_only_the_clock_of_the_leader_expires_a_field(redis, client, other, clock):
    await client.together(("HSET", "h", "a", 1), ("HEXPIRE", "h", 1, "FIELDS", 1, "a"))
    Clock(redis.cluster.hosts["node2"]).now_ms += 5000

    await sweep(redis)

    assert [await other("HGET", "h", "a") for _ in range(2)] == [b"1"] * 2


@pytest.mark.parametrize("count", [0, 200], ids=["small", "large"])
async def test_first_expiry_keeps_the_fields_and_the_expiry_of_the_key(redis, client, count):
    assert crc32(LAST) == 0xFFFF_FFFF
    others = [b"%d" % number for number in range(count)]
    await client("HSET", "h", LAST, "v", *(word for field in others for word in (field, "v")))
    await client.together(("HDEL", "h", "none", *others), ("EXPIRE", "h", 50))

    await client("HEXPIRE", "h", 9, "FIELDS", 1, LAST)

    replies = await client.together(("HGETALL", "h"), ("HGET", "h", LAST), ("TTL", "h"), ("TYPE", "h"))
    assert replies == [[LAST, b"v"], b"v", 50, "hash"]
    assert await client("OBJECT", "ENCODING", "h") == b"hashtable"


@seeds(2, nightly=1)
async def test_hash_behaves_like_two_dicts(redis, client, other, clock, seed):
    random, values, deadlines = Random(seed), {}, {}
    names = [LAST, b"", *(b"%d" % number for number in range(30))]

    for _ in range(120):
        fields, step = random.sample(names, random.choice([1, 2, 12])), random.randrange(7)
        if step < 2:
            await client("HSET", "h", *(word for field in fields for word in (field, 0)))
            values |= dict.fromkeys(fields, 0)
        elif step == 2:
            await client("HINCRBY", "h", fields[0], 1)
            values[fields[0]] = values.get(fields[0], 0) + 1
        elif step == 3:
            await client("HDEL", "h", *fields)
            values = {field: value for field, value in values.items() if field not in fields}
        elif step == 4:
            await client("HPERSIST", "h", "FIELDS", len(fields), *fields)
        else:
            deadline_ms = clock.now_ms + random.randrange(8)
            await client("HPEXPIREAT", "h", deadline_ms, "FIELDS", len(fields), *fields)
            deadlines |= dict.fromkeys(values.keys() & fields, deadline_ms)
        clock.now_ms += 1
        for field in fields if step in (0, 1, 3, 4) else ():
            deadlines.pop(field, None)
        for field in [field for field, deadline_ms in deadlines.items() if deadline_ms <= clock.now_ms]:
            del values[field], deadlines[field]

        found = await other("HGETALL", "h")
        assert values == dict(zip(found[::2], map(int, found[1::2]), strict=True))
        expected = [deadlines.get(field, -1) if field in values else -2 for field in names]
        assert expected == await other("HPEXPIRETIME", "h", "FIELDS", len(names), *names)
        assert stored_count(redis) == len(values) + 2 * len(deadlines)


async def test_leader_removes_untouched_fields_of_copied_and_moved_hashes(redis, client, clock):
    await client.together(
        ("HSET", "a", "f", 1),
        ("HEXPIRE", "a", 1, "FIELDS", 1, "f"),
        ("COPY", "a", b"\xff", "DB", 3),
        ("RENAME", "a", "h"),
        ("HSET", "h", "stays", 1),
    )
    with redis.cluster.replica().behind_a_snapshot():
        clock.now_ms += 1000

    await sweep(redis)

    assert redis.cluster.machine.store.statistics().lines == 1
    shown = await redis.cluster.post("/cache/get", {"key": "h"}, "node3")
    assert shown["val"] == {"$type": "hash", "length": 1, "items": {"stays": "1"}}


async def test_leader_removes_the_fields_of_a_restored_hash(redis, client, clock):
    await client.together(("HSET", "a", "f", 1), ("HEXPIRE", "a", 1, "FIELDS", 1, "f"))
    assert await client("RESTORE", "h", 0, await client("DUMP", "a")) == "OK"
    clock.now_ms += 1000

    await sweep(redis)

    assert redis.cluster.machine.store.statistics().lines == 0


async def test_leader_writes_nothing_while_no_field_is_due(redis, client, clock):
    await client.together(("HSET", "h", "a", 1), ("HEXPIRE", "h", 1, "FIELDS", 1, "a"))
    clock.now_ms += 999
    index = redis.cluster.log.index

    await sweep(redis)

    assert index == redis.cluster.log.index


async def test_sweep_ends_if_the_key_itself_has_expired(redis, client, clock):
    await client.together(("HSET", "h", "a", 1), ("HEXPIRE", "h", 1, "FIELDS", 1, "a"), ("PEXPIRE", "h", 10**9))
    redis.cluster.log.apply(SetClocks(10**9, ()))
    assert redis.cluster.machine.store.has("h")
    clock.now_ms += 1000

    await sweep(redis)

    assert not redis.cluster.machine.store.has("h")


@pytest.mark.long
@pytest.mark.parametrize("is_touched", [False, True])
async def test_many_due_fields_go_in_batches_or_in_one_long_run(redis, client, clock, is_touched):
    fields = range(10 * due_fields.REMOVED_MAX)
    await client("HSET", "h", "stays", 1, *(word for field in fields for word in (field, 1)))
    await client("HEXPIRE", "h", 1, "FIELDS", len(fields), *fields)
    clock.now_ms += 1000
    index = redis.cluster.log.index

    if is_touched:
        assert await client("HLEN", "h") == 1
    else:
        await sweep(redis)
        assert index + 10 == redis.cluster.log.index

    assert stored_count(redis) == 1


async def test_expiry_aborts_a_transaction_and_invalidates_a_tracked_key(redis, client, other, clock):
    await client.together(("HSET", "h", "a", 1, "b", 2), ("HEXPIRE", "h", 1, "FIELDS", 1, "a"), ("WATCH", "h"))
    await other.together(("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("HGET", "h", "a"))
    clock.now_ms += 1000

    await sweep(redis)

    assert await other.heard() == [b"invalidate", [b"h"]]
    assert await client.together(("MULTI",), ("EXEC",)) == ["OK", None]
