"""Tests the HTTP fast path (common/net/http_connection.py), which handles requests before they reach the aiohttp
application.

Ordering, timeouts and shutdown must work the same as for requests that the application handles.
"""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from random import Random

import pytest
from aiohttp import web
from aiohttp.http import RawRequestMessage
from aiohttp.test_utils import TestServer
from aiohttp.web_protocol import RequestHandler

from mufakat_server.common.net.http_connection import (
    HEAD_BYTES_MAX,
    SMALL_BODY_BYTES_MAX,
    FastHandler,
    HttpConnection,
)
from tests.helpers import eventually, serving

HEAD = b"Host: localhost\r\n"


class Served:
    """Handles `/direct...` on the fast path and all other paths in the application. Each response contains the
    path, the kind of handler and the request body."""

    node: TestServer

    def connections(self) -> list[HttpConnection]:
        return self.node.runner.server.connections

    def __init__(self) -> None:
        self.go_on = asyncio.Event()
        self.waiting = self.cancelled = 0
        self.app = web.Application()
        self.app.router.add_route("*", "/{path:.*}", self.ordinary)

    def find(self, message: RawRequestMessage, body_bytes: int) -> FastHandler | None:
        return self.direct if message.path.startswith("/direct") else None

    async def direct(self, connection: HttpConnection, message: RawRequestMessage, body: bytes) -> None:
        if message.path.endswith("/wait"):
            self.waiting += 1
            try:
                await self.go_on.wait()
            except asyncio.CancelledError:
                self.cancelled += 1
                raise
        if message.path.endswith("/cancelled"):
            raise asyncio.CancelledError
        if message.path.endswith("/fails"):
            raise RuntimeError("for this test")
        size = 16 << 20 if message.path.endswith("/large") else 0
        said = f"{message.path} directly {body.decode()};".encode() + bytes(size)
        await connection.send(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(said), said))

    async def ordinary(self, request: web.Request) -> web.Response:
        return web.Response(body=f"{request.path} by the application {await request.text()};".encode())


@asynccontextmanager
async def connected(**bounds: float) -> AsyncIterator[tuple[Served, asyncio.StreamReader, asyncio.StreamWriter]]:
    """Starts the server and yields it with a raw client connection."""
    served = Served()
    async with serving(served.app, served.find, **bounds) as client:
        served.node = client.server
        reader, writer = await asyncio.open_connection(client.host, client.port)
        yield served, reader, writer
        writer.close()


class Closing:
    """A fake transport that is closing but still has data to send."""

    def __init__(self, transport: asyncio.Transport) -> None:
        self.close = transport.close

    def is_closing(self) -> bool:
        return True


async def answers(reader: asyncio.StreamReader, count: int) -> list[str]:
    """Reads `count` responses and returns their bodies."""
    said = []
    for _ in range(count):
        head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 20)
        length = int(head.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0])
        said.append((await reader.readexactly(length)).decode())
    return said


def post(path: bytes, body: bytes = b"") -> bytes:
    return b"POST %b HTTP/1.1\r\n%bContent-Length: %d\r\n\r\n%b" % (path, HEAD, len(body), body)


async def test_responses_keep_their_order_across_both_paths() -> None:
    """Requests that arrive during a fast path request must wait for it."""
    async with connected() as (served, reader, writer):
        writer.write(post(b"/direct/1", b"a"))
        first = await answers(reader, 1)
        writer.write(post(b"/direct/wait", b"b"))
        await eventually(lambda: served.waiting)
        writer.write(post(b"/2", b"c") + post(b"/direct/3", b"d"))
        await asyncio.sleep(0)
        served.go_on.set()
        then = await answers(reader, 3)
        writer.write(post(b"/direct/4") + post(b"/direct/5"))
        together = await answers(reader, 2)
        writer.write(post(b"/direct/6"))
        last = await answers(reader, 1)

    assert first == ["/direct/1 directly a;"]
    # If several requests are queued, aiohttp handles them one by one.
    assert then == ["/direct/wait directly b;", "/2 by the application c;", "/direct/3 by the application d;"]
    assert together == ["/direct/4 by the application ;", "/direct/5 by the application ;"]
    assert last == ["/direct/6 directly ;"]


async def test_a_body_sent_after_its_headers_uses_the_fast_path() -> None:
    """Most clients write the headers and the body separately."""
    async with connected() as (served, reader, writer):
        for body in (b"first", b"second"):
            head = post(b"/direct", body).removesuffix(body)
            writer.write(head)
            await eventually(lambda: any(each._messages for each in served.connections()))
            writer.write(body[:3])
            await asyncio.sleep(0)
            writer.write(body[3:])

            assert await answers(reader, 1) == [f"/direct directly {body.decode()};"]


