"""Tests that expiry dates are exact, and which keys an outage affects."""

import random

import pytest

from mufakat_server.services.cache.replicated import expiry_and_invalidation
from mufakat_server.services.cache.replicated.commands import ConditionalWrite, Fill, Incr, SetClocks
from tests.services.cache.tools import Log, observable
from tests.tiers import seeds

DATE_MS = 4_000_000_000_123


@pytest.mark.parametrize(
    "command", [("PEXPIREAT", "k", DATE_MS), ("SET", "k", 1, "PXAT", DATE_MS), ("GETEX", "k", "PXAT", DATE_MS)]
)
async def test_expiry_date_is_exact_at_every_node_after_further_writes(redis, client, other, command):
    await client("SET", "k", 1)
    await client(*command)
    with redis.cluster.replica("node2").behind_a_snapshot():
        redis.cluster.log.advance(777)
        redis.cluster.log.apply(Incr("k", 1, "node3"))
    await client.together(("APPEND", "k", 1), ("SET", "k", 2, "KEEPTTL"), ("RENAME", "k", "l"))

    assert [await each("PEXPIRETIME", "l") for each in (client, other)] == [DATE_MS] * 2
    assert [await other("PEXPIREAT", "l", DATE_MS, option) for option in ("GT", "LT")] == [0, 0]


@pytest.mark.parametrize("write", [("SET", "a", 1), ("RPUSH", "a", 1)], ids=["string", "list"])
@pytest.mark.parametrize(
    ("commands", "key"),
    [
        ([("RENAME", "a", "b"), ("RENAME", "b", "c")], "c"),
        ([("COPY", "a", "b"), ("PERSIST", "a")], "b"),
        ([("MOVE", "a", 1), ("SELECT", 1)], "a"),
        ([("SWAPDB", 0, 1), ("SELECT", 1)], "a"),
    ],
)
async def test_slow_commit_does_not_extend_a_copied_expiry(redis, client, write, commands, key):
    *_, date_ms = await client.together(write, ("PEXPIRE", "a", 1000), ("PEXPIRETIME", "a"))
    redis.cluster.replica().before_append = lambda: redis.cluster.log.advance(200)

    await client.together(*commands)

    assert [await client(name, key) for name in ("PTTL", "PEXPIRETIME")] == [800, date_ms]


async def test_mget_omits_a_cached_key_that_expires_while_it_reads_another_key(redis, client, other):
    await client("SET", "x", 1, "PX", 100_001)
    await other("SET", "y", 1)
    redis.cluster.replica().before_append = lambda: redis.cluster.log.advance(100_001)

    assert await client("MGET", "x", "y") == [None, b"1"]


@pytest.mark.parametrize(("value", "left_s"), [("first", 50), ("changed", 30)])
async def test_key_stays_a_lock_only_if_it_is_set_to_the_same_value(redis, client, value, left_s):
    await client("SET", "k", "first", "NX", "EX", 5)
    await client("SET", "k", value, "EX", 50)

    redis.cluster.log.apply(SetClocks(20_000, ()))

    assert await client("TTL", "k") == left_s


@pytest.mark.long
async def test_outage_spares_only_locks(redis, client, other):
    await client.together(("SET", "old", 1, "NX", "EX", 5), ("SET", "counter", 1, "EX", 50))
    await client("RENAME", "old", "lock")
    await client.together(("MULTI",), ("INCR", "counter"), ("SADD", "set", 1), ("EXPIRE", "set", 50), ("EXEC",))
    with redis.cluster.replica().behind_a_snapshot():
        await other("EXPIRE", "lock", 50)

    redis.cluster.log.apply(SetClocks(20_000, ()))
    assert [await client("TTL", key) for key in ("lock", "counter", "set")] == [50, 30, 30]
    redis.cluster.log.apply(SetClocks(90_000, ()))
    assert await client.together(("KEYS", "*"), ("DBSIZE",)) == [[b"lock"], 1]


@seeds(3, nightly=7)
def test_deadlines_match_a_simple_model_with_outages_and_snapshots(seed, monkeypatch):
    monkeypatch.setattr(expiry_and_invalidation, "SWEPT_PER_ENTRY_MAX", 2)
    choose, log, deadlines = random.Random(seed), Log(), {}

    for _ in range(300):
        key, ms = f"{choose.choice(('lock', 'value'))}{choose.randrange(8)}", choose.randrange(1, 500)
        write = ConditionalWrite((), ((key, b"1", ms, (), "lock" in key),), "node1", wall_ms=5)
        command = choose.choice([write, write, write, Fill(key, "node2"), SetClocks(ms, (("node1", "boot", 1, 2),))])
        twin = log.restored()
        assert log.apply(command, 20) == twin.apply(command, 20)
        if command is write:
            deadlines[key] = log.time_ms + ms
        elif isinstance(command, SetClocks):
            deadlines = {name: end_ms - ms * ("value" in name) for name, end_ms in deadlines.items()}

        assert observable(twin.machine) == observable(log.machine)
        store = log.machine.store
        found = {line.key: store.deadline_of(line) for line in map(store.line, deadlines) if line}
        assert found == {name: end_ms for name, end_ms in deadlines.items() if end_ms > log.time_ms}
    while (due_ms := log.machine.next_due_ms()) is not None:
        log.advance(max(0, due_ms - log.time_ms))

    assert log.machine.store.statistics().lines == 0
