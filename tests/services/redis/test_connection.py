"""One connection: who is let in, in which order replies come, and what a client cannot do to a node."""

import asyncio

import pytest

from mufakat_server.raft.errors import OutcomeUnknown
from mufakat_server.services.api.errors import REFUSALS
from mufakat_server.services.redis.errors import CODES
from tests.helpers import eventually
from tests.services.redis.tools import Refused, said


async def test_both_interfaces_see_one_keyspace(redis, client):
    await redis.cluster.post("/cache/put", {"key": "user:42", "val": {"name": "Arya"}}, "node2")
    assert await client("GET", "user:42") == b'{"name": "Arya"}'
    assert await client("SET", "greeting", "halo dunia") == "OK"
    read = await redis.cluster.post("/cache/get", {"key": "greeting"}, "node3")
    assert read["val"] == "halo dunia"
    assert await client("INCRBY", "visits", 3) == 3
    assert (await redis.cluster.post("/cache/incr", {"key": "visits"}))["value"] == 4


async def test_a_pipeline_is_answered_in_order_and_written_by_few_entries(redis, client):
    """Goal: as fast as one entry of the log allows, however many commands it carries."""
    before = redis.cluster.log.index
    commands = [("SET", f"k{number % 50}", number) for number in range(100)]
    replies = await client.together(*commands, ("GET", "k0"), ("SET", "k0", "x"), ("GET", "k0"), ("GET", "k1"))
    assert replies == ["OK"] * 100 + [b"50", "OK", b"x", b"51"]
    assert redis.cluster.log.index - before <= 3


async def test_what_is_done_is_told_while_what_follows_waits(redis, client):
    redis.cluster.log.way = asyncio.Event()
    client.writer.write(said("PING") + said("INCR", "a"))
    assert await client.heard() == "PONG"
    redis.cluster.log.way.set()
    assert await client.heard() == 1


async def test_one_refused_write_of_a_pipeline_leaves_its_neighbours(client):
    replies = await client.together(("SET", "a", 1), ("SET", "", 2), ("SET", "b", 3), ("SET", "c", 4, "EX", "x"))
    assert [type(reply) is Refused for reply in replies] == [False, True, False, True]
    assert await client("MGET", "a", "b", "c") == [b"1", b"3", None]


async def test_what_is_no_command_ends_the_connection_behind_the_replies_to_all_before(client):
    client.writer.write(said("SET", "a", 1) + said("GET", "a") + b"*x\r\n" + said("SET", "a", 2))
    assert [await client.heard() for _ in range(3)] == [
        "OK",
        b"1",
        "ERR Protocol error: invalid multibulk length",
    ]
    assert await client.reader.read() == b""


async def test_a_command_that_is_too_large_is_refused_and_the_next_one_answered(redis, client):
    refusal = await client("SET", "a", b"x" * 3_000_000)
    assert isinstance(refusal, Refused) and "too large" in refusal
    refusal = await client("SET", "a", b"x" * 1_100_000)
    assert isinstance(refusal, Refused) and "1048576" in refusal
    assert await client("GET", "a") is None


async def test_a_command_that_is_too_large_behind_a_write_has_its_reply(client):
    """Goal: the next command got that reply, and so on."""
    client.writer.write(said("SET", "a", 1) + said("DEL", *["k"] * 28_000) + said("ECHO", "after"))
    first, second, third = [await client.heard() for _ in range(3)]
    assert (first, second[:29], third) == ("OK", "ERR the command is too large;", b"after")


async def test_one_small_command_does_not_ask_for_gigabytes(client):
    await client("SET", "a", b"x" * 1_000_000)
    assert "together" in await client("MGET", *["a"] * 500)
    replies = await client.together(("MULTI",), *[("APPEND", "a", "x")] * 100, ("EXEC",))
    assert len([reply for reply in replies[-1] if isinstance(reply, int)]) < 20
    assert await client("STRLEN", "a") < 1_000_020


async def test_others_have_their_turns_beside_a_long_pipeline(redis, client):
    """Goal: an election must not wait for somebody's hundred thousand commands."""
    await client("SET", "a", 1)
    turns = 0

    async def count_turns():
        nonlocal turns
        while True:
            await asyncio.sleep(0)
            turns += 1

    counting = asyncio.create_task(count_turns())
    await client.together(*[("PING",), ("GET", "a"), ("COMMAND",)] * 400)
    counting.cancel()
    assert turns > 20


async def test_who_does_not_read_is_not_answered_on_and_ends(redis, client):
    """Goal: a client asks for gigabytes and takes none."""
    await client("SET", "a", b"x" * 1_000_000)
    client.writer.transport.pause_reading()
    client.writer.write(said("GET", "a") * 2_000)
    (connection,) = redis.listeners["node1"]._open
    await eventually(lambda: connection._taking is not None)
    assert connection.transport.get_write_buffer_size() < 3_000_000
    for now in (0.0, 1.0, 100.0):
        redis.listeners["node1"]._look_at(connection, now)
    await eventually(lambda: not redis.listeners["node1"]._open)


async def test_half_a_command_has_to_go_on(redis, client):
    client.writer.write(b"*2\r\n$3\r\nGET\r\n$10\r\nab")
    listener = redis.listeners["node1"]
    await eventually(lambda: listener._open and next(iter(listener._open)).progress())
    (connection,) = listener._open
    listener._look_at(connection, 0.0)
    listener._look_at(connection, 100.0)
    with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
        await client.heard()


async def test_who_says_nothing_may_stay(redis, client):
    """Goal: pools keep connections for hours."""
    assert await client("PING") == "PONG"
    (connection,) = redis.listeners["node1"]._open
    for now in (0.0, 100.0, 10_000.0):
        redis.listeners["node1"]._look_at(connection, now)
    assert await client("PING") == "PONG"


async def test_one_client_too_many_hears_why(redis):
    clients = [await redis.connect() for _ in range(101)]
    assert await clients[-1].heard() == "ERR max number of clients reached"
    assert await clients[0]("PING") == "PONG"


async def test_an_open_outcome_ends_the_connection(redis, client):
    """So clients know it from Redis: some try again, others tell the program."""
    client.writer.write(said("PING") + said("INCR", "a") + said("PING"))
    redis.cluster.log.broken = OutcomeUnknown("the leader was lost")

    assert await client.heard() == "PONG"
    with pytest.raises(asyncio.IncompleteReadError):
        await client.heard()


def test_every_refusal_has_a_code():
    assert CODES.keys() == REFUSALS.keys()
