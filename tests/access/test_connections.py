"""Tests the list of a node's client connections, and closing them."""

import asyncio

import pytest

from mufakat_server.common.net.connection_usage import RATE_SECONDS, Usage
from tests.access.tools import ADMIN, CLIENT, LIMITED, OWN, Site
from tests.helpers import eventually

pytestmark = pytest.mark.long


async def listed(site, **query):
    return (await site.ask(ADMIN, "admin.connections", **query))["connections"]


@pytest.mark.cluster
@pytest.mark.parametrize("node", ["node3"])
async def test_list_shows_each_protocol_with_its_user_and_requests(cluster, node, site):
    web, sqs = Site(cluster, node), Site(cluster, node)
    redis = await web.redis(LIMITED)
    await redis.together(("client", "setname", "worker-7"), ("set", f"{OWN}counted", 1), *[("ping",)] * 30)
    await redis("GET", f"{OWN}counted")
    for _ in range(3):
        await web.stream(CLIENT, "node.status")
        await web.ask(LIMITED, "lock.status", key=f"{OWN}a")
    await sqs.sqs(CLIENT, "ListQueues")

    rows = await listed(site)
    found = {(row["protocol"], row["user"], row["requests"]) for row in rows}
    await web.close(), await sqs.close()

    assert found >= {("redis", LIMITED.name, 34), ("http", LIMITED.name, 3), ("sqs", "client", 1)}
    assert any(row[:2] == ("stream", "client") and row[2] > 3 for row in found)
    assert (rows[0]["name"], rows[0]["address"].partition(":")[0]) == ("worker-7", "127.0.0.1")
    assert "aiohttp" in rows[1]["name"]


@pytest.mark.cluster
async def test_closing_ends_one_connection_and_is_audited(site):
    closed, kept = await site.redis(CLIENT), await site.redis(CLIENT)
    await closed("client", "setname", "to-be-closed")
    (row,) = await listed(site, contains="To-Be-CLOSED")

    response = await site.ask(ADMIN, "admin.close_connection", id=row["id"])

    assert response == {"ok": True, "address": row["address"], "user": "client"}
    with pytest.raises((ConnectionError, asyncio.IncompleteReadError)):
        await closed("ping")
    assert await kept("ping") == "PONG"
    assert (await site.ask(ADMIN, "admin.close_connection", id=row["id"]))["reason"] == "no_such_connection"
    done, refused = site.audit_lines()[-2:]
    assert (done["response"], refused["result"]) == (response, "no_such_connection")


@pytest.mark.cluster
async def test_closing_a_stream_ends_its_wait_for_a_lock(site):
    key = f"{OWN}waited"
    await site.ask(CLIENT, "lock.acquire", key=key, client_id="holder")
    socket = await site.socket(LIMITED)
    await socket.send_json([[1, "lock.acquire", {"key": key, "client_id": "waiter", "wait": 60}]])

    async def has_waiters(count):
        return (await site.ask(CLIENT, "lock.status", key=key))["queue_length"] == count

    await eventually(lambda: has_waiters(1))
    (row,) = await listed(site, contains=f"stream {LIMITED.name}")
    await site.ask(ADMIN, "admin.close_connection", id=row["id"])

    await eventually(lambda: has_waiters(0))


def test_rate_is_that_of_the_last_interval():
    usage = Usage("redis", 100.0)
    usage.requests = 50
    assert usage.per_s == 50 / RATE_SECONDS

    usage.measure(100 + RATE_SECONDS)
    usage.requests += 5
    usage.measure(101 + RATE_SECONDS)
    assert usage.per_s == 50 / RATE_SECONDS

    usage.measure(100 + 2 * RATE_SECONDS)
    assert usage.per_s == 5 / RATE_SECONDS
