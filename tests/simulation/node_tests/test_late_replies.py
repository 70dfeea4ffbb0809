"""Tests the replies of a node that learns late that its write was applied: data arrives, and a lost lock fails."""

import asyncio

import pytest

from mufakat_server.services.protocols.redis.resp.replies import Encoded
from mufakat_server.services.protocols.redis.writes.late_replies import correct
from mufakat_server.services.protocols.redis.writes.lock_grants import EXAMINED_MAX
from mufakat_server.services.protocols.redis.writes.messages import Expiring
from tests.simulation.fixtures.redis_world import connect
from tests.simulation.fixtures.redis_world import world as world
from tests.simulation.fixtures.script_world import roles, store_of, until

EXPIRED = "ERR the command was executed, but its key expired before this reply"
POP, TAKE, EXTEND = ("LPOP", "jobs"), ("SET", "k", "A", "NX", "PX", 500), ("PEXPIRE", "held", 500)
COUNT = ("INCR", "k"), ("PEXPIRE", "k", 500)
LUA_COUNT = "local hits = redis.call('incr', 'k') redis.call('pexpire', 'k', 500)"
LUA_TAKE = "redis.call('set', 'k', 'A', 'NX', 'PX', 500)"
LUA_POP = "return redis.call('lpop', 'jobs')"


def script(text):
    return "EVAL", text, 0


def transaction(*commands):
    return ("MULTI",), *commands, ("EXEC",)


def late_replies(world, commands, *, before=(), is_replaced=True):
    """Freezes the client's node after the leader has applied the commands, until their keys have expired."""
    leader, origin, _ = roles(world)

    async def run():
        client, rival = await connect(origin), await connect(leader)
        await rival.together(("RPUSH", "jobs", "job"), ("SET", "held", "A", "NX", "PX", 60_000))
        await client.together(*before)
        held = store_of(leader).line("held").version
        replies = asyncio.create_task(client.together(*commands))
        await until(lambda: store_of(leader).line("k") or store_of(leader).line("held").version != held)
        origin.freeze()
        await asyncio.sleep(1)
        if is_replaced:
            await rival("MSET", "k", 7, "held", "B")
        origin.thaw()
        return await replies

    return world.run(run())


@pytest.mark.long
@pytest.mark.parametrize(
    ("commands", "reply"),
    [
        (transaction(POP, *COUNT), [b"job", 1, 1]),
        (transaction(POP, ("SET", "k", "A", "PX", 500), ("GET", "k")), [b"job", "OK", b"A"]),
        (transaction(("SET", "k", 0, "NX", "PX", 500), ("INCRBY", "k", 5)), ["OK", 5]),
        ([script(f"{LUA_COUNT} return hits")], 1),
        ([script(f"{LUA_TAKE} {LUA_POP}")], b"job"),
        ([script("redis.call('hset', 'k', 'tokens', 4) redis.call('pexpire', 'k', 500) return {1, 4}")], [1, 4]),
        ([("GETEX", "held", "PX", 500)], b"A"),
        (transaction(POP, script("redis.call('lpush', 'k', 1) return redis.call('pexpire', 'k', 500)")), [b"job", 1]),
    ],
    ids=["counter", "value", "window", "count", "job lock", "token bucket", "GETEX", "moving window"],
)
def test_a_late_reply_delivers_its_data(world, commands, reply):
    assert late_replies(world, commands)[-1] == reply


@pytest.mark.long
@pytest.mark.catches("late_reply_replaces_the_data_of_a_script")
def test_a_late_script_delivers_the_job_that_it_has_popped(world):
    assert late_replies(world, [script(f"{LUA_COUNT} {LUA_POP}")]) == [b"job"]


@pytest.mark.long
@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize(
    ("commands", "reply"),
    [
        ([TAKE], None),
        ([EXTEND], 0),
        ([("SET", "held", "A", "IFEQ", "A", "PX", 500)], None),
        ([(*TAKE, "GET")], EXPIRED),
        ([script(f"return {LUA_TAKE}")], None),
        ([script("return redis.call('pexpire', 'held', 500)")], EXPIRED),
        ([script(f"{LUA_TAKE} return 40 + redis.call('incr', 'fence')")], EXPIRED),
        (transaction(TAKE, POP, EXTEND), [None, b"job", 0]),
        (transaction(("SETNX", "k", "A"), ("PEXPIRE", "k", 500), POP), [0, 0, b"job"]),
        (transaction(POP, ("PING",), script(f"{LUA_TAKE} return 1"), ("ECHO", "a")), [b"job", "PONG", EXPIRED, b"a"]),
    ],
    ids=["SET", "PEXPIRE", "IFEQ", "GET", "script", "script extend", "fence", "MULTI", "MULTI SETNX", "MULTI script"],
)
@pytest.mark.nightly_except("*-True", "SET-False")
def test_a_late_reply_does_not_report_an_expired_lock_as_held(world, commands, reply, is_replaced):
    assert late_replies(world, commands, is_replaced=is_replaced)[-1] == reply


def test_a_late_script_does_not_return_the_fencing_token_of_a_lock_in_a_hash(world):
    take = "redis.call('exists', 'k') redis.call('hincrby', 'k', 'A', 1) redis.call('pexpire', 'k', 500)"

    assert late_replies(world, [script(f"{take} return {{-1, redis.call('incr', 'fence')}}")]) == [EXPIRED]


@pytest.mark.long
def test_plain_writes_do_not_hide_the_lock_of_a_transaction(world):
    assert late_replies(world, transaction(*[("SET", "x", 1)] * EXAMINED_MAX, TAKE))[-1][-2:] == ["OK", None]


def test_a_late_pipeline_has_no_error_that_would_hide_its_data(world):
    assert late_replies(world, [POP, TAKE, EXTEND]) == [b"job", None, 0]


@pytest.mark.parametrize(("more", "reply"), [((), EXPIRED), ((POP,), [None, b"job"])], ids=["alone", "with data"])
def test_a_late_transaction_does_not_report_a_watched_lock_as_taken(world, more, reply):
    commands = transaction(("SET", "k", "A", "PX", 500), *more)

    assert late_replies(world, commands, before=[("WATCH", "k")])[-1] == reply


@pytest.mark.catches("late_reply_replaces_a_whole_transaction")
def test_a_late_transaction_uses_the_null_of_resp3(world):
    assert late_replies(world, transaction(TAKE, POP), before=[("HELLO", 3)])[-1] == [None, b"job"]


def test_a_reply_is_corrected_across_the_pieces_of_a_large_transaction():
    outcomes = [Encoded([b"*3\r\n+O", b"K", b"\r\n$1\r\nx\r\n:", b"1\r\n"])]
    lost = [Expiring(0, "a", 1, True, True, 4, 9), Expiring(0, "b", 1, True, True, 16, 20)]

    correct(outcomes, lost, 2, is_late=True)

    assert b"".join(outcomes[0]) == b"*3\r\n$-1\r\n$1\r\nx\r\n:0\r\n"
