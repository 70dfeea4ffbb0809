"""Tests client-side caching (`CLIENT TRACKING`): every change to a tracked key sends an invalidation."""

import asyncio

import pytest

from mufakat_server.raft.errors import NoLeader
from mufakat_server.raft.events import UNAVAILABLE_TOPIC
from mufakat_server.services.protocols.redis.client_state import tracking
from mufakat_server.services.protocols.redis.commands.server.client_tracking import forget as forget_all
from mufakat_server.services.protocols.redis.parts import local_redis
from tests.helpers import eventually
from tests.services.protocols.redis.tools import Pushed, Refused, said


async def keeping(redis, *options):
    client = await redis.connect()
    await client("HELLO", "3")
    assert "OK" == await client("CLIENT", "TRACKING", "ON", *options)
    return client


@pytest.fixture
async def keeper(redis):
    """Returns a client with tracking enabled."""
    return await keeping(redis)


def forget(*keys):
    return [b"invalidate", list(keys) or None]


async def quiet(client):
    """Returns True if no invalidation arrives before the reply to a PING."""
    return "PONG" == await client("PING")


@pytest.mark.parametrize(
    "change",
    [("SET", "a", 2), ("DEL", "a"), ("INCR", "a"), ("EXPIRE", "a", 100), ("MSET", "b", 1, "a", 1), ("FLUSHALL",)],
    ids=lambda change: change[0],
)
async def test_a_change_sends_one_invalidation(keeper, other, change):
    await other("SET", "a", 1)
    assert b"1" == await keeper("GET", "a")

    await other(*change)
    told = await keeper.heard()
    await other("SET", "a", 3)

    assert (Pushed, forget(b"a")) == (type(told), told)
    assert await quiet(keeper)


async def test_a_tag_invalidation_and_an_expiry_send_invalidations(redis, keeper, other):
    await redis.cluster.post("/cache/put", {"key": "a", "val": 1, "tags": ["t"]})
    await other("SET", "b", 1, "PX", 1000)
    await keeper("MGET", "a", "b")

    await redis.cluster.post("/cache/invalidate", {"tag": "t"})
    assert forget(b"a") == await keeper.heard()
    redis.cluster.log.advance(5000)
    assert forget(b"b") == await keeper.heard()


async def test_a_change_during_a_read_is_invalidated_after_the_reply(redis, keeper, other):
    """The read gets its value from a fill entry. The write is applied before the result of that entry arrives."""
    await other("SET", "a", 1)
    way = redis.cluster.log.way = asyncio.Event()
    index = redis.cluster.log.index

    keeper.writer.write(said("GET", "a"))
    await eventually(lambda: redis.cluster.log.index > index)
    other.writer.write(said("SET", "a", 2))
    await eventually(lambda: redis.cluster.log.index > index + 1)
    way.set()

    assert b"1" == await keeper.heard()
    assert forget(b"a") == await keeper.heard()


async def test_an_invalidation_follows_the_reply_that_it_invalidates(keeper):
    """The order must hold although the replies to a pipeline are written together."""
    keeper.writer.write(b"".join([said("GET", "a"), said("SET", "a", 1), said("GET", "a"), said("SET", "a", 2)]))

    assert [None, "OK", forget(b"a"), b"1", "OK", forget(b"a")] == [await keeper.heard() for _ in range(6)]


async def test_a_key_that_a_transaction_reads_and_changes_is_invalidated(keeper):
    await keeper.together(("MULTI",), ("GET", "a"), ("GET", "b"), ("SET", "a", 1))

    assert [None, None, "OK"] == await keeper("EXEC")
    assert forget(b"a") == await keeper.heard()


async def test_a_snapshot_and_the_loss_of_the_leader_invalidate_all_keys(redis, keeper):
    node = redis.cluster.replica("node1")
    node.tell(UNAVAILABLE_TOPIC, NoLeader("no leader is known"))
    assert forget() == await keeper.heard()

    await keeper("GET", "a")
    with node.behind_a_snapshot():
        pass
    assert forget() == await keeper.heard()


async def test_noloop_reports_only_the_changes_of_other_clients(redis, other):
    keeper = await keeping(redis, "BCAST", "NOLOOP")

    for command in (("SET", "a", 1), ("DEL", "a"), ("INCR", "a"), ("MSET", "a", 1, "b", 2)):
        await keeper(*command)
    assert await quiet(keeper)
    await other("SET", "a", 2)

    assert forget(b"a") == await keeper.heard()