async def test_a_repeated_request_head_is_not_parsed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients send the same headers with every request. Parsing them took a fifth of the time of a read."""
    parsed = []
    parse = RequestHandler.data_received
    monkeypatch.setattr(RequestHandler, "data_received", lambda self, data: (parsed.append(data), parse(self, data)))
    monkeypatch.setattr("mufakat_server.common.net.http_connection._heads", {})
    async with connected() as (_, reader, writer):
        for body in (b"first", b"other", b"third"):
            writer.write(post(b"/direct/again", body))

            assert await answers(reader, 1) == [f"/direct/again directly {body.decode()};"]

    assert parsed == [post(b"/direct/again", b"first")]


async def test_a_partial_head_after_an_early_request_is_not_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    """The early request is followed by an incomplete header line. The next bytes look like a cached request, but
    they must be parsed as the rest of that header."""
    inner = post(b"/direct/inner")
    async with connected() as (_, reader, writer):
        writer.write(inner)
        assert await answers(reader, 1) == ["/direct/inner directly ;"]
    made, half = HttpConnection.connection_made, b"POST /2 HTTP/1.1\r\nX-Said: "
    early = (post(b"/1", b"a" * (len(half) - 3)), half)
    monkeypatch.setattr(
        HttpConnection, "connection_made", lambda self, way: (made(self, way), *map(self.data_received, early))
    )
    async with connected() as (_, reader, writer):
        await answers(reader, 1)
        writer.write(inner)

        assert await answers(reader, 1) == ["/2 by the application ;"]


async def test_a_content_length_with_thousands_of_digits_is_accepted() -> None:
    """Leading zeros are valid, so the request must get a response."""
    length = b"0" * 5_000 + b"4"
    async with connected() as (_, reader, writer):
        for path, way in ((b"/direct", "directly"), (b"/2", "by the application")):
            writer.write(post(path, b"body").replace(b"Length: 4", b"Length: " + length))

            assert await answers(reader, 1) == [f"{path.decode()} {way} body;"]


async def test_an_idle_connection_does_not_keep_a_long_head() -> None:
    """Otherwise thousands of clients that once sent long headers could fill the memory."""
    async with connected() as (served, reader, writer):
        for path in (b"/direct", b"/2"):
            writer.write(post(path + b"?" + b"long" * HEAD_BYTES_MAX))
            await answers(reader, 1)

            assert [len(each._head) <= HEAD_BYTES_MAX for each in served.connections()] == [True]


@pytest.mark.parametrize("seed", range(5))
async def test_responses_do_not_depend_on_how_the_bytes_are_split(seed: int) -> None:
    """The cache of request heads must never confuse a body with a head."""
    random = Random(seed)
    inner = post(b"/direct/inner", b"body")
    bodies = [b"", b"body", inner, inner[:-1], b"\r\n\r\n", inner[:-4], *(inner * size for size in range(2, 6))]
    async with connected() as (_, reader, writer):
        for _ in range(40):
            paths = random.choices((b"/direct/1", b"/direct/inner", b"/2"), k=random.choice((1, 1, 1, 2, 3)))
            requests = [(path, random.choice(bodies)) for path in paths]
            data = b"\r\n" * (random.random() < 0.1) + b"".join(post(*each) for each in requests)
            cuts = sorted(random.choices(range(len(data)), k=random.choice((0, 0, 1, 2, 4))))
            for start, end in pairwise((0, *cuts, len(data))):
                writer.write(data[start:end])
                await asyncio.sleep(0)

            for (path, body), answer in zip(requests, await answers(reader, len(requests)), strict=True):
                assert (answer.startswith(f"{path.decode()} "), answer.endswith(f" {body.decode()};")) == (True, True)


async def test_all_pipelined_requests_get_a_response_after_a_late_body() -> None:
    """aiohttp's parser counts a request with a late body twice, and would then stop one request too early."""
    async with connected() as (served, reader, writer):
        writer.write(post(b"/late", b"body").removesuffix(b"body"))
        await eventually(lambda: any(each._current_request for each in served.connections()))
        writer.write(b"body")
        assert await answers(reader, 1) == ["/late by the application body;"]

        writer.write(post(b"/next") * 100)

        assert await asyncio.wait_for(answers(reader, 100), 5) == ["/next by the application ;"] * 100


async def test_an_incomplete_body_falls_back_to_aiohttp_and_times_out() -> None:
    async with connected(body_timeout_s=0.1) as (_, reader, writer):
        writer.write(post(b"/direct", b"half").removesuffix(b"lf"))

        (said,) = await answers(reader, 1)

        assert '"reason":"too_slow"' in said


