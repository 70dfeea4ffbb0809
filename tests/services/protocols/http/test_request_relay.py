"""Tests `/relay/`, through which a node forwards HTTP requests for a group that it does not host."""

import asyncio
import gzip
import socket
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from mufakat_server.services.protocols.http import request_relay
from tests.helpers import eventually, serving
from tests.services.protocols.http.stream.toys import toy_node

TOKENS = "client:token-of-a-client,reader:token-of-a-reader"
READY, NOT_READY = {"ok": True, "id": "far"}, {"ok": False, "reason": "not_ready"}


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    """Extends the connect timeout, so that a node on a busy host is not reported as unreachable."""
    monkeypatch.setattr(request_relay, "CONNECT_SECONDS_MAX", 30.0)


@pytest.fixture
def dead():
    """Yields an address that refuses connections."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


@asynccontextmanager
async def pair(dead, **settings):
    """Yields a queue node and a lock node. The queue node also knows a dead lock node."""
    async with toy_node(**settings) as far:
        # A toy node has no `/readyz`.
        async def status(_self, _session, _request, _group, origin):
            return 200 if origin.endswith(f":{far.client.port}") else None

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(request_relay.RequestRelay, "_status", status)
            async with toy_node(groups="queue", site=f"lock={dead},127.0.0.1:{far.client.port}", **settings) as near:
                yield near, far


@asynccontextmanager
async def in_front_of(handler, ready):
    """Yields a queue node whose only lock node is a fake with these handlers for `/lock/echo` and the checks."""
    app = web.Application()
    app.add_routes([web.post("/lock/echo", handler), web.get("/readyz", ready), web.get("/health", ready)])
    async with serving(app) as far, toy_node(groups="queue", site=f"lock=127.0.0.1:{far.port}") as near:
        yield near


async def test_relay_forwards_the_request_and_the_plain_path_still_names_the_addresses(dead):
    async with pair(dead) as (near, far):
        relayed = await near.client.post("/relay/lock/echo", json={"text": "é"})
        rejected = await near.client.post("/relay/lock/echo", json={"other": 1})
        plain = await near.client.post("/lock/echo", json={})
        packed = gzip.compress(b'{"text": "' + b"a" * 1000 + b'"}')
        headers = {"Content-Type": "application/json", "Content-Encoding": "gzip"}
        unpacked = await near.client.post("/relay/lock/echo", data=packed, headers=headers)

        assert (relayed.status, await relayed.json()) == (200, {"ok": True, "text": "é"})
        assert (rejected.status, (await rejected.json())["reason"]) == (400, "bad_request")
        assert (plain.status, (await plain.json())["addresses"]) == (404, [dead, f"127.0.0.1:{far.client.port}"])
        assert unpacked.status in (400, 415)
        assert (await far.client.post("/relay/lock/echo", json={})).status == 404


async def test_document_names_the_relay_only_for_other_groups(dead):
    async with pair(dead) as (near, far):
        here, there = [await (await each.client.get("/openapi.json")).json() for each in (far, near)]

    assert "servers" not in here["paths"]["/lock/echo"]["post"]
    assert [each["url"] for each in there["paths"]["/lock/echo"]["post"]["servers"]] == ["./relay"]


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Authorization": "Bearer token-of-a-client"}, 200),
        ({"Authorization": "Bearer token-of-a-reader"}, 403),
        ({}, 401),
        ({"Authorization": "Bearer token-of-a-client", "Origin": "http://other.example"}, 403),
        ({"Authorization": "Bearer token-of-a-client", "Sec-Fetch-Site": "cross-site"}, 403),
    ],
)
async def test_relay_checks_the_token_and_the_origin(dead, headers, status):
    async with pair(dead, auth_tokens=TOKENS) as (near, _):
        assert (await near.client.post("/relay/lock/echo", json={}, headers=headers)).status == status


async def test_disconnect_cancels_the_relayed_request(dead):
    async with pair(dead) as (near, far):
        waiting = asyncio.ensure_future(near.client.post("/relay/lock/wait", json={}))
        await eventually(lambda: far.toys.waiting == 1)

        waiting.cancel()

        await eventually(lambda: far.toys.withdrawn == 1)


async def test_shutdown_answers_a_waiting_request(dead):
    async with pair(dead) as (near, far):
        waiting = asyncio.ensure_future(near.client.post("/relay/lock/wait", json={}))
        await eventually(lambda: far.toys.waiting == 1)

        await near.leave()

        assert (await waiting).status == 504
        await eventually(lambda: far.toys.withdrawn == 1)


async def test_unreachable_group_is_reported_with_its_addresses(dead):
    async with toy_node(groups="queue", site=f"lock={dead}") as near:
        response = await near.client.post("/relay/lock/echo", json={})

        assert response.status == 503
        detail = f"This node cannot reach a node of `lock` at {dead}; check that the nodes are running."
        assert (await response.json())["detail"] == detail


async def test_node_that_is_not_ready_gives_its_own_error():
    async def unready(request):
        return web.json_response({**NOT_READY, "key": request.headers.get("Idempotency-Key")}, status=503)

    async with in_front_of(unready, unready) as near:
        response = await near.client.post("/relay/lock/echo", json={}, headers={"Idempotency-Key": "k"})

        assert (response.status, await response.json()) == (503, {**NOT_READY, "key": "k"})


async def test_node_that_stops_responding_makes_the_outcome_unknown(monkeypatch):
    monkeypatch.setattr(request_relay, "PROBE_SECONDS", 0.01)
    frozen = asyncio.Event()

    async def freeze(request):
        frozen.set()
        monkeypatch.setattr(request_relay, "CONNECT_SECONDS_MAX", 0.01)
        await asyncio.Future()

    async def ready(request):
        return await freeze(request) if frozen.is_set() else web.json_response(READY)

    async with in_front_of(freeze, ready) as near:
        response = await near.client.post("/relay/lock/echo", json={})

        assert (response.status, (await response.json())["reason"]) == (504, "outcome_unknown")
