"""Tests that a node returns a fill lease (the right to compute an absent value) if no caller receives it."""

import asyncio
import socket
from collections.abc import Callable
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from mufakat_server.common.net.json_bodies import has_hung_up
from mufakat_server.raft.errors import NoLeader, Stopping
from mufakat_server.services.base.replicated import cancellations
from mufakat_server.services.cache.replicated.commands import Fill
from mufakat_server.services.protocols.http import routes
from mufakat_server.services.simulation.world import mufakat_world
from tests.helpers import eventually
from tests.services.cache.tools import coordinator
from tests.services.cluster import Cluster
from tests.tiers import needs_pollrdhup


def token(cluster: Cluster, key: str = "k") -> int | None:
    """Returns the token of the key's current lease, or None."""
    return cluster.replica().machine.inner.store.lease_token(key)


async def test_lease_is_returned_if_the_connection_closes_before_the_response(cluster):
    """Without handler cancellation, the handler must notice the disconnect, as when both events coincide."""
    cluster.log.way = asyncio.Event()
    server = cluster.clients["node1"].server
    server.runner.server.handler_cancellation = False
    _, writer = await asyncio.open_connection(server.host, server.port)
    body = b'{"key":"k","wait":30}'
    writer.write(
        b"POST /cache/get HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        b"Content-Length: %d\r\n\r\n%b" % (len(body), body)
    )
    await eventually(lambda: token(cluster) == 1)
    writer.close()
    await eventually(lambda: all(each.transport is None for each in server.runner.server.connections))

    cluster.log.way.set()

    await eventually(lambda: cluster.log.index == 2)
    assert token(cluster) is None
    assert coordinator(cluster)._held_leases == {}


@needs_pollrdhup
async def test_lease_is_returned_if_the_client_hangs_up_just_before_the_write(cluster, monkeypatch):
    """Under load, the event loop may not have noticed the disconnect yet, so the write itself would succeed."""
    server = cluster.clients["node1"].server
    with socket.create_connection((server.host, server.port)) as client:

        def hang_up_and_look(request: web.Request, ask: Callable[[Any], bool]) -> bool:
            client.close()
            return has_hung_up(request, ask)

        monkeypatch.setattr(routes, "has_hung_up", hang_up_and_look)
        client.sendall(b"GET /cache/read?key=k&wait=30 HTTP/1.1\r\nHost: localhost\r\n\r\n")

        await eventually(lambda: cluster.log.index == 2)

    assert token(cluster) is None


@pytest.mark.catches("lease_that_no_caller_has_stays", "lease_to_nobody_counts_as_told")
async def test_another_caller_gets_the_lease_of_an_undelivered_response(cluster):
    undelivered = await coordinator(cluster).read("k", lease_ms=300_000, wait_s=0)

    coordinator(cluster).undo("k", undelivered["lease"])
    await eventually(lambda: not cluster.hosts["node1"].background)

    assert "lease" in await cluster.post("/cache/get", {"key": "k", "lease_ttl": 300}, "node2")


async def test_lease_from_a_fill_that_is_applied_late_is_returned(cluster):
    """After an unknown outcome, the entry may be applied when no caller is waiting any more."""
    cluster.log.apply(Fill("k", "node1", 300_000, "node1:boot", ""))

    assert token(cluster) == 1
    await eventually(lambda: token(cluster) is None)


async def test_leases_of_many_disconnected_callers_are_returned_in_few_entries(cluster):
    """A mass disconnect must not cost one log entry per lease."""
    cluster.log.way = asyncio.Event()
    keys = [f"k{number}" for number in range(300)]
    callers = [asyncio.create_task(coordinator(cluster).read(key, lease_ms=300_000, wait_s=30)) for key in keys]
    await eventually(lambda: cluster.log.index == len(keys))
    for caller in callers:
        caller.cancel()
    await asyncio.gather(*callers, return_exceptions=True)

    cluster.log.way.set()

    await eventually(lambda: cluster.metric("cache_fill_leases") == 0)
    assert cluster.log.index <= len(keys) + 3


