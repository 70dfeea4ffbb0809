"""Clients that keep what they read hear when it changes, whoever changes it and however."""

import asyncio

import pytest

from mufakat_server.raft.errors import NoLeader
from mufakat_server.services.node.leaderless import LEADERLESS_TOPIC
from mufakat_server.services.redis import tracking
from mufakat_server.services.redis.commands.client_tracking import forget as forget_all
from mufakat_server.services.redis.tracking import Tracking
from tests.helpers import eventually
from tests.services.redis.tools import Pushed, Refused, said


async def keeping(redis, *options, node="node1"):
    client = await redis.connect(node)
    await client("HELLO", "3")
    assert "OK" == await client("CLIENT", "TRACKING", "ON", *options)
    return client


@pytest.fixture
async def keeper(redis):
    """A client that keeps what it reads."""
    return await keeping(redis)


@pytest.fixture
async def writer(redis):
    """A client of another node."""
    return await redis.connect("node2")


def forget(*keys):
    return [b"invalidate", list(keys) or None]


async def quiet(client):
    """Nothing but the reply comes."""
    return "PONG" == await client("PING")


@pytest.mark.parametrize(
    "change",
    [("SET", "a", 2), ("DEL", "a"), ("INCR", "a"), ("EXPIRE", "a", 100), ("MSET", "b", 1, "a", 1), ("FLUSHALL",)],
    ids=lambda change: change[0],
)
async def test_a_change_is_told_once(keeper, writer, change):
    await writer("SET", "a", 1)
    assert b"1" == await keeper("GET", "a")

    await writer(*change)
    told = await keeper.heard()
    await writer("SET", "a", 3)

    assert (Pushed, forget(b"a")) == (type(told), told)
    assert await quiet(keeper)


async def test_a_key_that_was_absent_is_told_when_it_comes(keeper, writer):
    assert [None, None] == await keeper("MGET", "a", "b")

    await writer("SET", "b", 1)

    assert forget(b"b") == await keeper.heard()


async def test_what_json_clients_change_is_told_too(redis, keeper):
    await redis.cluster.post("/cache/put", {"key": "a", "val": 1, "tags": ["t"]})
    await keeper("GET", "a")

    await redis.cluster.post("/cache/invalidate", {"tag": "t"})

    assert forget(b"a") == await keeper.heard()


async def test_an_expired_key_is_told(redis, keeper, writer):
    await writer("SET", "a", 1, "PX", 1000)
    await keeper("GET", "a")

    redis.cluster.log.advance(5000)

    assert forget(b"a") == await keeper.heard()


async def test_a_value_that_changes_while_it_is_read_is_taken_back_behind_its_reply(redis, keeper, writer):
    """The read is answered by the entry that filled its node's cache; the next one is applied before that answer is
    here."""
    await writer("SET", "a", 1)
    way = redis.cluster.log.way = asyncio.Event()
    index = redis.cluster.log.index

    keeper.writer.write(said("GET", "a"))
    await eventually(lambda: redis.cluster.log.index > index)
    writer.writer.write(said("SET", "a", 2))
    await eventually(lambda: redis.cluster.log.index > index + 1)
    way.set()

    assert b"1" == await keeper.heard()
    assert forget(b"a") == await keeper.heard()


async def test_a_message_comes_behind_the_replies_that_it_takes_back(keeper):
    """Replies to what is sent at once are written together."""
    keeper.writer.write(b"".join([said("GET", "a"), said("SET", "a", 1), said("GET", "a"), said("SET", "a", 2)]))

    assert [None, "OK", forget(b"a"), b"1", "OK", forget(b"a")] == [await keeper.heard() for _ in range(6)]


async def test_what_a_transaction_read_and_changed_is_taken_back(keeper):
    await keeper.together(("MULTI",), ("GET", "a"), ("GET", "b"), ("SET", "a", 1))

    assert [None, None, "OK"] == await keeper("EXEC")
    assert forget(b"a") == await keeper.heard()


async def test_a_snapshot_makes_clients_forget_everything(redis, keeper):
    await keeper("GET", "a")

    with redis.cluster.replica("node1").behind_a_snapshot():
        pass

    assert forget() == await keeper.heard()


async def test_a_node_without_a_leader_makes_clients_forget_everything(redis, keeper):
    redis.cluster.replica("node1").tell(LEADERLESS_TOPIC, NoLeader("no leader is known"))

    assert forget() == await keeper.heard()


