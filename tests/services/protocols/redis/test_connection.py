"""Tests Redis connections: the order of replies, connection limits and protection against misbehaving clients."""

import asyncio
import re

import pytest

from mufakat_server.raft.errors import Stopping
from mufakat_server.raft.events import ENDED_TOPIC
from mufakat_server.services.base.api.errors import REFUSALS
from mufakat_server.services.protocols.redis.connection import flow_control
from mufakat_server.services.protocols.redis.resp import parser
from mufakat_server.services.protocols.redis.resp.errors import CODES
from tests.helpers import eventually
from tests.services.protocols.redis.script_tools import set_limits
from tests.services.protocols.redis.tools import block, said


async def test_finished_commands_reply_while_later_commands_wait(redis, client):
    """The node reads no more input while a command waits."""
    redis.cluster.log.way = asyncio.Event()
    client.writer.write(said("PING") + said("INCR", "a"))
    assert await client.heard() == "PONG"
    client.writer.write(said("INCR", "a"))
    (connection,) = redis.listeners["node1"]._open
    await eventually(lambda: not connection.transport.is_reading())
    redis.cluster.log.way.set()
    assert [await client.heard(), await client.heard()] == [1, 2]


@pytest.mark.parametrize(
    ("end", "reply"), [(b"*x\r\n", b"-ERR Protocol error: invalid multibulk length\r\n"), (said("QUIT"), b"+OK\r\n")]
)
async def test_the_connection_closes_after_the_earlier_replies(client, end, reply):
    client.writer.write(said("SET", "a", 1) + said("GET", "a") + end + said("GET", "a") + said("SET", "a", 2))
    assert await client.reader.read() == b"+OK\r\n$1\r\n1\r\n" + reply


async def test_a_client_that_half_closes_still_gets_its_replies(client):
    """`printf ... | nc` behaves like this."""
    client.writer.write(said("SET", "a", 1) + said("INCR", "a") + said("GET", "a"))
    client.writer.write_eof()
    assert await client.reader.read() == b"+OK\r\n:2\r\n$1\r\n2\r\n"


async def test_commands_of_a_disconnected_client_still_run(redis, client, other):
    redis.cluster.log.way, is_proposed = asyncio.Event(), asyncio.Event()
    redis.cluster.replica().before_append = is_proposed.set
    client.writer.write(said("SET", "a", 1) + said("MULTI") + said("INCR", "a") + said("EXEC"))
    await is_proposed.wait()
    await client.close()
    redis.cluster.log.way.set()

    async def is_done() -> bool:
        return await other("GET", "a") == b"2"

    await eventually(is_done)


async def test_an_oversized_command_aborts_its_transaction_and_the_connection_stays_usable(redis):
    set_limits(redis, command_bytes=100_000)
    client = await redis.connect()

    replies = await client.together(("MULTI",), ("SET", "a", 1), ("SET", "a", b"x" * 3_000_000), ("EXEC",))

    assert replies[2].startswith("ERR the command is too large; the limit is 100000 (")
    assert replies[3].startswith("EXECABORT")
    assert await client("GET", "a") is None


async def test_an_oversized_command_after_a_write_gets_its_own_reply(client, monkeypatch):
    """Otherwise the client would match every later reply to the wrong command."""
    # Make a short command count as too large, so that it arrives in the same read as the write before it.
    monkeypatch.setattr(parser, "ARGUMENT_OVERHEAD_BYTES", 20_000_000)
    monkeypatch.setattr(flow_control, "ARGUMENTS_PER_ITEM", 0)
    first, second, third = await client.together(("SET", "a", 1), ("DEL", *["k"] * 20), ("ECHO", "after"))
    assert (first, second[:29], third) == ("OK", "ERR the command is too large;", b"after")


@pytest.mark.long
async def test_a_small_request_cannot_produce_gigabytes(client):
    await client("SET", "a", b"x" * 1_000_000)
    assert "MUFAKAT_CACHE_COMMAND_BYTES_MAX" in await client("MGET", *["a"] * 2_000)


@pytest.mark.long
async def test_a_long_pipeline_yields_to_the_event_loop(redis, client):
    """A pipeline of 100,000 commands must not delay an election."""
    await client("SET", "a", 1)
    turns = 0

    async def count_turns():
        nonlocal turns
        while True:
            await asyncio.sleep(0)
            turns += 1

    counting = asyncio.create_task(count_turns())
    client.writer.write((said("PING") + said("GET", "a") + said("COMMAND")) * 400 + said("ECHO", "the last reply"))
    await client.reader.readuntil(b"the last reply")
    counting.cancel()
    assert turns > 20


