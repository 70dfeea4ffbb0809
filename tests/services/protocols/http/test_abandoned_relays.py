"""Tests that the kernel does not deliver a relayed request after the relay has given it up."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from mufakat_server.services.protocols.http import request_relay
from mufakat_server.services.protocols.http.stream import relay
from tests.helpers import eventually, serving
from tests.packet_loss import bytes_on_the_way, drop_packets, needs_linux
from tests.services.protocols.http.stream.toys import toy_node

pytestmark = needs_linux


@asynccontextmanager
async def relay_to_lossy_node(monkeypatch):
    """Yields a relaying node and the port of its target, which loses all packets once it has passed the checks."""
    monkeypatch.setattr(relay, "CLOSE_SECONDS_MAX", 600)
    for module in (relay, request_relay):
        monkeypatch.setattr(module, "CONNECT_SECONDS_MAX", 30)

    async def serve(request):
        if request.path != "/health":
            drop_packets(request.get_extra_info("socket"))
        if request.path != "/stream":
            return web.json_response({"ok": True, "id": "far"})
        opened = web.WebSocketResponse()
        await opened.prepare(request)
        await opened.send_str("greeting")
        await opened.receive()
        return opened

    app = web.Application()
    app.router.add_get("/{path:.*}", serve)
    async with serving(app) as far:
        address = f"127.0.0.1:{far.port}"
        async with toy_node(groups="queue", site=f"lock={address}", site_nodes=f"far={address}") as near:
            try:
                yield near, far.port
            finally:
                for connection in tuple(far.server.runner.open_connections()):
                    connection.transport.abort()


@pytest.mark.parametrize("ending", ["the client leaves", "the node stops"])
async def test_lost_request_is_discarded(monkeypatch, ending):
    async with relay_to_lossy_node(monkeypatch) as (near, port):
        asking = asyncio.ensure_future(near.client.post("/relay/lock/echo", json={"text": "x" * 5_000}))
        await eventually(lambda: bytes_on_the_way(port) > 5_000)

        asking.cancel() if ending == "the client leaves" else await near.leave()

        await eventually(lambda: not bytes_on_the_way(port), within_s=5)
        await asyncio.wait([asking])


@pytest.mark.parametrize("ending", ["the client resets", "the node stops"])
async def test_lost_frame_is_discarded(monkeypatch, ending):
    async with relay_to_lossy_node(monkeypatch) as (near, port):
        opened = await near.client.ws_connect("/stream?node=far")
        await opened.receive()
        await opened.send_str("x" * 5_000)
        await eventually(lambda: bytes_on_the_way(port) > 5_000)

        opened._writer.transport.abort() if ending == "the client resets" else await near.leave()

        await eventually(lambda: not bytes_on_the_way(port), within_s=5)
