"""Tests the connection limits and timeouts of common/net/listener.py, and the format of its error responses."""

import asyncio
import json
import logging
import time
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import Mock

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient

from mufakat_server.common.net.client_limits import counted_address
from mufakat_server.common.net.http_connection import HttpConnection
from mufakat_server.common.net.json_bodies import json_response
from tests.helpers import eventually, serving

HEAD = b"Host: localhost\r\n"
#: A response of this size does not fit into the socket buffers.
LARGE_BYTES = 64 << 20


class Served:
    """A test application that records the bodies and errors of its requests."""

    def __init__(self) -> None:
        self.go_on = asyncio.Event()
        self.bodies: list[bytes] = []
        self.errors: list[BaseException] = []
        self.waiting = 0
        self.app = web.Application()
        self.app.router.add_post("/read", self.read)
        self.app.router.add_get("/livez", self.livez)
        self.app.router.add_get("/wait", self.wait)
        self.app.router.add_get("/large", self.large)
        self.app.router.add_get("/fault", self.fault)

    async def read(self, request: web.Request) -> web.Response:
        try:
            self.bodies.append(await request.read())
        except Exception as error:
            self.errors.append(error)
            raise
        return json_response({"ok": True})

    async def livez(self, request: web.Request) -> web.Response:
        return json_response({"ok": True})

    async def wait(self, request: web.Request) -> web.Response:
        self.waiting += 1
        await self.go_on.wait()
        return json_response({"ok": True})

    async def large(self, request: web.Request) -> web.Response:
        return web.Response(body=bytes(LARGE_BYTES))

    async def fault(self, request: web.Request) -> web.Response:
        raise ZeroDivisionError


