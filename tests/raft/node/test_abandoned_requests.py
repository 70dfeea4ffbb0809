"""Tests that the kernel does not deliver a request to a peer after this node has given it up."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from mufakat_server.raft.messaging.peer_messages import Forward
from mufakat_server.raft.transport.client import PeerLink
from mufakat_server.raft.transport.identity import NODE_HEADER
from mufakat_server.raft.transport.timeouts import PeerTimeouts
from tests.helpers import eventually, serving
from tests.packet_loss import bytes_on_the_way, drop_packets, needs_linux
from tests.raft.node.peer_stubs import Receiver, linked

#: The kernel does not end a silent stream by itself during a test.
SILENCE_MS = 600_000


@asynccontextmanager
async def link_to_lossy_peer(*, loses: bool = True) -> AsyncIterator[tuple[PeerLink, int, list[bytes]]]:
    """Yields the link, the peer's port and its frames. Each connection loses all packets after one request."""
    frames: list[bytes] = []

    async def serve(request: web.Request) -> web.StreamResponse:
        response = web.WebSocketResponse() if request.method == "GET" else web.Response()
        response.headers[NODE_HEADER] = "a"
        if loses:
            drop_packets(request.get_extra_info("socket"))
        await response.prepare(request)
        if isinstance(response, web.WebSocketResponse):
            frames.extend([message.data async for message in response])
        return response

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", serve)
    async with serving(app) as peer:
        try:
            async with linked(peer.port, Receiver(), timeouts=PeerTimeouts(SILENCE_MS)) as link:
                link.on_peer_streams(1)
                await eventually(lambda: link.connected)
                yield link, peer.port, frames
        finally:
            for connection in tuple(peer.server.runner.open_connections()):
                connection.transport.abort()


def forward(link: PeerLink) -> None:
    assert link.send("lock", Forward("b", "a", 1, (b"an old write",)))
    link.flush()


@needs_linux
@pytest.mark.long
@pytest.mark.parametrize("ending", ["the request fails", "the node stops"])
async def test_lost_command_is_discarded(ending):
    async with link_to_lossy_peer() as (link, port, _):
        forward(link)
        await eventually(lambda: link._stream.is_stalled)
        assert bytes_on_the_way(port)

        link.give_up() if ending == "the request fails" else await link.close()

        await eventually(lambda: not bytes_on_the_way(port), within_s=5)


async def test_working_stream_outlasts_a_failed_request_and_delivers_its_last_message():
    async with link_to_lossy_peer(loses=False) as (link, _, frames):
        forward(link)

        link.give_up()
        await link.close()

        await eventually(lambda: any(b"an old write" in frame for frame in frames if isinstance(frame, bytes)))


@needs_linux
@pytest.mark.parametrize("size", [10, 12 << 20])
async def test_lost_post_is_discarded(size):
    async with link_to_lossy_peer() as (link, port, _):
        await link.inquire("lock", b"")
        asking = asyncio.create_task(link.inquire("lock", bytes(size), 600))
        await eventually(lambda: bytes_on_the_way(port) >= 10)

        asking.cancel()

        await eventually(lambda: not bytes_on_the_way(port), within_s=5)
