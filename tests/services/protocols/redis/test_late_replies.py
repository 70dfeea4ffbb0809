"""Tests that a node does not report an expired lock as acquired when the result of its commit arrives late."""

import pytest

from mufakat_server.services.cache.replicated.commands import Put
from tests.services.protocols.redis.tools import Refused

LOCK = ("SET", "lock", "A", "NX", "PX", 1000)
EXTEND = "if redis.call('get', KEYS[1]) == 'A' then return redis.call('pexpire', KEYS[1], 1000) end return 0"


def delay_answer(redis, *, after_ms, is_taken):
    """Applies the next commit of node1 and lets the node learn of it `after_ms` later. With
    `is_taken`, another client acquires the lock in the meantime."""
    log = redis.cluster.log

    def delay():
        log.advance(after_ms)
        if is_taken:
            assert log.apply(Put("lock", b'"B"', "node2", 1000, if_version=0))["node2"]["ok"]

    log.after_apply = delay


@pytest.mark.parametrize(
    ("after_ms", "is_taken", "reply", "holder"),
    [(1500, True, None, b"B"), (1500, False, None, None), (900, False, "OK", b"A")],
)
async def test_a_lock_is_reported_as_acquired_only_while_it_lasts(redis, client, after_ms, is_taken, reply, holder):
    delay_answer(redis, after_ms=after_ms, is_taken=is_taken)

    assert await client(*LOCK) == reply
    assert await client("GET", "lock") == holder


@pytest.mark.long
async def test_other_commands_of_the_commit_keep_their_replies(redis, client):
    delay_answer(redis, after_ms=1500, is_taken=True)

    replies = await client.together(LOCK, ("INCR", "count"), ("SET", "value", 1, "PX", 100))

    assert replies == [None, 1, "OK"]
    assert await client("GET", "count") == b"1"


async def test_a_script_does_not_report_the_extension_of_a_lock_that_another_client_holds(redis, client):
    await client(*LOCK)
    delay_answer(redis, after_ms=1500, is_taken=True)

    reply = await client("EVAL", EXTEND, 1, "lock")

    assert isinstance(reply, Refused) and "expired" in reply


async def test_a_very_short_time_to_live_does_not_make_a_reply_late(redis, client):
    delay_answer(redis, after_ms=20, is_taken=False)

    assert await client("SET", "lock", "A", "NX", "PX", 1) == "OK"
