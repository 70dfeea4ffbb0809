"""Extends aiohttp's HTTP server with connection limits, timeouts for slow clients and JSON error responses.

    ListenerRunner   a `web.AppRunner` that uses a `Listener` as its server
    Listener         counts connections, rejects those above the limits, and checks all of them once a second
    HttpConnection   the protocol of one connection; an error causes a JSON response and at most one log line

These checks add only two header lookups to a valid request. The periodic check finds clients that send a body or
read a response too slowly, and aiohttp's own timer closes idle connections. No timeout in this module applies while
a client waits for a response or receives a stream of events.
"""

import asyncio
import contextlib
import ipaddress
from collections.abc import Awaitable, Callable, Collection, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any, cast

from aiohttp import hdrs, http_exceptions, web
from aiohttp.http import HttpVersion11
from aiohttp.web_protocol import RequestHandler
from multidict import istr

from ..api_error import ApiError, bad_request, internal_error
from ..telemetry.logs import SparseLog, get_logger
from ..timers import aligned
from .http_fast_path import DirectHandler, Find
from .json_bodies import error_response
from .keepalive import probe_when_quiet
from .parse_errors import describe_http_error

#: Interval between checks of all connections. It is reduced if the body timeout is short.
CHECK_SECONDS = 1.0
#: Connections to check per iteration of the event loop.
CONNECTIONS_PER_ITERATION = 500
#: Maximum length of a header value that is quoted in an error response.
QUOTED_LENGTH_MAX = 60

#: TCP keepalive: idle time before the first probe, interval, and number of probes. Without probes, a client whose
#: host died would keep waiting for a lock or a message for hours.
PROBE_AFTER_MS, PROBE_SECONDS, PROBES_MAX = 30_000, 10, 3

_CONTENT_ENCODING, _EXPECT = istr(hdrs.CONTENT_ENCODING), istr(hdrs.EXPECT)
#: Closes the connection. Used after an error that leaves it unclear where the next request starts.
_CLOSE: dict[str, str] = {hdrs.CONNECTION: "close"}
_TOO_MANY_CONNECTIONS = ApiError(
    429,
    "overloaded",
    "This node has reached its connection limit, in total or for your address; close idle connections, or use "
    "another node. The request was not executed.",
    headers={hdrs.RETRY_AFTER: "1"},
)
_NO_TLS = bad_request("This port speaks HTTPS; use https://. The request was not executed.")

