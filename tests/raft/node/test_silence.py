"""Tests that a stream is closed in time when its packets are silently dropped."""

import asyncio
import socket
import sys

import pytest
from aiohttp import web

from mufakat_server.common.net.keepalive import break_on_silence, unacknowledged_bytes
from mufakat_server.raft.core.messages import AppendEntries
from mufakat_server.raft.transport import stream as stream_module
from mufakat_server.raft.transport import timeouts
from mufakat_server.raft.transport.client import PeerLink
from mufakat_server.raft.transport.stream import BINARY, SILENCE_MS
from tests.helpers import eventually, serving
from tests.raft.node.peer_stubs import Receiver, linked
from tests.raft.node.stream_wire import Wire
from tests.tiers import needs_user_timeout


class DeafPeer:
    """A listener that accepts streams but sends nothing on them, not even pongs."""

    def __init__(self) -> None:
        self.streams = self.posts = 0
        self.app = web.Application()
        self.app.router.add_get("/raft/stream", self._stream)
        self.app.router.add_post("/raft/lock/{operation}", self._post)

    async def _stream(self, request: web.Request) -> web.WebSocketResponse:
        self.streams += 1
        stream = web.WebSocketResponse(autoping=False)
        await stream.prepare(request)
        async for _ in stream:
            pass
        return stream

    async def _post(self, request: web.Request) -> web.Response:
        self.posts += 1
        return web.Response(status=503)


async def beat(link: PeerLink) -> None:
    """Sends heartbeats until cancelled."""
    number = 0
    while True:
        number += 1
        link.send("lock", AppendEntries("b", "a", 1, number, 0, 0, 0))
        link.flush()
        await asyncio.sleep(0.02)


@pytest.mark.long
async def test_stream_is_closed_if_pings_get_no_reply(monkeypatch):
    """Pings detect a silent peer on every operating system."""
    monkeypatch.setattr(stream_module, "PING_SECONDS", 0.2)
    watched = set()
    for name in ("probe_when_quiet", "break_on_silence"):
        monkeypatch.setattr(timeouts, name, lambda connection, silence_ms, name=name: watched.add((name, silence_ms)))
    group, peer = Receiver(), DeafPeer()
    async with serving(peer.app) as listener, linked(listener.port, group) as link:
        beating = asyncio.create_task(beat(link))
        await eventually(lambda: group.lost and peer.streams > 1 and peer.posts)
        beating.cancel()
        await asyncio.gather(beating, return_exceptions=True)

    # The link also sets socket options, so that the kernel can detect the silence sooner.
    assert watched == {("probe_when_quiet", SILENCE_MS), ("break_on_silence", SILENCE_MS)}


async def test_ping_that_is_still_in_the_send_buffer_does_not_time_out(monkeypatch):
    """On a slow network, the kernel's buffer may take longer to drain than the ping interval."""
    wire, in_kernel = Wire(), [0]
    monkeypatch.setattr(stream_module, "unacknowledged_bytes", lambda connection: in_kernel[0])
    stream = stream_module.Stream(wire, lambda *_: True, is_initiator=True)

    stream.write(BINARY, bytes(1_000))
    stream._ping()
    stream.write(BINARY, bytes(1_000))
    open_after = []
    for in_kernel[0] in (1_900, 1_100, 900, 900):
        # The ping arrives between the second and third check, and then gets the normal time for its pong.
        stream._ping()
        open_after.append(not stream.ended.done())
    stream.connection_lost(None)

    assert open_after == [True, True, True, False]
    assert wire.closed
    assert isinstance(stream.ended.result(), TimeoutError)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports unacknowledged bytes")
def test_kernel_reports_the_unacknowledged_bytes():
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as connection,
    ):
        before = unacknowledged_bytes(connection)
        connection.setblocking(False)
        with pytest.raises(BlockingIOError):
            while True:
                # The other side never reads.
                connection.send(bytes(1 << 20))

        assert before == 0
        assert unacknowledged_bytes(connection) > 0
    assert unacknowledged_bytes(None) == 0


@needs_user_timeout
async def test_break_on_silence_sets_the_tcp_timeout_and_keepalive_options():
    with socket.socket() as connection:
        break_on_silence(connection, 1_500)

        assert 1_500 == connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        assert 2 == connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)


@needs_user_timeout
def test_timeouts_of_open_streams_and_of_requests_follow_the_factor():
    scaled = timeouts.PeerTimeouts()
    with socket.socket() as closed, socket.socket() as kept, scaled.watching(closed), scaled.watching(kept):
        closed.close()
        for factor in (3, 1):
            scaled.scale(factor)

            assert kept.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == factor * SILENCE_MS
            assert scaled.for_request(2).total == factor * 2
