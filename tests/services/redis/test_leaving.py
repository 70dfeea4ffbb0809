"""Tests what happens to the commands of clients when their node stops, was paused, or wants them to reconnect."""

import asyncio
import select
import socket

import pytest

from mufakat_server.services.redis import connection as connection_module
from mufakat_server.services.redis import listener as listener_module
from mufakat_server.services.redis.pauses import Pauses
from tests.helpers import eventually
from tests.services.redis.tools import said


@pytest.fixture
def listener(redis, monkeypatch):
    monkeypatch.setattr(connection_module, "HANDSHAKE_SECONDS", 0)
    return redis.listeners["node1"]


@pytest.fixture
async def other(redis):
    return await redis.connect("node2")


async def begin_hand_over(listener):
    task = asyncio.create_task(listener.hand_over())
    await asyncio.sleep(0)
    return task


async def test_a_pipeline_and_a_transaction_that_have_begun_run_to_their_end(redis, listener, client):
    piping, pipeline = await redis.connect(), said("INCR", "a") * 3
    piping.writer.write(pipeline[:30])
    assert [1, "OK", "QUEUED"] == [await piping.heard(), await client("MULTI"), await client("INCR", "b")]

    leaving = await begin_hand_over(listener)
    piping.writer.write(pipeline[30:])

    assert [2, 3, [1]] == [await piping.heard(), await piping.heard(), await client("EXEC")]
    await leaving


async def test_a_transaction_that_stays_open_does_not_keep_the_node(listener, client, other, monkeypatch):
    monkeypatch.setattr(listener_module, "PIPELINES_SECONDS_MAX", 0.01)
    await client.together(("MULTI",), ("INCR", "a"))

    await listener.hand_over()
    client.writer.write(said("EXEC"))
    await listener.close()

    assert await other("GET", "a") is None


async def test_later_commands_of_an_unknown_library_get_readonly(listener, client, other):
    await client("PING")

    await listener.hand_over()
    replies = await client.together(("INCR", "a"), ("INCR", "a"))

    assert [reply.split()[0] for reply in replies] == ["READONLY", "READONLY"]
    assert await other("GET", "a") is None
    assert not listener.sentinel.serves()


@pytest.mark.parametrize("library", ["ioredis", "Lettuce(spring-data-redis_v3)", "go-redis(,go1.26)"])
async def test_later_commands_of_a_resending_library_get_no_reply_and_never_run(listener, client, other, library):
    await client("CLIENT", "SETINFO", "LIB-NAME", library)

    leaving = await begin_hand_over(listener)
    client.writer.write(said("INCR", "a"))
    await leaving
    await listener.close()

    assert await client.reader.read() == b""
    assert await other("GET", "a") is None


async def test_a_client_in_its_handshake_gets_no_error(listener, client, monkeypatch):
    monkeypatch.setattr(connection_module, "HANDSHAKE_SECONDS", 60)
    await client("HELLO", 3)

    leaving = await begin_hand_over(listener)
    client.writer.write(said("CLIENT", "SETINFO", "LIB-NAME", "redis-py"))
    await leaving
    await listener.close()

    assert await client.reader.read() == b""


async def test_blocked_and_new_clients_take_nothing_from_a_stopping_node(redis, listener, client, other):
    client.writer.write(said("BLPOP", "jobs", 0))
    await eventually(lambda: any(session.waiter for session in listener._sessions))

    leaving = await begin_hand_over(listener)
    await other("RPUSH", "jobs", "a")
    late = await redis.connect()
    late.writer.write(said("LPOP", "jobs"))
    await leaving
    await listener.close()

    assert [b"", b"", 1] == [await client.reader.read(), await late.reader.read(), await other("LLEN", "jobs")]


async def test_only_go_redis_connections_without_state_are_closed_to_change_the_sentinel(redis, listener, client):
    idle, subscriber, watcher = clients = [await redis.connect() for _ in range(3)]
    for each in clients:
        await each("CLIENT", "SETINFO", "LIB-NAME", "go-redis(,go1.26)")
    await watcher("WATCH", "a")
    listener._reconnect_go_redis()
    assert "PONG" == await idle("PING"), "no client uses this node as its Sentinel"

    await subscriber("SUBSCRIBE", "+switch-master")
    listener._reconnect_go_redis()

    assert b"" == await idle.reader.read()
    assert ["PONG", "PONG", [b"pong", b""]] == [await each("PING") for each in (client, watcher, subscriber)]


@pytest.mark.skipif(not hasattr(select, "POLLRDHUP"), reason="only Linux reports a close before the data is read")
@pytest.mark.parametrize(("paused_s", "value"), [(0.5, b"old"), (1.5, None)])
async def test_a_command_that_was_given_up_during_a_pause_does_not_run(redis, listener, client, paused_s, value):
    pauses, now_s = redis.cluster.hosts["node1"].parts[Pauses], 0
    pauses._time = lambda: now_s
    pauses.tick()
    await client("PING")

    with socket.create_connection(("127.0.0.1", redis.ports["node1"])) as gone:
        gone.sendall(said("SET", "a", "old"))
    now_s = paused_s
    pauses.tick()
    assert "OK" == await client("SET", "b", "new"), "a client that still waits gets its reply"
    await eventually(lambda: len(listener._open) == 1)

    assert value == await client("GET", "a")