log = SparseLog(get_logger("common.listener"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Connection limits and timeouts of one listener."""

    connections_max: int
    connections_per_address_max: int
    #: Extra connections above the limits, which serve only `spare_paths`. If all are in use, the oldest is closed.
    spare_connections: int = 0
    spare_paths: frozenset[str] = frozenset()
    #: Paths that may be requested without TLS on a TLS port.
    plain_paths: frozenset[str] = frozenset()
    #: Time from connecting to the end of the first request's headers.
    header_timeout_s: float = 10.0
    #: Time from a response to the end of the next request's headers.
    idle_timeout_s: float = 75.0
    #: In each period of this length, a body or a response must be transferred at `bytes_per_second_min` on average.
    body_timeout_s: float = 20.0
    bytes_per_second_min: int = 4_096


#: A checkpoint in the transfer of a request body or a response: (id of the transfer, position in bytes, time).
Progress = tuple[object, int, float]


class ListenerRunner(web.AppRunner):
    """Serves `app` with a `Listener`, which calls `count_refused(reason)` for each rejection.

    `find` selects the requests for the fast path, which bypasses `app` for speed (see `common.net.http_fast_path`).
    """

    def __init__(
        self, app: web.Application, limits: Limits, *, count_refused: Callable[[str], None] = lambda _: None,
        find: Find | None = None, **options: Any,
    ) -> None:  # fmt: skip
        super().__init__(app, access_log=None, auto_decompress=False, **options)
        self._limits = limits
        self._count_refused = count_refused
        self._find = find

    def open_connections(self) -> Collection["HttpConnection"]:
        return self.server.open_connections if isinstance(self.server, Listener) else ()

    async def _make_server(self) -> "Listener":
        made = await super()._make_server()
        return Listener(made, self._limits, self._count_refused, self._find)


class Listener(web.Server):
    """Manages the connections of one port."""

    def __init__(
        self, made: web.Server, limits: Limits, count_refused: Callable[[str], None], find: Find | None = None
    ) -> None:
        """`made` is the server that aiohttp created for the application. This listener replaces it."""
        super().__init__(
            made.request_handler,
            request_factory=made.request_factory,
            handler_cancellation=made.handler_cancellation,
            **{**made._kwargs, "keepalive_timeout": limits.idle_timeout_s},
        )
        self.limits = limits
        self.count_refused = count_refused
        self._find = find
        self._open: dict[HttpConnection, asyncio.Transport] = {}
        self._by_address: dict[str, int] = {}
        #: Connections above the limits, oldest first.
        self._spare: dict[HttpConnection, None] = {}
        self._check_seconds = min(CHECK_SECONDS, limits.body_timeout_s / 4)
        #: Loop time of the last check. Transfer rates use `_watched_s`, a clock that omits stalls of the event loop.
        self._checked_at = self._loop.time()
        self._watched_s = 0.0
        self._timer: asyncio.Handle = self._loop.call_later(self._check_seconds, self._check_all)

    @property
    def open_connections(self) -> Collection["HttpConnection"]:
        return self._open.keys()

    def __call__(self) -> "HttpConnection":
        return HttpConnection(self, loop=self._loop, find=self._find, **self._kwargs)

    def unencrypted(self) -> "HttpConnection":
        """Returns the protocol for a client without TLS on a TLS port. It serves only `plain_paths`."""
        connection = self()
        connection.answer_only(self.limits.plain_paths, _NO_TLS)
        return connection

    def connection_made(self, handler: RequestHandler, transport: asyncio.Transport) -> None:
        """Registers a connection. Above the limits, it may serve only `spare_paths`, or is closed at once."""
        assert isinstance(handler, HttpConnection)
        super().connection_made(handler, transport)
        limits, address = self.limits, handler.address
        from_address = self._by_address.get(address, 0)
        is_full = len(self._open) - len(self._spare) >= limits.connections_max
        self._open[handler] = transport
        self._by_address[address] = from_address + 1
        if not is_full and from_address < limits.connections_per_address_max:
            return
        self.count_refused("too_many_connections")
        log.warning(
            "connections are rejected", "all" if is_full else "address", open=len(self._open), address=address,
            why="the node's limit is reached" if is_full else "the limit per address is reached",
        )  # fmt: skip
        if len(self._spare) >= limits.spare_connections:
            oldest = next(iter(self._spare), handler)
            self._spare.pop(oldest, None)
            self._open[oldest].abort()
        if limits.spare_connections:
            self._spare[handler] = None
            handler.answer_only(limits.spare_paths, _TOO_MANY_CONNECTIONS)

    def connection_lost(self, handler: RequestHandler, exc: BaseException | None = None) -> None:
        assert isinstance(handler, HttpConnection)
        super().connection_lost(handler, exc)
        del self._open[handler]
        self._spare.pop(handler, None)
        self._by_address[handler.address] -= 1
        if not self._by_address[handler.address]:
            del self._by_address[handler.address]

    def handle(self, request: web.BaseRequest) -> Awaitable[web.StreamResponse]:
        """Checks a request and passes it to the application. Requests on the fast path do not come here."""
        connection, headers = request.protocol, request.headers
        assert isinstance(connection, HttpConnection)
        connection.usage.requests += 1
        connection.last_headers = headers
        if connection._close:
            # The node began to stop before this request started. Fail the request if its body is still incomplete.
            connection.stop_reading()
        if _CONTENT_ENCODING in headers or _EXPECT in headers:
            self._check_headers(request)
        return self.request_handler(request)

    def _check_headers(self, request: web.BaseRequest) -> None:
        """Rejects a compressed body and an unsupported `Expect` header."""
        for encoding in request.headers.getall(_CONTENT_ENCODING, ()):
            if encoding.strip().lower() not in ("", "identity"):
                self.count_refused("content_encoding")
                raise ApiError(
                    415,
                    "unsupported_media_type",
                    f"The body is encoded ({_clip(encoding)}); send it uncompressed, without `Content-Encoding`.",
                    headers={hdrs.ACCEPT_ENCODING: "identity", **_CLOSE},
                )
        expected = request.headers.get(_EXPECT, "")
        if expected.lower() not in ("", "100-continue"):
            self.count_refused("expect")
            detail = f"`Expect: {_clip(expected)}` is not supported; only `100-continue` is."
            raise ApiError(417, "bad_request", detail, headers=_CLOSE)

    async def shutdown(self, timeout: float | None = None) -> None:
        self._timer.cancel()
        for connection in self._open:
            connection.stop_reading()
        await super().shutdown(timeout)

    def _check_all(self) -> None:
        now = self._loop.time()
        # A long gap means that this node stalled. Count at most two intervals, or clients would seem too slow.
        self._watched_s += min(now - self._checked_at, 2 * self._check_seconds)
        self._checked_at = now
        self._check_batch(iter(tuple(self._open)))

    def _check_batch(self, rest: Iterator["HttpConnection"]) -> None:
        some = tuple(islice(rest, CONNECTIONS_PER_ITERATION))
        for connection in some:
            connection.check_progress(self._watched_s)
            connection.usage.measure(self._checked_at)
        if len(some) == CONNECTIONS_PER_ITERATION:
            self._timer = self._loop.call_soon(self._check_batch, rest)
        else:
            self._timer = self._loop.call_later(aligned(self._check_seconds), self._check_all)


class HttpConnection(DirectHandler):
    __slots__ = ("_listener", "_progress", "_transport", "address")

    def __init__(self, listener: Listener, **options: Any) -> None:
        super().__init__(listener, **options)
        self._listener = listener
        self._request_handler = listener.handle
        #: A second reference to the transport, because aiohttp clears its own before the last bytes are sent.
        self._transport: asyncio.Transport | None = None
        #: The key for the per-address limit: an IPv4 address or an IPv6 network.
        self.address = ""
        self._progress: Progress | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.usage.peer = transport.get_extra_info("peername")
        self.address = counted_address(self.usage.peer)
        super().connection_made(transport)
        # Reuse aiohttp's idle timer for the header timeout of the first request. aiohttp can extend a running timer,
        # but never shortens it. So start the timer with the header timeout or the idle timeout, whichever is shorter.
        if self._keepalive_handle is not None:
            self._keepalive_handle.cancel()
        limits, now = self._listener.limits, self._loop.time()
        self._next_keepalive_close_time = now + limits.header_timeout_s
        first = now + min(limits.header_timeout_s, limits.idle_timeout_s)
        self._keepalive_handle = self._loop.call_at(first, self._process_keepalive)

    def client_name(self) -> str:
        return "" if self.last_headers is None else self.last_headers.get(hdrs.USER_AGENT, "")

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def answer_only(self, paths: frozenset[str], refusal: ApiError) -> None:
        """Serves only `paths`, rejects other requests with `refusal`, and closes after one response."""
        answer = self._request_handler
        assert answer is not None, "cleared only when the connection is lost"

        async def handle(request: web.BaseRequest) -> web.StreamResponse:
            is_answered = request.rel_url.raw_path in paths
            response = await answer(request) if is_answered else error_response(refusal)
            response.force_close()
            return response

        self._request_handler = handle
        self._find = None

    def check_progress(self, now: float) -> None:
        """Aborts a transfer that is too slow. Called about once a second. `now` excludes stalls of the node."""
        self.leave_to_aiohttp()
        limits = self._listener.limits
        transfer = self._current_transfer()
        self._progress, is_too_slow = check_rate(self._progress, transfer, now, limits)
        if transfer is None or not is_too_slow:
            return
        subject, _ = transfer
        self._listener.count_refused("too_slow")
        log.warning("a client is too slow", address=self.address)
        if isinstance(subject, web.BaseRequest):
            detail = f"The body arrived too slowly (under {limits.bytes_per_second_min} bytes/s). Not executed."
            self._fail_body(subject, ApiError(408, "too_slow", detail, headers=_CLOSE))
        else:
            self.abort()

    def stop_reading(self) -> None:
        """Fails a request whose body is incomplete. The rest would never arrive: aiohttp drops input in shutdown."""
        detail = "This node is shutting down, so the request was not executed. Retry on another node."
        error = ApiError(503, "stopping", detail, headers=_CLOSE)
        request = self._current_request
        if request is not None and not request.content.is_eof() and request.content.exception() is None:
            self._fail_body(request, error)

    async def shutdown(self, timeout: float | None = 15.0) -> None:
        """Waits for the current request, then closes the connection.

        On a timeout, aiohttp's own method cancels the future `_handler_waiter`. A request that ends just then
        would fail with `InvalidStateError`. So this method waits without cancelling the future.
        """
        self._force_close = True
        if self._request_in_progress:
            self._handler_waiter = self._loop.create_future()
            await asyncio.wait((self._handler_waiter,), timeout=timeout)
            self._handler_waiter, self._request_in_progress = None, False
        await super().shutdown(timeout)

    def _current_transfer(self) -> tuple[object, int] | None:
        """Returns (id, position) of the request body or response in transfer. The position grows with progress."""
        request, transport = self._current_request, self._transport
        assert transport is not None
        if transport.is_closing():
            return "the last response", -transport.get_write_buffer_size()
        if request is None and self.writing_paused:
            # The client is still reading a response. The numbers of received and of queued requests identify it.
            return (self._request_count, len(self._messages)), self.sent_bytes - transport.get_write_buffer_size()
        if request is None or self._reading_paused or request.content.is_eof() or request.content.exception():
            return None
        if self._messages:
            # The body is incomplete, so the queued item is not the next request. It is a parse error in the body.
            self._fail_body(request, bad_request("The body has invalid chunked encoding; send it again."))
            return None
        return request, request.content.total_bytes

    def _fail_body(self, request: web.BaseRequest, error: ApiError) -> None:
        """Raises `error` in the code that reads the body, and discards all later input."""
        error.headers.update(_CLOSE)
        self._messages.clear()
        self._lingering_time = 0.0
        request.content.set_exception(error)

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Returns the response for an error outside the application, which is usually malformed HTTP."""
        if request.writer.output_size > 0:
            raise ConnectionError("the response was already partly sent")
        if isinstance(exc, ApiError):
            response = error_response(exc)
            if hdrs.CONNECTION in exc.headers:
                response.force_close()
            return response
        if isinstance(exc, http_exceptions.HttpProcessingError):
            refusal = bad_request(describe_http_error(exc))
            self._listener.count_refused("malformed")
            log.warning("a request is malformed", refusal.detail, address=self.address, problem=refusal.detail)
        else:
            log.error("request failed", repr(type(exc)), status=status, exc_info=exc)
            refusal = internal_error()
        # Respond in HTTP/1.1. By default, aiohttp uses HTTP/1.0 for a request that it could not parse.
        request._version = HttpVersion11
        response = error_response(refusal)
        response.force_close()
        return response

    def log_exception(self, *args: Any, **fields: Any) -> None:
        """Replaces aiohttp's logging of an error that closes the connection."""
        error = fields.get("exc_info")
        if not isinstance(error, ApiError):
            log.error("connection failed", repr(type(error)), problem=str(args[0] if args else ""), exc_info=error)


def check_rate(
    checkpoint: Progress | None, transfer: tuple[object, int] | None, now: float, limits: Limits
) -> tuple[Progress | None, bool]:
    """Checks the rate of a transfer. Returns the checkpoint for the next call, and whether the client is too slow.

    Args:
        transfer: (id, position in bytes), or None if nothing is being transferred.
    """
    if transfer is None:
        return None, False
    subject, position = transfer
    if checkpoint is None or checkpoint[0] != subject:
        return (subject, position, now), False
    _, before, since = checkpoint
    if now - since < limits.body_timeout_s:
        return checkpoint, False
    if position - before >= limits.bytes_per_second_min * limits.body_timeout_s:
        return (subject, position, now), False
    return checkpoint, True


def _clip(text: str) -> str:
    return text if len(text) <= QUOTED_LENGTH_MAX else text[:QUOTED_LENGTH_MAX] + "..."


def counted_address(peername: Any) -> str:
    """Returns the key for the per-address limit. An IPv6 address counts as its /64 network."""
    host = peername[0] if isinstance(peername, tuple) else ""
    if ":" not in host:
        return host
    try:
        address = ipaddress.IPv6Address(host.partition("%")[0])
    except ValueError:
        return host
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(ipaddress.IPv6Network((int(address) >> 64 << 64, 64)))


def probe_silence(sock: Any) -> None:
    """Enables TCP keepalive on a listening socket. Accepted connections inherit the options, which is much cheaper
    than setting them on each connection."""
    with contextlib.suppress(OSError):
        probe_when_quiet(sock, PROBE_AFTER_MS, every_s=PROBE_SECONDS, lost_max=PROBES_MAX)
