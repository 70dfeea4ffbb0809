"""Tests what happens to the commands of clients when their node stops, was paused, or wants them to reconnect."""

import asyncio
import socket

import pytest

from mufakat_server.services.protocols.redis import listener as listener_module
from mufakat_server.services.protocols.redis.connection import graceful_close
from mufakat_server.services.protocols.redis.parts import local_redis
from tests.helpers import eventually
from tests.services.protocols.redis.tools import said
from tests.tiers import needs_pollrdhup

pytestmark = pytest.mark.long


@pytest.fixture
def listener(redis, monkeypatch):
    monkeypatch.setattr(graceful_close, "HANDSHAKE_SECONDS", 0)
    return redis.listeners["node1"]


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


async def test_a_pipeline_whose_parts_end_with_a_command_runs_to_its_end(listener, client, other, monkeypatch):
    """redis-py sends a pipeline in such parts. The client's next pipeline must not begin."""
    monkeypatch.setattr(graceful_close, "QUIET_SECONDS", 0.1)
    monkeypatch.setattr(listener_module, "PIPELINES_SECONDS_MAX", 60)
    assert [1, 2] == await client.together(("INCR", "a"), ("INCR", "a"))

    leaving = await begin_hand_over(listener)
    client.writer.write(said("INCR", "a") * 2)
    assert 3 == await client.heard()
    assert [4, 5] == [await client("INCR", "a"), await client.heard()]
    rejected = await client("INCR", "a")
    await leaving

    assert rejected.startswith("READONLY") and b"5" == await other("GET", "a")


async def test_a_client_that_does_not_read_does_not_delay_the_announcement(listener, client, monkeypatch):
    monkeypatch.setattr(listener_module, "PIPELINES_SECONDS_MAX", 0.01)
    monkeypatch.setattr(listener_module, "COMMANDS_SECONDS_MAX", 600)
    await client("SET", "a", "x" * 1_000_000)
    client.writer.transport.pause_reading()
    client.writer.write(said("GET", "a") * 50)
    await eventually(lambda: any(connection.progress() for connection in listener._open))

    async with asyncio.timeout(20):
        await listener.hand_over()

    assert not listener.sentinel.serves()
    await listener.close()


async def test_a_client_that_stops_sending_gets_its_whole_last_reply(listener, client, monkeypatch):
    monkeypatch.setattr(graceful_close, "QUIET_SECONDS", 60)
    await client("PING")

    leaving = await begin_hand_over(listener)
    client.writer.write(said("INCR", "a"))
    assert b":1\r" == await client.reader.readexactly(3)
    client.writer.write_eof()

    assert b"\n" == await client.reader.read()
    await leaving


async def test_a_transaction_that_stays_open_does_not_keep_the_node(listener, client, other, monkeypatch):
    monkeypatch.setattr(listener_module, "PIPELINES_SECONDS_MAX", 0.01)
    await client.together(("MULTI",), ("INCR", "a"))

    await listener.hand_over()
    client.writer.write(said("EXEC"))
    await listener.close()

    assert await other("GET", "a") is None


@pytest.mark.parametrize(("name", "code"), [("shop", "READONLY"), ("redisson-shop", "TRYAGAIN")])
async def test_later_commands_of_other_libraries_get_an_error(listener, client, other, name, code):
    await client("CLIENT", "SETNAME", name)

    await listener.hand_over()
    replies = await client.together(("INCR", "a"), ("INCR", "a"))

    assert [reply.split()[0] for reply in replies] == [code, code]
    assert await other("GET", "a") is None
    assert not listener.sentinel.serves()


@pytest.mark.parametrize("library", ["ioredis", "Lettuce(spring-data-redis_v3)", "go-redis(,go1.26)"])
async def test_later_commands_of_a_resending_library_get_no_reply_and_never_run(listener, client, other, library):
    await client("CLIENT", "SETINFO", "LIB-NAME", library)

    await listener.hand_over()
    client.writer.write(said("INCR", "a"))
    assert await other("GET", "a") is None
    await listener.close()

    assert await client.reader.read() == b""
    assert await other("GET", "a") is None


async def test_a_client_in_its_handshake_gets_no_error(listener, client, other, monkeypatch):
    monkeypatch.setattr(graceful_close, "HANDSHAKE_SECONDS", 60)
    await client("HELLO", 3)

    await listener.hand_over()
    client.writer.write(said("CLIENT", "SETINFO", "LIB-NAME", "redis-py"))
    await other("PING")
    await listener.close()

    assert await client.reader.read() == b""


async def test_blocked_and_new_clients_take_nothing_from_a_stopping_node(redis, listener, client, other):
    client.writer.write(said("BLPOP", "jobs", 0))
    await eventually(lambda: any(session.waiter for session in listener._local.sessions))

    leaving = await begin_hand_over(listener)
    await other("RPUSH", "jobs", "a")
    late = await redis.connect()
    late.writer.write(said("LPOP", "jobs"))
    await leaving
    await listener.close()

    assert [b"", b"", 1] == [await client.reader.read(), await late.reader.read(), await other("LLEN", "jobs")]


async def test_only_go_redis_connections_without_state_are_closed_to_change_the_sentinel(redis, listener, client):
    listener.sentinel.declines = lambda name: True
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


@needs_pollrdhup
@pytest.mark.parametrize(("paused_s", "value"), [(0.5, b"old"), (1.5, None)])
async def test_a_command_that_was_given_up_during_a_pause_does_not_run(redis, listener, client, paused_s, value):
    detector, now_s = local_redis(redis.cluster.hosts["node1"]).abandoned_commands, 0
    detector._time = lambda: now_s
    detector.tick()
    await client("PING")

    with socket.create_connection(("127.0.0.1", redis.ports["node1"])) as gone:
        gone.sendall(said("SET", "a", "old"))
    now_s = paused_s
    detector.tick()
    assert "OK" == await client("SET", "b", "new"), "a client that still waits gets its reply"
    await eventually(lambda: len(listener._open) == 1)

    assert value == await client("GET", "a")
