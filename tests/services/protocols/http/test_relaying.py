"""Tests what the two relays send, and to which servers."""

import asyncio
import json
from contextlib import asynccontextmanager, closing
from urllib.parse import parse_qsl

import pytest
from aiohttp import web

from mufakat_server.common import lookups
from mufakat_server.raft.admission.cluster_id import ClusterId
from mufakat_server.services.protocols.http.relaying import ANSWER_BYTES_MAX
from tests.helpers import serving
from tests.name_server import NameServer
from tests.services.protocols.http.stream.toys import toy_node

READY = b'{"ok": true, "id": "far"}'
POST = b"POST /relay/lock/echo%b HTTP/1.1\r\nContent-Length: 0"
HANDSHAKE = (
    b"GET /stream?node=far HTTP/1.1\r\nConnection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA=="
)


@asynccontextmanager
async def relay_to(readiness, status=200, host="127.0.0.1"):
    """Yields a node that relays to a fake server, and a queue of that server's requests other than checks."""
    requests = asyncio.Queue()

    async def respond(request):
        if request.path not in ("/health", "/readyz") or "Authorization" in request.headers:
            requests.put_nowait(request)
        return web.Response(body=readiness, status=status)

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", respond)
    async with serving(app) as far:
        address = f"{host}:{far.port}"
        async with toy_node(groups="queue", site=f"lock={address}", site_nodes=f"far={address}") as near:
            yield near, requests


async def relayed(*lines):
    """Returns the request that a relay sends for these raw lines."""
    async with relay_to(READY) as (near, requests), asyncio.timeout(10):
        _, writer = await asyncio.open_connection("127.0.0.1", near.client.port)
        with closing(writer):
            writer.write(b"\r\n".join([*lines, b"Host: localhost", b"", b""]))
            return await requests.get()


@pytest.mark.parametrize(
    ("start", "name"),
    [
        *((POST % b"", name) for name in ("Idempotency-Key", "Last-Event-ID", "Authorization")),
        *((HANDSHAKE, name) for name in ("Authorization", "Sec-WebSocket-Protocol")),
    ],
    ids=lambda each: each if isinstance(each, str) else each.split()[0].decode(),
)
async def test_header_that_is_not_utf8_does_not_become_a_valid_one(start, name):
    request = await relayed(start, f"{name}: mufakat,Müller".encode("latin-1"))

    assert request.headers[name] == "mufakat,M\N{REPLACEMENT CHARACTER}ller"


@pytest.mark.parametrize("query", ["key=M%FCller", "key=%C3%BC+%2B%26%2525", "key=%zz%4%31%"])
async def test_query_keeps_its_bytes(query):
    request = await relayed(POST % f"?{query}".encode())

    assert parse_qsl(request.rel_url.raw_query_string, encoding="latin-1") == parse_qsl(query, encoding="latin-1")


@pytest.mark.parametrize(
    ("body", "status"),
    [(b"ok", 200), (b"", 503), (b"<html>", 404), (b'{"ok": true}', 200), (b" " * ANSWER_BYTES_MAX + READY, 200)],
    ids=["text", "empty", "not found", "other JSON", "too long"],
)
async def test_another_program_on_the_port_of_a_node_gets_no_token(body, status):
    headers = {"Authorization": "Bearer token-of-a-client"}
    async with relay_to(body, status) as (near, requests):
        response = await near.client.post("/relay/lock/echo", json={}, headers=headers)
        async with near.client.ws_connect("/stream?node=far", headers=headers) as socket:
            ((_, _, refusal),) = await socket.receive_json()

        assert requests.empty()
        assert [(await response.json())["reason"], refusal["reason"]] == ["unreachable"] * 2


async def relayed_paths(near, requests):
    """Uses both relays, and returns the paths that have reached the server."""
    await near.client.post("/relay/lock/echo", json={})
    async with near.client.ws_connect("/stream?node=far") as socket:
        await socket.receive_json()
    return {requests.get_nowait().path for _ in range(requests.qsize())} - {"/status"}


@pytest.mark.parametrize(
    ("facts", "paths"),
    [
        ({"cluster": "ours"}, {"/lock/echo", "/stream"}),
        ({"cluster": None}, {"/lock/echo", "/stream"}),
        ({"id": "other"}, {"/lock/echo"}),
        ({"id": "other", "groups": {"cache": {}}}, set()),
        ({"cluster": "theirs", "site": {"queue": ["192.0.2.9:8000"]}}, set()),
        ({"cluster": "theirs", "site": {"queue": ["127.0.0.1:8000"]}}, {"/lock/echo", "/stream"}),
        ({"cluster": "theirs", "site": {"queue": ["127.0.0.1:8000"]}, "groups": {"lock": {}, "queue": {}}}, set()),
    ],
    ids=["wanted", "no id", "other node", "other group", "other cluster", "lists us", "has our group"],
)
async def test_only_the_wanted_node_gets_a_relayed_request(facts, paths):
    health = {"ok": True, "id": "far", "groups": {"lock": {}}, **facts}
    async with relay_to(json.dumps(health).encode()) as (near, requests):
        near.context.host_state.cluster = ClusterId("ours")

        assert await relayed_paths(near, requests) == paths


@pytest.mark.parametrize("fault", [NameServer.hang, NameServer.fail])
async def test_relays_work_while_the_name_server_is_down(fault, monkeypatch):
    monkeypatch.setattr(lookups, "LOOKUP_PAUSE_S", 0)
    monkeypatch.setattr(lookups, "LOOKUP_PATIENCE_S", 0.01)
    names = NameServer(far=["127.0.0.1"])
    async with relay_to(READY, host="far") as (near, requests):
        kept = near.context.host_state.lookups
        monkeypatch.setattr(kept, "_look_up", names.look_up)
        await kept.current("far")
        fault(names)

        assert await relayed_paths(near, requests) == {"/lock/echo", "/stream"}
        await kept.close()