async def test_who_does_not_want_to_hear_of_its_own_changes_hears_of_others(redis, writer):
    keeper = await keeping(redis, "BCAST", "NOLOOP")

    for command in (("SET", "a", 1), ("DEL", "a"), ("INCR", "a"), ("MSET", "a", 1, "b", 2)):
        await keeper(*command)
    assert await quiet(keeper)
    await writer("SET", "a", 2)

    assert forget(b"a") == await keeper.heard()


async def test_prefixes_are_told_whatever_was_read(redis, writer):
    keeper = await keeping(redis, "BCAST", "PREFIX", "user:", "PREFIX", "team:")

    await writer("MSET", "user:1", 1, "other", 2, "team:1", 3)

    assert forget(b"team:1", b"user:1") == await keeper.heard()


async def test_a_client_may_say_what_it_keeps(redis, writer):
    keeper = await keeping(redis, "OPTIN")

    await keeper("GET", "a")
    await keeper("CLIENT", "CACHING", "YES")
    await keeper("GET", "b")
    await keeper("GET", "c")
    await writer("MSET", "a", 1, "b", 1, "c", 1)

    assert forget(b"b") == await keeper.heard()


async def test_a_client_may_say_what_it_does_not_keep(redis, writer):
    keeper = await keeping(redis, "OPTOUT")

    await keeper("CLIENT", "CACHING", "NO")
    await keeper("GET", "a")
    await keeper("CLIENT", "CACHING", "NO")
    await quiet(keeper)
    await keeper("GET", "b")
    await writer("MSET", "a", 1, "b", 1)

    assert forget(b"b") == await keeper.heard()


async def test_what_does_not_fit_is_taken_back_early(monkeypatch, keeper):
    monkeypatch.setattr(tracking, "NOTED_BYTES_MAX", 2 * (tracking.NOTE_OVERHEAD_BYTES + 1))

    await keeper("MGET", "a", "b")
    await keeper("GET", "c")

    assert forget(b"a") == await keeper.heard()


async def test_who_has_more_to_forget_than_it_takes_forgets_everything(monkeypatch, keeper, writer):
    monkeypatch.setattr(tracking, "CHANGED_BYTES_MAX", 2 * tracking.CHANGED_OVERHEAD_BYTES)
    await keeper("MGET", "a", "b", "c")

    await writer("MSET", "a", 1, "b", 1, "c", 1)

    assert forget() == await keeper.heard()


async def test_a_client_that_does_not_read_is_told_once_it_does(redis, keeper, writer):
    (connection,) = [each for each in redis.listeners["node1"]._open if each.session.tracked]
    await keeper("MGET", "a", "b")
    connection.pause_writing()

    await writer("SET", "a", 1)
    await writer("SET", "b", 1)
    connection.resume_writing()

    assert forget(b"a", b"b") == await keeper.heard()


async def test_nothing_is_left_of_a_client_that_has_gone(redis, monkeypatch, keeper, writer):
    monkeypatch.setattr(tracking, "DROPPED_PER_SLICE_MAX", 2)
    found = redis.cluster.hosts["node1"].parts[Tracking]
    await keeper("MGET", *"abcde")
    assert 5 == len(found._readers)

    await keeper("CLIENT", "TRACKING", "OFF")
    await writer("SET", "e", 1)

    assert await quiet(keeper)
    assert ({}, 0, []) == (found._readers, found._bytes, found._listening)


async def test_who_keeps_nothing_any_more_is_told_nothing_more(redis, keeper, writer):
    """By RESP2, which it may speak by then, a message would pass for the reply to its next command."""
    (connection,) = [each for each in redis.listeners["node1"]._open if each.session.tracked]
    await keeper("GET", "a")
    connection.pause_writing()
    await writer("SET", "a", 1)

    forget_all(connection.session)
    connection.resume_writing()

    assert await quiet(keeper)


async def test_resp2_cannot_tell(redis):
    client = await redis.connect()

    assert "RESP3" in await client("CLIENT", "TRACKING", "ON")


@pytest.mark.parametrize(
    "options",
    ["PREFIX a", "BCAST OPTIN", "OPTIN OPTOUT", "REDIRECT 5", "BCAST PREFIX a PREFIX ab", "NONSENSE", "PREFIX"],
)
async def test_options_that_do_not_go_together_are_refused(redis, options):
    client = await redis.connect()
    await client("HELLO", "3")

    assert isinstance(await client("CLIENT", "TRACKING", "ON", *options.split()), Refused)
    assert [b"off"] == (await client("CLIENT", "TRACKINGINFO"))[b"flags"]


async def test_a_client_is_told_how_it_is_tracked(keeper):
    assert {b"flags": [b"on"], b"redirect": 0, b"prefixes": []} == await keeper("CLIENT", "TRACKINGINFO")
    assert 0 == await keeper("CLIENT", "GETREDIR")