async def test_shutdown_rejects_a_request_with_an_incomplete_body() -> None:
    async with connected() as (served, reader, writer):
        writer.write(post(b"/direct", b"half").removesuffix(b"lf"))
        await eventually(lambda: any(each._messages for each in served.connections()))

        stopping = asyncio.create_task(served.node.close())

        (said,) = await answers(reader, 1)
        assert '"reason":"stopping"' in said
        assert await asyncio.wait_for(reader.read(), 20) == b""
        await asyncio.wait_for(stopping, 20)


async def test_shutdown_rejects_an_incomplete_request_that_is_about_to_start() -> None:
    """A request is not tracked between aiohttp's loop and the application. Shutdown must not wait for its body."""
    async with connected() as (served, reader, writer):
        writer.write(post(b"/1"))
        await answers(reader, 1)
        (connection,), listener = served.connections(), served.node.runner.server
        connection.data_received(post(b"/2", b"half").removesuffix(b"lf"))
        await asyncio.sleep(0)

        listener.pre_shutdown()
        async with asyncio.timeout(20):
            await listener.shutdown(60)

        (said,) = await answers(reader, 1)
        assert '"reason":"stopping"' in said


@pytest.mark.parametrize(("further", "way"), [(0, "directly"), (1, "by the application")])
async def test_a_large_body_falls_back_to_aiohttp(further: int, way: str) -> None:
    body = "a" * (SMALL_BODY_BYTES_MAX + further)
    async with connected() as (_, reader, writer):
        writer.write(post(b"/direct", body.encode()))

        assert await answers(reader, 1) == [f"/direct {way} {body};"]


async def test_a_disconnect_cancels_the_pending_request() -> None:
    async with connected() as (served, _, writer):
        writer.write(post(b"/direct/wait"))
        await eventually(lambda: served.waiting)

        writer.close()

        await eventually(lambda: served.cancelled)


@pytest.mark.parametrize("how", [b"cancelled", b"fails"])
async def test_a_request_that_ends_without_a_response_closes_the_connection(how: bytes) -> None:
    """Otherwise the client would wait forever."""
    async with connected() as (_, reader, writer):
        writer.write(post(b"/direct/" + how))

        assert await asyncio.wait_for(reader.read(), 5) == b""


async def test_queued_requests_do_not_run_on_a_closing_connection() -> None:
    async with connected() as (served, _, writer):
        writer.write(post(b"/direct/wait"))
        await eventually(lambda: served.waiting)
        connection = next(iter(served.connections()))
        writer.write(post(b"/direct/wait"))
        await eventually(lambda: connection._messages)
        # A transport is in this state after the client has closed its side, until the last bytes are sent.
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(connection, "transport", Closing(connection.transport))
            served.go_on.set()
            await eventually(lambda: connection._answering is None)
        await eventually(lambda: not served.connections())

    assert served.waiting == 1


async def test_shutdown_finishes_the_pending_request_and_then_closes() -> None:
    async with connected() as (served, reader, writer):
        writer.write(post(b"/direct/wait"))
        await eventually(lambda: served.waiting)
        stopping = asyncio.create_task(served.node.close())
        await eventually(lambda: all(each._close for each in served.connections()))

        served.go_on.set()

        assert await answers(reader, 1) == ["/direct/wait directly ;"]
        assert await asyncio.wait_for(reader.read(), 20) == b""
        await asyncio.wait_for(stopping, 20)
    assert served.cancelled == 0


@pytest.mark.long
async def test_the_idle_timeout_starts_after_the_response() -> None:
    """A request that waits longer than the idle timeout must still get its response."""
    async with connected(idle_timeout_s=0.05, header_timeout_s=1.0) as (served, reader, writer):
        writer.write(post(b"/direct/wait"))
        await eventually(lambda: served.waiting)
        connection = next(iter(served.connections()))
        await eventually(lambda: connection._keepalive_handle is None)

        served.go_on.set()

        assert await answers(reader, 1) == ["/direct/wait directly ;"]
        assert await asyncio.wait_for(reader.read(), 20) == b""


@pytest.mark.long
@pytest.mark.parametrize("goes", [True, False])
async def test_an_unread_response_delays_the_next_request(goes: bool) -> None:
    """The node buffers at most one large response for a slow client."""
    served = Served()
    async with serving(served.app, served.find) as client:
        with socket.create_connection((client.host, client.port)) as raw:
            raw.sendall(post(b"/direct/large"))
            server = client.server.runner.server
            await eventually(lambda: any(each.writing_paused for each in server.connections))
            connection = next(iter(server.connections))
            raw.sendall(post(b"/direct/2"))
            await eventually(lambda: connection._messages)
            if not goes:
                raw.setblocking(False)
                reader, writer = await asyncio.open_connection(sock=raw)
                large, then = await answers(reader, 2)
                writer.close()
                assert (len(large) > 16 << 20, then) == (True, "/direct/2 directly ;")
        await eventually(lambda: not server.connections)