@pytest.mark.long
async def test_a_client_that_does_not_read_is_paused_and_then_disconnected(redis, client):
    """The client requests 2 GB of replies and never reads them."""
    await client("SET", "a", b"x" * 1_000_000)
    client.writer.transport.pause_reading()
    client.writer.write(said("GET", "a") * 2_000)
    (connection,) = redis.listeners["node1"]._open
    await eventually(lambda: connection.output.is_paused)
    assert connection.transport.get_write_buffer_size() < 3_000_000
    for now in (0.0, 1.0, 100.0):
        redis.listeners["node1"]._look_at(connection, now)
    await eventually(lambda: not redis.listeners["node1"]._open)


async def test_an_idle_connection_stays_open_but_an_incomplete_command_times_out(redis, client):
    """Connection pools keep idle connections for hours."""
    listener = redis.listeners["node1"]
    assert await client("PING") == "PONG"
    (connection,) = listener._open
    for now in (0.0, 100.0, 10_000.0):
        listener._look_at(connection, now)
    assert await client("PING") == "PONG"

    client.writer.write(b"*2\r\n$3\r\nGET\r\n$10\r\nab")
    await eventually(connection.progress)
    for now in (10_000.0, 10_100.0):
        listener._look_at(connection, now)
    with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
        await client.heard()


def check_until_idle(listener):
    """Runs the periodic check at later times. Returns the number of connections that it still includes."""
    for seconds in (0, 10, 20):
        for connection in tuple(listener._open.active):
            listener._look_at(connection, asyncio.get_running_loop().time() + seconds)
    return len(listener._open.active)


async def test_the_periodic_check_skips_idle_blocked_and_subscribed_clients(redis, client, neighbour):
    await client("PING")
    await neighbour("SUBSCRIBE", "news")
    await block(redis, "node1", "BLPOP", "jobs", 0)

    assert check_until_idle(redis.listeners["node1"]) == 0
    assert [connection.usage.per_s for connection in redis.listeners["node1"]._open] == [0, 0, 0]


async def test_the_periodic_check_resumes_for_an_incomplete_command_behind_a_blocking_one(redis, other):
    listener, blocked = redis.listeners["node1"], await block(redis, "node1", "BLPOP", "jobs", 0)
    (connection,) = listener._open
    blocked.writer.write(b"*2\r\n$3\r\nGET")
    await eventually(lambda: connection.memory()[0])
    assert check_until_idle(listener) == 0

    await other("RPUSH", "jobs", "a")
    await eventually(connection.progress)

    assert [*listener._open.active] == [connection]


async def test_the_periodic_check_resumes_for_a_subscriber_that_does_not_read(redis, client):
    listener = redis.listeners["node1"]
    await client("SUBSCRIBE", "news")
    (connection,) = listener._open
    assert check_until_idle(listener) == 0

    connection.pause_writing()

    assert [*listener._open.active] == [connection]


async def test_a_client_over_the_connection_limit_gets_an_error(redis):
    clients = [await redis.connect() for _ in range(101)]
    assert await clients[-1].heard() == "ERR max number of clients reached"
    assert await clients[0]("PING") == "PONG"


@pytest.mark.parametrize("later", [("PING",), ("SET", "b", 1, "EX", 0)])
async def test_an_unknown_outcome_closes_the_connection(redis, client, later):
    """Redis clients already handle a lost connection. No later reply is sent, not even an error."""
    client.writer.write(said("PING") + said("SET", "a", 1) + said(*later))
    replica = redis.cluster.replica()
    replica.before_append = lambda: replica.tell(ENDED_TOPIC, Stopping("the node has stopped"))

    assert await client.heard() == "PONG"
    with pytest.raises(asyncio.IncompleteReadError):
        await client.heard()


def test_every_error_reason_has_a_redis_error_code():
    assert CODES.keys() == REFUSALS.keys()


async def test_client_list_shows_the_open_connections_of_the_node(redis, client):
    worker = await redis.connect()
    await worker("CLIENT", "SETNAME", "worker")

    assert [b"name=worker" in line for line in (await client("CLIENT", "LIST")).splitlines()] == [False, True]
    assert (await client("CLIENT", "LIST", "ID", await worker("CLIENT", "ID"))).count(b"\n") == 1


async def test_client_list_filters_by_type(redis, client):
    subscriber = await redis.connect()
    await subscriber("SUBSCRIBE", "news")

    for kind, each in (("normal", client), ("pubsub", subscriber)):
        assert re.findall(r" addr=(\S+)", (await client("CLIENT", "LIST", "TYPE", kind)).decode()) == [each.address]
    assert await client("CLIENT", "LIST", "TYPE", "replica") == b""
    assert await client("CLIENT", "LIST", "TYPE", "x") == "ERR Unknown client type 'x'"
    assert await client("CLIENT", "LIST", "TYPE") == "ERR syntax error"