class Raw:
    """A client that sends raw bytes."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    def send(self, *lines: bytes, body: bytes = b"") -> None:
        self.writer.write(b"\r\n".join((*lines, b"", b"")) + body)

    async def answer(self) -> tuple[str, dict[str, str], Any]:
        """Reads the next response and returns its status line, headers and decoded body."""
        head = (await asyncio.wait_for(self.reader.readuntil(b"\r\n\r\n"), 20)).decode()
        first, *lines = head.strip().split("\r\n")
        headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
        body = await self.reader.readexactly(int(headers["content-length"]))
        assert headers["content-type"] == "application/json; charset=utf-8"
        return first, headers, json.loads(body)

    async def ended(self) -> bytes:
        """Reads until the server closes the connection, and returns the remaining bytes."""
        try:
            return await asyncio.wait_for(self.reader.read(), 20)
        except ConnectionResetError:
            return b""

    async def trickling(self, data: bytes, reading: Awaitable[Any]) -> Any:
        """Sends `data` repeatedly until `reading` is done, and returns its result."""
        task = asyncio.ensure_future(reading)
        while not task.done():
            self.writer.write(data)
            await asyncio.wait({task}, timeout=0.02)
        return task.result()


@asynccontextmanager
async def raw(client: TestClient) -> AsyncIterator[Raw]:
    reader, writer = await asyncio.open_connection(client.host, client.port)
    try:
        yield Raw(reader, writer)
    finally:
        writer.close()


def open_connections(client: TestClient) -> int:
    return len(client.server.runner.open_connections())


# Compressed bodies


@pytest.mark.parametrize("line", [b"POST /read HTTP/1.1", b"POST /nowhere HTTP/1.1", b"GET /livez HTTP/1.1"])
@pytest.mark.parametrize("encoding", [b"deflate", b"gzip", b"GZip", b"br", b"identity, gzip", b"nonsense", b"\xff"])
async def test_a_compressed_body_is_rejected_before_it_arrives(line: bytes, encoding: bytes) -> None:
    """Decompressing 204 kB into 200 MiB would block the event loop and cause a leader change. The test never sends
    the body, so the response proves that the server does not wait for it."""
    served, refused = Served(), []
    async with serving(served.app, refused=refused) as client, raw(client) as sender:
        sender.send(line, HEAD + b"Content-Length: 204000", b"Content-Encoding: " + encoding)

        first, headers, answer = await sender.answer()

    assert first == "HTTP/1.1 415 Unsupported Media Type"
    assert (answer["ok"], answer["reason"]) == (False, "unsupported_media_type")
    assert "Content-Encoding" in answer["detail"]
    assert headers["accept-encoding"] == "identity"
    assert (served.bodies, refused) == ([], ["content_encoding"])


@pytest.mark.parametrize("encoding", ["identity", "", "Identity"])
async def test_a_body_with_identity_encoding_is_accepted(encoding: str) -> None:
    served = Served()
    async with serving(served.app) as client:
        response = await client.post("/read", data=b"{}", headers={"Content-Encoding": encoding})

    assert (response.status, served.bodies) == (200, [b"{}"])


# Errors that aiohttp detects


MALFORMED = {
    "no host": (b"GET /livez HTTP/1.1\r\n\r\n", "`Host` is missing"),
    "two hosts": (b"GET /livez HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", "check its headers"),
    "a long header": (b"GET /livez HTTP/1.1\r\n" + HEAD + b"A: " + b"a" * 9_000 + b"\r\n\r\n", "over 8190 bytes"),
    "a long line": (b"GET /livez?" + b"a" * 9_000 + b" HTTP/1.1\r\n" + HEAD + b"\r\n", "over 8190 bytes"),
    "many headers": (b"GET /livez HTTP/1.1\r\n" + HEAD + b"A: a\r\n" * 200 + b"\r\n", "too many headers"),
    "both lengths": (
        b"POST /read HTTP/1.1\r\n" + HEAD + b"Content-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        "cannot be combined",
    ),
    "a bad length": (b"POST /read HTTP/1.1\r\n" + HEAD + b"Content-Length: -3\r\n\r\n", "check its headers"),
    "a bad chunk": (
        b"POST /read HTTP/1.1\r\n" + HEAD + b"Transfer-Encoding: chunked\r\n\r\nzz\r\nabc\r\n0\r\n\r\n",
        "invalid chunked encoding",
    ),
    "TLS": (bytes.fromhex("16030100a5010000a10303") + bytes(200), "not HTTPS"),
    "HTTP/2": (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "HTTP/1.1, not HTTP/2"),
    "an unknown method": (b"BREW /livez HTTP/1.1\r\n" + HEAD + b"\r\n", "method is invalid"),
    "no HTTP": (b"\x00\x01\x02\x03\r\n\r\n", "method is invalid"),
    "a bad version": (b"GET /livez HTTP/7.7\r\n" + HEAD + b"\r\n", "The request line is invalid"),
    "a bad header": (b"GET /livez HTTP/1.1\r\n" + HEAD + b"Secret: a\x00b\r\n\r\n", "check its headers"),
}  # fmt: skip


@pytest.mark.parametrize("kind", MALFORMED)
async def test_malformed_http_gets_a_json_error(kind: str, caplog: pytest.LogCaptureFixture) -> None:
    """The server also closes the connection, and logs at most one line without a traceback."""
    sent, told = MALFORMED[kind]
    refused: list[str] = []
    async with serving(Served().app, refused=refused) as client, raw(client) as sender:
        sender.writer.write(sent)

        first, headers, answer = await sender.answer()
        rest = await sender.ended()

    assert (first, headers["connection"]) == ("HTTP/1.1 400 Bad Request", "close")
    assert (answer["ok"], answer["reason"], rest) == (False, "bad_request", b"")
    assert told in answer["detail"]
    assert refused == ["malformed"]
    lines = [record for record in caplog.records if record.levelno >= logging.INFO]
    assert len(lines) <= 1
    assert not any(record.exc_info for record in lines)


@pytest.mark.parametrize("parts", [(b"zz\r\nabc\r\n",), (b"3\r\nab", b"cdefg\r\n0\r\n\r\n")])
async def test_a_malformed_later_chunk_gets_an_error_response(parts: tuple[bytes, ...]) -> None:
    """The handler must receive an exception. Otherwise the handler and the client would wait for each other."""
    served = Served()
    async with serving(served.app, body_timeout_s=0.4) as client, raw(client) as sender:
        sender.send(b"POST /read HTTP/1.1", HEAD + b"Transfer-Encoding: chunked")
        for part in parts:
            await asyncio.sleep(0.02)
            sender.writer.write(part)

        first, headers, answer = await sender.answer()
        rest = await sender.ended()

    assert (first, headers["connection"], rest) == ("HTTP/1.1 400 Bad Request", "close", b"")
    assert "invalid chunked encoding" in answer["detail"]
    assert len(served.errors) == 1


async def test_an_unknown_expect_header_returns_417() -> None:
    async with serving(Served().app) as client, raw(client) as sender:
        sender.send(b"POST /read HTTP/1.1", HEAD + b"Content-Length: 3", b"Expect: foo")

        first, headers, answer = await sender.answer()

    assert (first, headers["connection"]) == ("HTTP/1.1 417 Expectation Failed", "close")
    assert (answer["reason"], "`Expect: foo`" in answer["detail"]) == ("bad_request", True)


@pytest.mark.long
async def test_an_error_outside_the_middleware_is_also_json() -> None:
    async with serving(Served().app) as client:
        response = await client.get("/fault")

        assert (response.status, (await response.json())["reason"]) == (500, "internal")


# Slow and silent clients


@pytest.mark.long
@pytest.mark.parametrize(
    ("sent", "trickle"),
    [(b"", b""), (b"GET /livez HTTP/1.1\r\nHost: loc", b""), (b"GET /livez HTTP/1.1\r\n", b"A: a\r\n")],
)
async def test_a_client_that_does_not_complete_its_headers_is_disconnected(sent: bytes, trickle: bytes) -> None:
    """Regression: 400 of 400 silent clients were still connected after 60 s. Trickling data gains no time."""
    async with serving(Served().app, header_timeout_s=0.3) as client, raw(client) as sender:
        sender.writer.write(sent)

        assert await sender.trickling(trickle, sender.ended()) == b""
        await eventually(lambda: open_connections(client) == 0)


@pytest.mark.long
async def test_an_idle_client_is_disconnected() -> None:
    """The pause between two requests has its own timeout."""
    async with serving(Served().app, header_timeout_s=20.0, idle_timeout_s=0.2) as client, raw(client) as sender:
        sender.send(b"GET /livez HTTP/1.1", HEAD)
        assert (await sender.answer())[0] == "HTTP/1.1 200 OK"

        assert await sender.ended() == b""


@pytest.mark.long
async def test_a_client_that_waits_for_a_response_stays_connected() -> None:
    """`wait` may be an hour, and event streams never end."""
    served = Served()
    bounds = {"header_timeout_s": 0.1, "idle_timeout_s": 0.1, "body_timeout_s": 0.1}
    async with serving(served.app, **bounds) as client, raw(client) as sender:
        sender.send(b"GET /wait HTTP/1.1", HEAD)
        await eventually(lambda: served.waiting)
        await asyncio.sleep(0.4)
        served.go_on.set()

        assert (await sender.answer())[0] == "HTTP/1.1 200 OK"


@pytest.mark.long
@pytest.mark.parametrize("trickle", [b"", b"a"])
async def test_a_stalled_body_returns_408(trickle: bytes) -> None:
    served, refused = Served(), []
    bounds = {"body_timeout_s": 0.15, "bytes_per_second_min": 10_000}
    async with serving(served.app, refused=refused, **bounds) as client, raw(client) as sender:
        sender.send(b"POST /read HTTP/1.1", HEAD + b"Content-Length: 100000", body=b"a" * 100)

        first, headers, answer = await sender.trickling(trickle, sender.answer())
        await sender.ended()

    assert (first, headers["connection"]) == ("HTTP/1.1 408 Request Timeout", "close")
    assert (answer["ok"], answer["reason"]) == (False, "too_slow")
    assert (served.bodies, refused) == ([], ["too_slow"])


@pytest.mark.long
async def test_shutdown_does_not_wait_for_an_incomplete_body() -> None:
    served = Served()
    async with serving(served.app) as client, raw(client) as sender:
        sender.send(b"POST /read HTTP/1.1", HEAD + b"Content-Length: 1000", body=b"a" * 100)
        await eventually(lambda: open_connections(client) == 1)
        await asyncio.sleep(0.05)

        await asyncio.wait_for(client.server.runner.cleanup(), 5)
        first, headers, answer = await sender.answer()
        await sender.ended()

    assert (first, headers["connection"]) == ("HTTP/1.1 503 Service Unavailable", "close")
    assert (answer["ok"], answer["reason"]) == (False, "stopping")
    assert served.bodies == []


@pytest.mark.long
async def test_a_slow_but_steady_body_is_accepted() -> None:
    """The limit applies to the transfer rate, not to the total time. This body takes five times the timeout."""
    served = Served()
    bounds = {"body_timeout_s": 0.4, "bytes_per_second_min": 1_000}
    async with serving(served.app, **bounds) as client, raw(client) as sender:
        sender.send(b"POST /read HTTP/1.1", HEAD + b"Content-Length: 40000")
        for _ in range(40):
            sender.writer.write(b"a" * 1_000)
            await asyncio.sleep(0.05)

        assert (await sender.answer())[0] == "HTTP/1.1 200 OK"

    assert served.bodies == [b"a" * 40_000]


@pytest.mark.long
async def test_a_client_that_does_not_read_its_response_is_disconnected() -> None:
    """Otherwise a large response would stay in memory indefinitely."""
    refused: list[str] = []
    async with serving(Served().app, refused=refused, body_timeout_s=0.15) as client, raw(client) as sender:
        sender.send(b"GET /large HTTP/1.1", HEAD)
        # Read the headers, then stop, so that only the socket buffers take more data.
        await sender.reader.readuntil(b"\r\n\r\n")
        sender.writer.transport.pause_reading()

        await eventually(lambda: open_connections(client) == 0)

    assert refused == ["too_slow"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("sent", "visited"),
    [(b"GET /large HTTP/1.1\r\n", 0), (b"POST /read HTTP/1.1\r\nContent-Length: 9\r\n", 0), (b"", 1)],
    ids=["response", "body", "no event"],
)
async def test_a_quiet_connection_is_checked_again_when_it_becomes_slow(monkeypatch, sent, visited) -> None:
    """No event reports a closed connection whose last bytes are unread, so only a visit finds it."""
    monkeypatch.setattr("mufakat_server.common.net.connection_usage.RATE_SECONDS", 0.01)
    monkeypatch.setattr("mufakat_server.common.net.listener.QUIET_PER_CHECK", visited)
    refused: list[str] = []

    def find(message, length):
        """The fast path waits for the body of a POST, until a check hands the request to aiohttp."""
        return Mock() if length else None

    async with serving(Served().app, find, refused=refused, body_timeout_s=0.15) as client, raw(client) as sender:
        sender.writer.transport.pause_reading()
        await eventually(lambda: any(each.usage.is_quiet for each in client.server.runner.open_connections()))
        if sent:
            sender.send(sent + HEAD)
        else:
            (connection,) = client.server.runner.open_connections()
            connection.transport.set_write_buffer_limits(2 * LARGE_BYTES)
            connection.transport.write(bytes(LARGE_BYTES))
            connection.transport.close()

        await eventually(lambda: refused == ["too_slow"])


@pytest.mark.long
async def test_a_client_that_reads_consecutive_responses_stays_connected() -> None:
    """Each timeout check finds a response in progress, but never the same response."""
    refused: list[str] = []
    async with serving(Served().app, refused=refused, body_timeout_s=0.2, bytes_per_second_min=100) as client:
        for _ in range(8):
            response = await client.get("/large")
            taken = 0
            while piece := await response.content.read(4 << 20):
                taken += len(piece)
                await asyncio.sleep(0.004)
            assert taken == LARGE_BYTES

    assert refused == []


# Connection limits


PATHS = frozenset({"/livez"})


@pytest.mark.parametrize(
    "bounds",
    [{"connections_max": 3}, {"connections_max": 100, "connections_per_address_max": 3}],
    ids=["in all", "from one address"],
)
async def test_a_connection_over_the_limit_may_only_call_health_checks(bounds: dict[str, int]) -> None:
    """Clients must not use up the connections that health checks and the node itself need."""
    refused: list[str] = []
    limits = {**bounds, "spare_connections": 1, "spare_paths": PATHS}
    async with serving(Served().app, refused=refused, **limits) as client:
        async with raw(client) as one, raw(client), raw(client):
            await eventually(lambda: open_connections(client) == 3)
            async with raw(client) as late:
                late.send(b"POST /read HTTP/1.1", HEAD + b"Content-Length: 0")
                first, headers, answer = await late.answer()
                rest = await late.ended()
            async with raw(client) as prober:
                prober.send(b"GET /livez HTTP/1.1", HEAD)
                probed = await prober.answer()
                assert await prober.ended() == b""
            one.send(b"GET /livez HTTP/1.1", HEAD)
            served = await one.answer()
        await eventually(lambda: open_connections(client) == 0)
        after = await client.post("/read")

    assert (first, headers["connection"], rest) == ("HTTP/1.1 429 Too Many Requests", "close", b"")
    assert (answer["ok"], answer["reason"], headers["retry-after"]) == (False, "overloaded", "1")
    assert (probed[0], served[0]) == ("HTTP/1.1 200 OK", "HTTP/1.1 200 OK")
    assert after.status == 200
    assert refused == ["too_many_connections"] * 2


async def test_a_health_check_evicts_a_silent_spare_connection() -> None:
    """Silent clients must not occupy the spare connections or exceed their limit."""
    limits = {"connections_max": 1, "spare_connections": 2, "spare_paths": PATHS}
    async with serving(Served().app, **limits) as client:
        silent = [await asyncio.open_connection(client.host, client.port) for _ in range(40)]
        async with raw(client) as prober:
            prober.send(b"GET /livez HTTP/1.1", HEAD)

            assert (await prober.answer())[0] == "HTTP/1.1 200 OK"
            await eventually(lambda: open_connections(client) <= 3)
        for _, writer in silent:
            writer.close()


async def test_without_spares_a_connection_over_the_limit_is_closed() -> None:
    async with serving(Served().app, connections_max=1) as client, raw(client) as one, raw(client) as two:
        assert await two.ended() == b""
        one.send(b"GET /livez HTTP/1.1", HEAD)
        assert (await one.answer())[0] == "HTTP/1.1 200 OK"


@pytest.mark.parametrize(
    ("peername", "counted"),
    [
        (("10.0.0.7", 5), "10.0.0.7"),
        (("::ffff:10.0.0.7", 5, 0, 0), "10.0.0.7"),
        (("2001:db8:0:7:1:2:3:4", 5, 0, 0), "2001:db8:0:7::/64"),
        (("fe80::1%eth0", 5, 0, 2), "fe80::/64"),
        (("::1", 5, 0, 0), "::/64"),
        (None, ""),
    ],
)
def test_ipv6_connections_are_counted_per_64_bit_prefix(peername: Any, counted: str) -> None:
    """A client with one IPv6 address usually controls 2^64 addresses."""
    assert counted_address(peername) == counted


async def test_a_request_that_ends_at_the_timeout_of_a_shutdown_logs_no_error(monkeypatch) -> None:
    served, logged = Served(), []
    monkeypatch.setattr(HttpConnection, "log_exception", lambda *_, exc_info: logged.append(exc_info))
    async with serving(served.app) as client, raw(client) as sender:
        sender.send(b"GET /wait HTTP/1.1", HEAD.strip())
        await eventually(lambda: served.waiting)
        loop = asyncio.get_running_loop()
        # Block the loop past both timers, so that the request ends in the same loop iteration as the timeout.
        loop.call_later(0.01, time.sleep, 0.1)
        loop.call_later(0.04, served.go_on.set)

        await client.server.runner.server.shutdown(0.05)

        assert (await sender.answer())[2] == {"ok": True}
        assert logged == []
