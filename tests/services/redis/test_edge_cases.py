"""Tests edge cases of the Redis protocol that could lose replies or expose inconsistent state."""

import asyncio

import pytest

from mufakat_server.raft.errors import OutcomeUnknown
from mufakat_server.services.redis import requests
from mufakat_server.services.redis.commands import keyspace
from tests.helpers import eventually
from tests.services.redis.tools import Refused, said


async def test_an_oversized_command_after_a_plain_write_gets_a_reply(client, monkeypatch):
    """Otherwise the client would match every later reply to the wrong command."""
    # Make a short command count as too large, so that it arrives in the same read as the write before it.
    monkeypatch.setattr(requests, "ARGUMENT_OVERHEAD_BYTES", 100_000)
    too_large = ("DEL", *["k"] * 20)
    client.writer.write(said("SET", "a", 1) + said(*too_large) + said("ECHO", "after"))
    assert await client.heard() == "OK"
    assert isinstance(await client.heard(), Refused)
    assert await client.heard() == b"after"


async def test_unwatch_in_a_transaction_waits_for_exec(redis, client):
    other = await redis.connect("node2")
    await client("WATCH", "a")
    await other("SET", "a", 1)
    assert await client.together(("MULTI",), ("UNWATCH",), ("EXEC",)) == ["OK", "QUEUED", None]


async def test_a_reply_is_bounded(client):
    """A request of a few hundred bytes must not produce a reply of many megabytes."""
    await client("SET", "a", "x" * 1_000_000)
    reply = await client("MGET", *["a"] * 40)
    assert isinstance(reply, Refused)


async def test_commands_after_quit_get_no_reply(client):
    await client("SET", "a", 1)
    client.writer.write(said("QUIT") + said("GET", "a"))
    assert await client.reader.read() == b"+OK\r\n"


async def test_an_evicted_scan_cursor_does_not_restart_the_scan(client, monkeypatch):
    monkeypatch.setattr(keyspace, "CURSORS_MAX", 3)
    await client("MSET", *(word for number in range(10, 30) for word in (f"key{number}", 1)))
    cursor, first = await client("SCAN", 0, "COUNT", 2)
    place = 0
    for _ in range(5):
        place, _ = await client("SCAN", place, "COUNT", 1)
    following = await client("SCAN", cursor, "COUNT", 2)
    assert isinstance(following, Refused) or following[1] != first


async def test_a_lock_that_is_renewed_by_a_plain_set_stays_pinned(redis, client):
    await client("SET", "lock", "token", "NX", "EX", 10)
    await client("SET", "lock", "token", "EX", 10)
    assert "lock" in redis.cluster.machine._pinned.by_key


async def test_a_client_that_half_closes_still_gets_its_replies(client):
    """`printf ... | nc` behaves like this."""
    client.writer.write(said("SET", "a", 1) + said("INCR", "a") + said("GET", "a"))
    client.writer.write_eof()
    assert await client.reader.read() == b"+OK\r\n:2\r\n$1\r\n2\r\n"


async def test_commands_of_a_disconnected_client_still_run(redis, client):
    other = await redis.connect("node2")
    redis.cluster.log.way, is_proposed = asyncio.Event(), asyncio.Event()
    redis.cluster.replica().before_append = is_proposed.set
    client.writer.write(said("SET", "a", 1) + said("MULTI") + said("INCR", "a") + said("EXEC"))
    await is_proposed.wait()
    await client.close()
    redis.cluster.log.way.set()

    async def is_done() -> bool:
        return await other("GET", "a") == b"2"

    await eventually(is_done)


async def test_a_later_error_is_not_sent_after_a_command_with_unknown_outcome(redis, client):
    client.writer.write(said("SET", "a", 1) + said("SET", "b", 1, "EX", 0))
    redis.cluster.log.broken = OutcomeUnknown("the leader was lost")

    with pytest.raises(asyncio.IncompleteReadError):
        await client.heard()


async def test_an_aborted_exec_returns_a_null_array(redis, client):
    other = await redis.connect("node2")
    await client("WATCH", "a")
    await other("SET", "a", 1)
    await client("MULTI")
    client.writer.write(said("EXEC"))
    assert await client.reader.readline() == b"*-1\r\n"