@pytest.mark.parametrize(
    ("options", "commands", "invalidated"),
    [
        ("", ["MGET b absent"], [b"b"]),
        ("BCAST PREFIX user: PREFIX team:", [], [b"team:1", b"user:1"]),
        # `CLIENT CACHING` applies only to the next command.
        ("OPTIN", ["GET a", "CLIENT CACHING YES", "GET b", "GET c"], [b"b"]),
        ("OPTOUT", ["CLIENT CACHING NO", "GET a", "CLIENT CACHING NO", "PING", "GET b"], [b"b"]),
    ],
)
async def test_the_options_select_the_keys_that_are_invalidated(redis, other, options, commands, invalidated):
    """The keys do not exist yet when the client reads them."""
    keeper = await keeping(redis, *options.split())
    for command in commands:
        await keeper(*command.split())

    await other("MSET", "user:1", 1, "a", 1, "b", 1, "c", 1, "team:1", 1)

    assert forget(*invalidated) == await keeper.heard()


async def test_a_full_tracking_table_invalidates_the_oldest_key(monkeypatch, keeper):
    monkeypatch.setattr(tracking, "TRACKED_BYTES_MAX", 2 * (tracking.NOTE_OVERHEAD_BYTES + 1))

    await keeper("MGET", "a", "b")
    await keeper("GET", "c")

    assert forget(b"a") == await keeper.heard()


@pytest.mark.long
async def test_too_many_pending_invalidations_invalidate_all_keys(monkeypatch, keeper, other):
    monkeypatch.setattr(tracking, "CHANGED_BYTES_MAX", 2 * tracking.CHANGED_OVERHEAD_BYTES)
    await keeper("MGET", "a", "b", "c")

    await other("MSET", "a", 1, "b", 1, "c", 1)

    assert forget() == await keeper.heard()


async def test_a_slow_client_gets_its_invalidations_when_it_reads_again(redis, keeper, other):
    (connection,) = [each for each in redis.listeners["node1"]._open if each.session.tracked]
    await keeper("MGET", "a", "b")
    connection.pause_writing()

    await other("SET", "a", 1)
    await other("SET", "b", 1)
    connection.resume_writing()

    assert forget(b"a", b"b") == await keeper.heard()


async def test_tracking_off_frees_all_tracking_state(redis, monkeypatch, keeper, other):
    monkeypatch.setattr(tracking, "DROPPED_PER_SLICE_MAX", 2)
    found = local_redis(redis.cluster.hosts["node1"]).tracking
    await keeper("MGET", *"abcde")
    assert 5 == len(found._readers)

    await keeper("CLIENT", "TRACKING", "OFF")
    await other("SET", "e", 1)

    assert await quiet(keeper)
    assert ({}, 0, []) == (found._readers, found._bytes, found._unsubscribe)


async def test_pending_invalidations_are_dropped_when_tracking_ends(redis, keeper, other):
    """The client may have switched to RESP2, where it would read an invalidation as the reply to its next command."""
    (connection,) = [each for each in redis.listeners["node1"]._open if each.session.tracked]
    await keeper("GET", "a")
    connection.pause_writing()
    await other("SET", "a", 1)

    forget_all(connection.session)
    connection.resume_writing()

    assert await quiet(keeper)


async def test_tracking_starts_only_with_resp3_and_valid_options(client):
    assert "RESP3" in await client("CLIENT", "TRACKING", "ON")
    await client("HELLO", "3")
    wrong = ("PREFIX a", "BCAST OPTIN", "OPTIN OPTOUT", "REDIRECT 5", "BCAST PREFIX a PREFIX ab", "NONE", "PREFIX")
    for options in wrong:
        assert isinstance(await client("CLIENT", "TRACKING", "ON", *options.split()), Refused), options
        assert [b"off"] == (await client("CLIENT", "TRACKINGINFO"))[b"flags"]

    await client("CLIENT", "TRACKING", "ON")
    assert {b"flags": [b"on"], b"redirect": 0, b"prefixes": []} == await client("CLIENT", "TRACKINGINFO")
    assert 0 == await client("CLIENT", "GETREDIR")


async def test_a_read_of_too_many_keys_invalidates_the_whole_cache(client, monkeypatch):
    monkeypatch.setattr("mufakat_server.services.protocols.redis.client_state.tracking.NOTED_KEYS_MAX", 2)
    await client.together(("HELLO", 3), ("CLIENT", "TRACKING", "ON"))

    assert [await client("MGET", *"abc"), await client.heard()] == [[None] * 3, [b"invalidate", None]]
