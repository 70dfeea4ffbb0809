"""Tests `CLIENT TRACKING ON REDIRECT id`, which sends invalidations to another connection."""

import pytest

from mufakat_server.services.protocols.redis.client_state.tracking import CHANGED_BYTES_MAX
from mufakat_server.services.protocols.redis.parts import local_redis
from tests.helpers import eventually
from tests.services.protocols.redis.tools import Pushed, said

NO_TARGET = "ERR The client ID you want redirect to does not exist"


async def listening(redis):
    """Returns a RESP2 subscriber, with its client id as the attribute `id`."""
    target = await redis.connect()
    target.id = await target("CLIENT", "ID")
    await target("SUBSCRIBE", "__redis__:invalidate")
    return target


@pytest.fixture
async def target(redis):
    return await listening(redis)


async def redirect(client, target, *options):
    assert "OK" == await client("CLIENT", "TRACKING", "ON", "REDIRECT", target.id, *options)


def message(*keys):
    return [b"message", b"__redis__:invalidate", list(keys) or None]


def sessions(redis):
    return {each.id: each for each in local_redis(redis.listeners["node1"].context).sessions}


async def close(redis, target):
    await target.close()
    await eventually(lambda: target.id not in sessions(redis))


async def test_a_subscriber_gets_the_invalidations_of_several_clients(client, neighbour, other, target):
    await redirect(client, target)
    await redirect(neighbour, target, "BCAST", "PREFIX", "b")
    await client("GET", "a")

    await other("MSET", "a", 1, "b", 1, "c", 1)

    assert [message(b"a"), message(b"b")] == sorted([await target.heard(), await target.heard()])
    assert [b"pong", b""] == await target("PING")
    assert target.id == await client("CLIENT", "GETREDIR")
    assert [b"flags", [b"on"], b"redirect", target.id, b"prefixes", []] == await client("CLIENT", "TRACKINGINFO")


async def test_a_resp3_target_gets_push_messages(client, neighbour, other):
    neighbour.id = (await neighbour("HELLO", 3))[b"id"]
    await redirect(client, neighbour)
    await client.together(("MULTI",), ("GET", "a"), ("EXEC",))

    await other("SET", "a", 1)
    told = await neighbour.heard()

    assert (Pushed, [b"invalidate", [b"a"]]) == (type(told), told)


@pytest.mark.long
async def test_a_resp2_target_that_has_not_subscribed_gets_only_its_replies(client, neighbour):
    neighbour.id = await neighbour("CLIENT", "ID")
    await redirect(client, neighbour, "BCAST")

    await client("SET", "a", 1)

    assert "PONG" == await neighbour("PING")


async def test_noloop_drops_only_the_own_changes(client, other, target, monkeypatch):
    monkeypatch.setattr("mufakat_server.services.protocols.redis.pubsub.tracking_redirect.WAIT_SECONDS_MAX", 60)
    await redirect(client, target, "BCAST", "NOLOOP")

    await client("SET", "a", 1)
    await other("SET", "b", 1)

    assert message(b"b") == await target.heard()


async def test_a_blocked_client_does_not_hold_back_its_invalidations(redis, client, other, target):
    await redirect(client, target)
    await client("GET", "a")
    client.writer.write(said("BLPOP", "list", 0))
    await eventually(lambda: any(each.waiter for each in sessions(redis).values()))

    await other("SET", "a", 1)

    assert message(b"a") == await target.heard()


async def test_invalidations_wait_for_a_slow_target(redis, client, other, target, monkeypatch):
    await redirect(client, target, "BCAST")
    with monkeypatch.context() as patch:
        patch.setitem(sessions(redis)[target.id].output.backlog_bytes, "encoded", CHANGED_BYTES_MAX + 1)
        await other("SET", "a", 1)
        await other("SET", "b", 1)
        assert [b"pong", b""] == await target("PING")

    assert message(b"a", b"b") == await target.heard()


@pytest.mark.parametrize("ending", ["QUIT", "RESET"])
async def test_the_target_clears_its_cache_when_the_tracking_client_leaves(client, target, ending):
    await redirect(client, target)
    await client("GET", "a")

    await client(ending)

    assert message() == await target.heard()


async def test_a_resp3_client_is_told_that_its_target_has_closed(redis, client, other, target):
    await client("HELLO", 3)
    await redirect(client, target)
    await client("GET", "a")
    await close(redis, target)

    await other("SET", "a", 1)

    assert [b"tracking-redir-broken", target.id] == await client.heard()
    assert [b"invalidate", None] == await client.heard()


@pytest.mark.long
async def test_a_new_target_clears_its_cache_after_the_old_one_has_closed(redis, client, other, target):
    await redirect(client, target)
    await client("MGET", "a", "b")
    await close(redis, target)
    await other("SET", "a", 1)
    assert [b"on", b"broken_redirect"] == (await client("CLIENT", "TRACKINGINFO"))[1]
    successor = await listening(redis)

    await redirect(client, successor)

    assert message() == await successor.heard()
    await other("SET", "b", 1)
    assert message(b"b") == await successor.heard()


async def test_redirected_tracking_continues_after_hello_2(client, other, target):
    await redirect(client, target, "BCAST")
    await client("HELLO", 2)

    await other("SET", "a", 1)

    assert message(b"a") == await target.heard()


async def test_the_id_of_a_client_of_another_node_names_no_target(client, other):
    assert NO_TARGET == await client("CLIENT", "TRACKING", "ON", "REDIRECT", await other("CLIENT", "ID"))


async def test_redirect_needs_one_existing_client(client, target):
    on = "CLIENT", "TRACKING", "ON", "REDIRECT"

    assert NO_TARGET == await client(*on, 0)
    assert "ERR value is not an integer or out of range" == await client(*on, "me")
    assert "single other client" in await client(*on, target.id, "REDIRECT", target.id)
    assert -1 == await client("CLIENT", "GETREDIR")
