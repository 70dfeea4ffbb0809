"""Tests MULTI, WATCH and read-modify-write commands."""

import asyncio

import pytest

from mufakat_server.services.cache.replicated.commands import Delete, Fill, Put
from mufakat_server.services.cache.replicated.tables import removals
from mufakat_server.services.protocols.redis.parts import local_redis
from tests.helpers import eventually
from tests.services.protocols.redis.tools import Refused, said


async def test_a_change_to_a_watched_key_aborts_the_transaction(client, other):
    """The reply is a null array. An `UNWATCH` in the transaction has no effect before `EXEC`."""
    await client("SET", "a", 1)
    assert await client("WATCH", "a", "absent") == "OK"
    await other("SET", "a", 2)
    assert await client.together(("MULTI",), ("SET", "a", 3), ("UNWATCH",)) == ["OK", "QUEUED", "QUEUED"]
    client.writer.write(said("EXEC"))
    assert await client.reader.readline() == b"*-1\r\n"
    assert await client.together(("MULTI",), ("INCR", "a"), ("EXEC",)) == ["OK", "QUEUED", [3]]


TRANSACTION = (("MULTI",), ("SET", "x", 1), ("EXEC",))


@pytest.mark.long
@pytest.mark.parametrize(
    ("commands", "reply"),
    [
        ([("SET", "a", 1), ("DEL", "a")], None),
        ([("MULTI",), ("SET", "a", 1), ("DEL", "a"), ("DEL", "a"), ("EXEC",)], None),
        ([("SET", "a", 1), ("RENAME", "a", "b")], None),
        ([("SET", "a", 1, "PX", 50)], None),
        ([("DEL", "a")], ["OK"]),
        ([("SET", "b", 1), ("DEL", "b"), ("GET", "a")], ["OK"]),
    ],
)
@pytest.mark.parametrize("pipelined", [False, True])
async def test_creating_and_removing_a_watched_key_aborts_exec(redis, client, other, commands, reply, pipelined):
    """A missing key has no version. A pipeline's changes are merged, so the key may never be stored."""
    assert await client("WATCH", "a") == "OK"

    for part in [commands] if pipelined else [[command] for command in commands]:
        await other.together(*part)
    redis.cluster.log.advance(5_000)

    assert (await client.together(*TRANSACTION))[-1] == reply
    assert (await client.together(*TRANSACTION))[-1] == ["OK"]
    assert local_redis(redis.cluster.hosts["node1"]).watches._by_missing_key == {}


@pytest.mark.parametrize(
    ("keys", "reply", "commits"), [("a", None, 2), ("abcdef", None, 2), ("b", ["OK"], 1), ("bcdef", ["OK"], 3)]
)
async def test_a_watched_key_is_checked_up_to_the_entry_of_the_transaction(
    redis, client, monkeypatch, keys, reply, commits
):
    """The node has not seen these entries when it runs `EXEC`. Other keys matter only if they overflow the table of
    recent removals."""
    monkeypatch.setattr(removals, "GENERATION_KEYS_MAX", 2)
    log = redis.cluster.log
    await client("WATCH", "a")
    node = redis.cluster.replica("node1")
    node.before_append = lambda: [(log.apply(Put(key, b"1", "node2")), log.apply(Delete(key))) for key in keys]
    before = log.index

    assert (await client.together(*TRANSACTION))[-1] == reply
    assert log.index - before == 2 * len(keys) + commits


async def test_a_snapshot_aborts_transactions_that_watch_a_missing_key(redis, client):
    log = redis.cluster.log
    await client("WATCH", "a")
    with redis.cluster.replica("node1").behind_a_snapshot():
        log.apply(Put("a", b"1", "node2"))
        log.apply(Delete("a"))

    assert (await client.together(*TRANSACTION))[-1] is None
    assert len({b"".join(node.machine.snapshot()) for node in log.nodes}) == 1


async def test_a_key_that_is_removed_and_created_again_in_one_commit_does_not_expire(client):
    await client.together(("SET", "a", 1, "EX", 10), ("DEL", "a"), ("APPEND", "a", "x"))

    assert await client.together(("GET", "a"), ("TTL", "a")) == [b"x", -1]


async def test_a_transaction_is_one_entry(redis, client):
    await client.together(("SET", "a", 1), ("SET", "b", 2))
    # Wait until no node can still serve an earlier, removed value of `c`.
    redis.cluster.log.advance(5_000)
    before = redis.cluster.log.index
    replies = await client.together(("MULTI",), ("INCR", "a"), ("RENAME", "b", "c"), ("GET", "a"), ("EXEC",))
    assert replies[-1] == [2, "OK", b"2"]
    assert redis.cluster.log.index - before == 1


async def test_a_failing_command_in_a_transaction_has_no_effect_and_the_others_run(client):
    replies = await client.together(
        ("SET", "text", "x"),
        ("MULTI",),
        ("SET", "a", 1),
        ("INCR", "text"),
        ("MSET", "b", 2, "k" * 16_385, 3),
        ("EXEC",),
    )
    done, *failed = replies[-1]
    assert done == "OK"
    assert [type(each) for each in failed] == [Refused, Refused]
    assert await client("MGET", "a", "text", "b") == [b"1", b"x", None]


APPEND = "local v = redis.call('get', 'a') .. 'z' redis.call('set', 'a', v) return #v"


@pytest.mark.parametrize("command", [("APPEND", "a", "z"), ("EVAL", APPEND, 0)])
@pytest.mark.catches("redis_commit_compares_nothing")
async def test_a_change_between_reading_and_writing_is_not_lost(redis, client, command):
    """The command reads the value, writes only if the version is unchanged, and otherwise runs again."""
    await client("SET", "a", "x")
    node = redis.cluster.replica("node1")
    node.before_append = lambda: redis.cluster.log.apply(Put("a", b'"yy"', "node2"))
    assert await client(*command) == 3
    assert await client("GET", "a") == b"yyz"


async def test_ttl_of_a_key_that_changes_during_the_read_is_the_new_ttl(redis, client, other):
    """The result of the fill entry contains the value, but not its expiry time."""
    await other("SET", "a", 1, "EX", 100)
    way = redis.cluster.log.way = asyncio.Event()
    index = redis.cluster.log.index
    asking = asyncio.create_task(client("TTL", "a"))
    await eventually(lambda: redis.cluster.log.index > index)
    redis.cluster.log.apply(Put("a", b"2", "node2", 500_000))
    way.set()
    assert await asking == 500


@pytest.mark.parametrize("command", ["DEL", "GETDEL"])
async def test_deleting_an_absent_key_revokes_its_fill_lease(redis, client, command):
    log = redis.cluster.log
    lease = log.apply(Fill("a", "node2", 10_000, "boot"))["node2"]["lease"]
    await client.together(("MULTI",), (command, "a"), ("EXEC",))
    assert log.apply(Put("a", b"1", "node2", lease=lease))["node2"]["reason"] == "lease_lost"


@pytest.mark.catches("flush_leaves_fill_leases")
async def test_a_value_that_was_computed_before_a_flush_is_not_stored(redis, client):
    log = redis.cluster.log
    lease = log.apply(Fill("a", "node2", 10_000, "boot"))["node2"]["lease"]

    await client("FLUSHDB")
    log.apply(Put("a", b"1", "node2", lease=lease))

    assert await client("GET", "a") is None
