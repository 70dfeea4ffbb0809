"""Leases that were given to callers who never heard of them: they go back, whatever was lost on the way."""

import asyncio
import socket
from collections.abc import Callable
from typing import Any

from aiohttp import web

from mufakat_server.common.web import has_hung_up
from mufakat_server.raft.errors import NoLeader, Stopping
from mufakat_server.services.cache.local.filling import FillLines
from mufakat_server.services.cache.replicated.commands import Fill
from mufakat_server.services.http import routes
from mufakat_server.services.replicated import cancellations as withdrawals
from tests.helpers import eventually
from tests.services.cluster import Cluster


def lines(cluster: Cluster, node: str = "node1") -> FillLines:
    return cluster.hosts[node].parts[FillLines]


def token(cluster: Cluster, key: str = "k") -> int | None:
    """Of the lease that stands."""
    return cluster.replica().machine.inner.lease_token(key)


async def test_a_client_that_is_gone_when_its_answer_is_written_leaves_no_lease(cluster):
    """Goal: the handler has its answer, and there is no connection any more to write it to. The server
    does not cancel handlers here, so this one finds out by itself, as in the turn in which both fall together."""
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
    assert lines(cluster)._given == {}


async def test_a_client_that_hangs_up_just_before_its_answer_is_written_leaves_no_lease(cluster, monkeypatch):
    """Goal: the event loop has not come to hear of it, as under load, and the answer could be written: to nobody."""
    server = cluster.clients["node1"].server
    with socket.create_connection((server.host, server.port)) as client:

        def hang_up_and_look(request: web.Request, ask: Callable[[Any], bool]) -> bool:
            client.close()
            return has_hung_up(request, ask)

        monkeypatch.setattr(routes, "has_hung_up", hang_up_and_look)
        client.sendall(b"GET /cache/read?key=k&wait=30 HTTP/1.1\r\nHost: localhost\r\n\r\n")

        await eventually(lambda: cluster.log.index == 2)

    assert token(cluster) is None


async def test_a_question_that_is_decided_after_its_callers_were_told_gives_its_lease_back(cluster):
    """Goal: "or later" of an unknown outcome: the entry is applied when nobody asks any more."""
    cluster.log.apply(Fill("k", "node1", 300_000, "node1:boot", ""))

    assert token(cluster) == 1
    await eventually(lambda: token(cluster) is None)


async def test_what_many_callers_leave_behind_goes_back_in_few_entries(cluster):
    """Goal: a mass disconnect costs its leader entries by the thousand leases, and not by the lease."""
    cluster.log.way = asyncio.Event()
    keys = [f"k{number}" for number in range(300)]
    callers = [asyncio.create_task(lines(cluster).read(key, lease_ms=300_000, wait_s=30)) for key in keys]
    await eventually(lambda: cluster.log.index == len(keys))
    for caller in callers:
        caller.cancel()
    await asyncio.gather(*callers, return_exceptions=True)

    cluster.log.way.set()

    await eventually(lambda: cluster.metric("cache_fill_leases") == 0)
    assert cluster.log.index <= len(keys) + 3


async def test_leases_that_a_snapshot_brings_and_nobody_has_go_back(cluster):
    """Goal: the entries that told this node of its leases lie in what the snapshot skipped."""
    kept = await cluster.post("/cache/get", {"key": "kept", "lease_ttl": 300})

    with cluster.replica().behind_a_snapshot():
        cluster.log.apply(Fill("lost", "node1", 300_000, "node1:boot", ""))
        cluster.log.apply(Fill("others", "node2", 300_000, "node2:before", ""))

    await eventually(lambda: token(cluster, "lost") is None)
    assert (token(cluster, "kept"), token(cluster, "others")) == (kept["lease"], 3)


async def test_a_node_that_has_closed_does_not_go_on_trying(cluster):
    answer = await lines(cluster).read("k", lease_ms=300_000, wait_s=0)
    cluster.log.broken = Stopping("stopping")
    cluster.replica().close(cluster.log.broken)

    lines(cluster).take_back("k", answer["lease"])

    await eventually(lambda: not cluster.hosts["node1"].background)
    assert token(cluster) == 1


async def test_a_node_that_stops_answers_its_callers_at_once_and_gives_their_leases_back(cluster, monkeypatch):
    """Goal: a question is under way and leadership changes hands just then; no lease is left behind."""
    monkeypatch.setattr(withdrawals, "RETRY_S", 0.01)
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
    await eventually(lambda: len(lines(cluster)._owed) == 2)
    cluster.log.broken = None

    await leaving
    assert (token(cluster), token(cluster, "l")) == (None, None)
