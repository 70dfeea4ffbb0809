"""Tests large commands, replies and pipelines on Redis connections, and the node's memory budget for them."""

import asyncio
import socket

import pytest

from mufakat_server.services.base.node import response_budget
from mufakat_server.services.protocols.redis.parts import local_redis
from tests.helpers import eventually
from tests.services.protocols.redis.tools import said

LARGE = bytes(range(256)) * 16_000
VALUE = b"x" * 1_000_000


@pytest.fixture
def budget(redis):
    budget = local_redis(redis.cluster.hosts["node1"]).budget
    budget.bytes_max = 1 << 20
    return budget


async def stop_reading(redis, client):
    """Makes the node's replies pile up soon. Returns the node's side of the connection."""
    number = await client("CLIENT", "ID")
    connection = next(each for each in redis.listeners["node1"]._open if each.session.id == number)
    for transport in (connection.transport, client.writer.transport):
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, option, 128 << 10)
    client.writer.transport.pause_reading()
    return connection


async def test_an_unauthenticated_client_cannot_make_the_node_hold_a_large_command(redis, client, budget):
    connection = await stop_reading(redis, client)
    connection.session.has_tokens = True

    client.writer.write(said("ECHO", LARGE)[:-2])
    await eventually(lambda: connection._parser.total_bytes > len(LARGE))

    assert budget.held_bytes == 0
    client.writer.write(b"\r\n")
    client.writer.transport.resume_reading()
    assert (await client.heard()).startswith("NOAUTH")


async def test_a_message_waits_for_the_end_of_a_large_reply(redis, client, other):
    await client.together(("HELLO", 3), ("SUBSCRIBE", "news"))
    connection = await stop_reading(redis, client)
    client.writer.write(said("ECHO", LARGE) + said("QUIT"))
    await eventually(lambda: connection.output.is_paused)

    await other("PUBLISH", "news", "a")
    await eventually(lambda: len(connection.output.backlog) == 2)

    assert connection.output.unsent_bytes() < 1 << 20
    client.writer.transport.resume_reading()
    assert [await client.heard() for _ in range(3)] == [LARGE, [b"message", b"news", b"a"], "OK"]


async def test_a_large_reply_follows_the_confirmation_of_a_subscription(client):
    replies = await client.together(("HELLO", 3), ("SUBSCRIBE", "news"), ("ECHO", LARGE), ("QUIT",))

    assert replies[1:] == [[b"subscribe", b"news", 1], LARGE, "OK"]
    assert await client.reader.read() == b""


@pytest.mark.long
@pytest.mark.parametrize(("count", "size"), [(500, 10_000), pytest.param(200_000, 50, marks=pytest.mark.nightly)])
async def test_clients_may_send_whole_pipelines_before_they_read(redis, client, neighbour, budget, count, size):
    words = [b"%0*d" % (size, number) for number in range(count)]
    expected = b"".join(b"$%d\r\n%b\r\n" % (size, word) for word in words)

    async def send_then_read(client):
        await stop_reading(redis, client)
        client.writer.write(b"".join(said("ECHO", word) for word in words))
        await client.writer.drain()
        client.writer.transport.resume_reading()
        return await client.reader.readexactly(len(expected))

    assert await asyncio.gather(send_then_read(client), send_then_read(neighbour)) == [expected] * 2


@pytest.mark.long
async def test_large_commands_take_turns_within_the_budget(redis, budget):
    clients = [await redis.connect() for _ in range(10)]

    replies, peak = asyncio.gather(*(client("ECHO", LARGE) for client in clients)), 0
    while not replies.done():
        peak = max(peak, budget.held_bytes)
        await asyncio.sleep(0)

    assert await replies == [LARGE] * 10
    assert len(LARGE) < peak < 4 * len(LARGE)
    await eventually(lambda: not budget.held)


async def test_large_transactions_wait_for_each_other_without_a_deadlock(redis, budget):
    clients = [await redis.connect() for _ in range(5)]
    commands = [("MULTI",), *[("SET", "a", VALUE[:50_000])] * 80, ("EXEC",)]

    replies = await asyncio.gather(*(client.together(*commands) for client in clients))

    assert [each[-1] for each in replies] == [["OK"] * 80] * 5
    await eventually(lambda: not budget.held)


STALLS = {
    "command": said("ECHO", LARGE)[:-1],
    "transaction": said("MULTI") + said("SET", "b", VALUE) * 4,
}


@pytest.mark.parametrize("stall", STALLS)
async def test_a_stalled_client_delays_only_large_commands_until_its_timeout(redis, client, budget, stall):
    await client("SET", "a", VALUE)
    listener, waiting = redis.listeners["node1"], [await redis.connect() for _ in range(2)]
    stalled = await redis.connect()
    connection = await stop_reading(redis, stalled)
    stalled.writer.write(STALLS[stall])
    await eventually(lambda: budget.held.get(connection._flow, 0) > 2_600_000)

    replies = asyncio.gather(*(each("ECHO", LARGE) for each in waiting))
    await eventually(lambda: len(budget.waiting) == 2 and connection.progress())

    assert await client.together(("INCR", "n"), ("GET", "a")) == [1, VALUE]
    for now in (0.0, 100.0):
        for each in tuple(listener._open):
            listener._look_at(each, now)
    assert await replies == [LARGE] * 2


async def test_unread_replies_that_cannot_wait_have_a_limit(redis, client, neighbour, monkeypatch):
    monkeypatch.setattr(response_budget, "BYTES_MAX", 1 << 20)
    await client("SET", "a", VALUE)
    transaction = said("MULTI") + said("INCR", "n") + said("GET", "a") * 8 + said("EXEC")
    await stop_reading(redis, client)
    client.writer.write(transaction)
    await eventually(lambda: redis.cluster.hosts["node1"].responses.used)

    neighbour.writer.write(transaction)

    assert await neighbour.reader.read() == b"+OK\r\n" + b"+QUEUED\r\n" * 9


@pytest.mark.nightly
async def test_a_command_may_have_two_million_arguments_and_256_mib(client):
    client.writer.write(b"*2000001\r\n$4\r\nECHO\r\n")
    for _ in range(2_000):
        client.writer.write(b"$134\r\n%b\r\n" % bytes(134) * 1_000)
        await client.writer.drain()

    assert await client.heard() == "ERR wrong number of arguments for 'echo' command"
