"""Tests the state that a connection keeps when `AUTH`, `HELLO` or `RESET` changes its token."""

import pytest
from structlog.testing import capture_logs

from tests.services.protocols.redis.token_tools import (
    ADMIN,
    CLIENT,
    LIMITED,
    LIMITED_ADMIN,
    OTHER,
    READER,
    connect_as,
    require_tokens,
)

ALL = [b"invalidate", None]


@pytest.fixture
async def admin(redis):
    require_tokens(redis)
    return await connect_as(redis, ADMIN)


@pytest.fixture
async def wide(redis, admin):
    """A RESP3 client whose token has no prefixes."""
    client = await connect_as(redis, CLIENT)
    await client("HELLO", 3)
    return client


@pytest.mark.parametrize("change", [("AUTH", LIMITED), ("HELLO", 3, "AUTH", "shop", LIMITED)], ids=["auth", "hello"])
@pytest.mark.parametrize("mode", [(), ("BCAST",), ("BCAST", "PREFIX", "o")], ids=["default", "bcast", "prefix"])
async def test_tracking_names_only_the_keys_of_the_new_token(admin, wide, change, mode):
    await wide("CLIENT", "TRACKING", "ON", *mode)
    await wide("MGET", "other:1", "own:1")

    await wide(*change)

    assert ALL == await wide.heard()
    await admin("SET", "other:1", 1)
    assert "PONG" == await wide("PING")
    await admin("SET", "own:1", 1)
    assert [b"invalidate", [b"own:1"]] == await wide.heard()


async def test_unsent_invalidations_are_dropped_with_the_old_token(wide):
    await wide("CLIENT", "TRACKING", "ON", "BCAST")

    await wide.together(("MULTI",), ("SET", "other:1", 1), ("AUTH", LIMITED), ("EXEC",))

    assert ALL == await wide.heard()
    assert "PONG" == await wide("PING")


@pytest.mark.parametrize(
    ("before", "after"), [(CLIENT, CLIENT), (CLIENT, READER), (LIMITED, LIMITED_ADMIN), (LIMITED, CLIENT)]
)
async def test_token_that_allows_the_same_keys_keeps_tracking_and_watches(redis, admin, before, after):
    client = await connect_as(redis, before)
    await client.together(("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("GET", "own:1"), ("WATCH", "own:2"))

    replies = await client.together(("AUTH", after), ("MULTI",), ("PING",), ("EXEC",))

    assert ["OK", "OK", "QUEUED", ["PONG"]] == replies
    await admin("SET", "own:1", 1)
    assert [b"invalidate", [b"own:1"]] == await client.heard()


async def test_tracking_follows_a_wider_token(redis, admin):
    client = await connect_as(redis, LIMITED)
    await client.together(("HELLO", 3), ("CLIENT", "TRACKING", "ON"), ("AUTH", CLIENT), ("GET", "other:1"))

    await admin("SET", "other:1", 1)

    assert [b"invalidate", [b"other:1"]] == await client.heard()


@pytest.mark.parametrize(("token", "prefixes"), [(OTHER, [b"other:"]), (CLIENT, [])], ids=["other", "wider"])
async def test_broadcast_without_a_prefix_follows_the_token(redis, admin, token, prefixes):
    client = await connect_as(redis, LIMITED)
    await client.together(("HELLO", 3), ("CLIENT", "TRACKING", "ON", "BCAST"))
    assert [b"own:"] == (await client("CLIENT", "TRACKINGINFO"))[b"prefixes"]

    await client("AUTH", token)

    if token == OTHER:
        assert ALL == await client.heard()
        await admin("SET", "own:1", 1)
    assert prefixes == (await client("CLIENT", "TRACKINGINFO"))[b"prefixes"]
    await admin("SET", "other:1", 1)
    assert [b"invalidate", [b"other:1"]] == await client.heard()


@pytest.mark.parametrize("first", [("PING",), ("RESET",)], ids=["auth", "reset"])
async def test_target_of_a_redirect_learns_no_key_outside_its_new_token(redis, admin, wide, first):
    target = await connect_as(redis, CLIENT)
    await wide("CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", await target("CLIENT", "ID"))
    await target.together(first, ("AUTH", LIMITED), ("HELLO", 3))

    await admin("SET", "other:1", 1)
    assert ALL == await target.heard()
    await admin("SET", "own:1", 1)
    assert [b"invalidate", [b"own:1"]] == await target.heard()


async def test_client_with_a_wider_token_reveals_no_key_to_its_target(redis, admin):
    client, target = await connect_as(redis, LIMITED), await connect_as(redis, LIMITED)
    await client("CLIENT", "TRACKING", "ON", "REDIRECT", (await target("HELLO", 3))[b"id"])
    await client.together(("AUTH", CLIENT), ("GET", "other:1"))

    await admin("SET", "other:1", 1)

    assert ALL == await target.heard()


async def test_subscriptions_deliver_only_the_channels_of_the_new_token(admin, wide):
    await wide("SUBSCRIBE", "other:news")
    await wide("SSUBSCRIBE", "other:news")
    await wide("PSUBSCRIBE", "o*")
    await wide("PSUBSCRIBE", "__key*")
    await admin("SET", "other:1", 1)

    await wide("AUTH", LIMITED)
    await admin.together(("DEL", "other:1"), ("PUBLISH", "other:news", 1), ("SPUBLISH", "other:news", 1))
    await admin("PUBLISH", "own:news", 2)

    assert [b"pmessage", b"o*", b"own:news", b"2"] == await wide.heard()


async def test_monitor_ends_with_its_token(redis, admin):
    monitor = await connect_as(redis, ADMIN)
    await monitor.together(("MONITOR",), ("AUTH", READER))

    await admin("SET", "other:1", 1)

    assert "PONG" == await monitor("PING")


async def test_exec_does_not_tell_whether_a_key_outside_the_new_token_has_changed(wide):
    replies = await wide.together(("WATCH", "other:1"), ("AUTH", LIMITED), ("MULTI",), ("PING",), ("EXEC",))

    assert ["OK", "OK", "OK", "QUEUED", None] == replies


async def test_transaction_is_recorded_under_the_token_that_ran_it(redis, admin, wide):
    await admin("CONFIG", "SET", "slowlog-log-slower-than", 0)

    with capture_logs() as logs:
        await wide.together(("MULTI",), ("AUTH", LIMITED), ("GET", "other:1"), ("FLUSHDB",), ("EXEC",))

    assert ["client"] == [each["token"] for each in logs if each.get("operation") == "FLUSHDB"]
    assert "other:1" in repr(await admin("SLOWLOG", "GET", -1))
    assert "other:1" not in repr(await wide("SLOWLOG", "GET", -1))