async def test_leases_from_a_snapshot_are_returned_if_they_have_no_caller(cluster):
    """The snapshot skips the entries that granted the leases to this node."""
    kept = await cluster.post("/cache/get", {"key": "kept", "lease_ttl": 300})

    with cluster.replica().behind_a_snapshot():
        cluster.log.apply(Fill("lost", "node1", 300_000, "node1:boot", ""))
        cluster.log.apply(Fill("others", "node2", 300_000, "node2:before", ""))

    await eventually(lambda: token(cluster, "lost") is None)
    assert (token(cluster, "kept"), token(cluster, "others")) == (kept["lease"], 3)


async def test_closed_node_stops_retrying_to_return_a_lease(cluster):
    answer = await coordinator(cluster).read("k", lease_ms=300_000, wait_s=0)
    cluster.log.broken = Stopping("stopping")
    cluster.replica().close(cluster.log.broken)

    coordinator(cluster).undo("k", answer["lease"])

    await eventually(lambda: not cluster.hosts["node1"].background)
    assert token(cluster) == 1


async def test_stopping_node_responds_at_once_and_returns_its_leases(cluster, monkeypatch):
    """No lease is leaked, even if the leader changes while a `Fill` is in progress."""
    monkeypatch.setattr(cancellations, "RETRY_S", 0.01)
    cluster.log.way = asyncio.Event()
    bodies = [{"key": key, "wait": 300} for key in ("k", "l")]
    asked = [asyncio.create_task(cluster.post("/cache/get", body, status=503)) for body in bodies]
    await eventually(lambda: cluster.metric("cache_fill_leases") == 2)

    cluster.replica().close(Stopping("stopping"))
    assert [(await each)["reason"] for each in asked] == ["stopping"] * 2
    assert (await cluster.post("/cache/get", {"key": "late", "wait": 300}, status=503))["reason"] == "stopping"
    leaving = cluster.replica().leave()
    await asyncio.sleep(0)
    cluster.log.broken = NoLeader("changing hands")
    cluster.log.way.set()
    await eventually(lambda: len(coordinator(cluster)._to_return) == 2)
    cluster.log.broken = None

    await leaving
    assert (token(cluster), token(cluster, "l")) == (None, None)


@pytest.mark.long
def test_retry_on_another_node_keeps_its_lease_while_the_first_node_starts():
    """A client calls a node that has not applied its log yet, disconnects, and gets the lease from another node.

    The first node later receives the same lease, but has no caller for it. It must return only its own grant.
    """
    body = {"key": "k", "lease_ttl": 20, "wait": 5}
    claim = {"Idempotency-Key": "of both"}
    with mufakat_world(seed=3, groups=("cache",)) as world:
        world.sleep(2)
        leader = world.leader("cache")
        assert leader is not None
        late = next(node for node in world.nodes.values() if node is not leader)
        late.stop()
        world.sleep(2)
        for node in world.nodes.values():
            if node is not late:
                world.network.link(late.host, node.host).delay_us = (50_000, 80_000)

        async def ask_and_leave(session: aiohttp.ClientSession) -> None:
            late.start()
            while True:
                try:
                    async with asyncio.timeout(0.01):
                        await session.post(world.url(late.name) + "/cache/get", json=body, headers=claim)
                except aiohttp.ClientConnectionError:
                    await asyncio.sleep(0.001)
                except TimeoutError:
                    return

        async def fill() -> dict[str, object]:
            async with aiohttp.ClientSession() as session:
                url = world.url(leader.name)
                asked = session.post(url + "/cache/get", json=body, headers=claim)
                _, told = await asyncio.gather(ask_and_leave(session), asked)
                lease = (await told.json())["lease"]
                await asyncio.sleep(2)
                put = await session.post(url + "/cache/put", json={"key": "k", "val": 1, "lease": lease})
                return await put.json()

        assert world.run(fill())["ok"]


async def test_leases_of_long_keys_are_returned_in_several_entries(cluster):
    to_return, index = coordinator(cluster)._to_return, cluster.log.index
    keys = [f"{number}{'k' * 48_000}" for number in range(200)]

    for key in keys:
        to_return.add(key, (key, 1, 1))
    await eventually(lambda: not to_return)

    assert cluster.log.index - index > 2
