"""Serves one HTTP connection. Extends aiohttp's handler with a fast path, checks for slow clients and JSON errors.

Each of these needs private fields of aiohttp's handler, so all are in one subclass. An error causes a JSON response
and at most one log line.

For each request, aiohttp wakes the connection's request loop and creates a writer, a request, a task and a
response. That costs more than most operations of the API. The *fast path* skips these steps if the body is small and
the `find` callback returns a handler for the request. All other requests take aiohttp's normal path. Both paths use
aiohttp's parser. In paired runs with 64 users, the fast path raised the rate of cache reads 2.2 times, and the rates
of cache writes and queue cycles 1.4 to 1.6 times.

During a fast-path request, aiohttp's request loop sleeps, and the connection is marked as busy. As on the normal
path, later requests wait, the idle timeout starts after the response, and a shutdown waits for the request.

Many clients send the *head* (request line and headers) first, and the body later. The fast path waits up to about a
second for the body. Then a periodic call of `leave_to_aiohttp` hands the request to the normal path.

Clients often repeat the same head, so parsed heads are cached. The cache is used only at a *request boundary*,
where the parser has consumed only complete requests and the next byte must start a new request.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, cast

from aiohttp import hdrs, http_exceptions, web
from aiohttp.http import HttpVersion11, RawRequestMessage
from aiohttp.streams import StreamReader
from aiohttp.web_protocol import RequestHandler
from multidict import CIMultiDictProxy, istr

from ..api_error import ApiError, bad_request, internal_error
from ..settings.tokens import Token
from ..telemetry.logs import SparseLog, get_logger
from .client_limits import Limits, check_rate, counted_address
from .connection_usage import Usage
from .json_bodies import error_response
from .parse_errors import describe_http_error

#: Larger bodies take the normal path, which enforces a minimum transfer rate.
SMALL_BODY_BYTES_MAX = 64 << 10
#: Maximum length of a header value that is quoted in an error response.
QUOTED_LENGTH_MAX = 60

_CONTENT_ENCODING, _CONTENT_LENGTH = istr(hdrs.CONTENT_ENCODING), istr(hdrs.CONTENT_LENGTH)
_EXPECT = istr(hdrs.EXPECT)
#: Closes the connection. Used after an error that leaves it unclear where the next request starts.
_CLOSE: dict[str, str] = {hdrs.CONNECTION: "close"}

_HEAD_END = b"\r\n\r\n"
#: Maximum number and size of cached heads. The cache is cleared when it is full.
HEADS_MAX, HEAD_BYTES_MAX = 512, 1_024
#: Maps the bytes of a head to the parsed message and the body length. All connections share this cache.
_heads: dict[bytes, tuple[RawRequestMessage, int]] = {}

#: Handles a request (the last argument is the body) and responds with `HttpConnection.send`. It may raise
#: `ConnectionError` if the client disconnected.
FastHandler = Callable[["HttpConnection", RawRequestMessage, bytes], Coroutine[Any, Any, None]]
#: Returns the fast-path handler for a request head and body length, or None to take the normal path.
Find = Callable[[RawRequestMessage, int], FastHandler | None]

log = SparseLog(get_logger("common.listener"))


class HttpConnection(RequestHandler):
    """Serves one connection, on the fast path when possible.

    Args:
        count_refused: called with the reason of each rejection.
        on_active: called while `usage.is_quiet`, when input arrives, a request starts or the client stops reading.
        find: None turns the fast path off.
    """

    __slots__ = (
        "_answering", "_application", "_count_refused", "_find", "_head", "_limits", "_on_active", "_parked_waiter",
        "_parsed_bytes", "_transport", "address", "last_headers", "sent_bytes", "usage",
    )  # fmt: skip

    def __init__(
        self,
        server: web.Server,
        limits: Limits,
        count_refused: Callable[[str], None],
        on_active: Callable[[HttpConnection], None],
        find: Find | None,
        **options: Any,
    ) -> None:
        super().__init__(server, **options)
        # Lower this handler's limit of queued requests by one, or aiohttp's parser could stay paused forever. The
        # parser pauses when its own count reaches the limit. The handler resumes it only if the handler's count has
        # reached the limit, too. But the parser counts one request too many if a body arrives after its head.
        self._max_msg_queue_size -= 1
        self._limits = limits
        self._count_refused = count_refused
        self._on_active = on_active
        self._find = find
        self._application = server.request_handler
        self._request_handler = self._pass_to_application
        #: A second reference to the transport, because aiohttp clears its own before the last bytes are sent.
        self._transport: asyncio.Transport | None = None
        #: The key for the per-address limit: an IPv4 address or an IPv6 network.
        self.address = ""
        self.usage = Usage("http", self._loop.time())
        self.last_headers: CIMultiDictProxy[str] | None = None
        #: Total size of the data passed to `send`.
        self.sent_bytes = 0
        #: The future that aiohttp's request loop waits on. Set only while the fast path controls the connection.
        self._parked_waiter: asyncio.Future[None] | None = None
        #: The task of the current fast-path request.
        self._answering: asyncio.Task[None] | None = None
        #: Bytes passed to aiohttp's parser since the last request boundary. None if the boundary is unknown.
        self._parsed_bytes: int | None = 0
        #: The head that follows the last request boundary. Its length is needed to find the next boundary. If a head
        #: is too long or arrives in pieces, only a part is stored here, and the connection stops using the cache.
        self._head = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self.usage.peer = transport.get_extra_info("peername")
        self.address = counted_address(self.usage.peer)
        super().connection_made(transport)
        # Reuse aiohttp's idle timer for the header timeout of the first request. aiohttp can extend a running timer,
        # but never shortens it. So start the timer with the header timeout or the idle timeout, whichever is shorter.
        if self._keepalive_handle is not None:
            self._keepalive_handle.cancel()
        limits, now = self._limits, self._loop.time()
        self._next_keepalive_close_time = now + limits.header_timeout_s
        first = now + min(limits.header_timeout_s, limits.idle_timeout_s)
        self._keepalive_handle = self._loop.call_at(first, self._process_keepalive)

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._answering is not None and self._manager is not None and self._manager.handler_cancellation:
            self._answering.cancel()
        super().connection_lost(exc)
        if self._parked_waiter is not None:
            self._parked_waiter.cancel()

    def pause_writing(self) -> None:
        if self.usage.is_quiet:
            self._on_active(self)
        super().pause_writing()

    def client_name(self) -> str:
        return "" if self.last_headers is None else self.last_headers.get(hdrs.USER_AGENT, "")

    def abort(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    # The fast path

    def data_received(self, data: bytes) -> None:
        if self.usage.is_quiet:
            self._on_active(self)
        if self._payload_parser is not None or self._answering is not None or self._find is None:
            self._parsed_bytes = None
            super().data_received(data)
            return
        if self._parsed_bytes == 0:
            self._head = data[: data.find(_HEAD_END, 0, HEAD_BYTES_MAX) + len(_HEAD_END)]
        waiter = self._parked_waiter or self._waiter
        is_waiting = waiter is not None and not waiter.done()
        if is_waiting:
            # With `_waiter` cleared, aiohttp parses the data but does not wake its request loop.
            self._parked_waiter, self._waiter = waiter, None
            if self._parsed_bytes == 0 and self._start_cached(self._find, data):
                return
        if self._parsed_bytes is not None:
            self._parsed_bytes += len(data)
        earlier = len(self._messages)
        super().data_received(data)
        if is_waiting:
            self._dispatch_next(self._find)
        elif (earlier, len(self._messages)) == (0, 1):
            # aiohttp handles this request, because its loop is busy or has not started. Only track the boundary.
            message, payload = self._messages[0]
            if isinstance(message, RawRequestMessage) and _is_plain(message):
                self._mark_boundary(message, payload)

    def _start_cached(self, find: Find, data: bytes) -> bool:
        """Starts a complete request that has a cached head. Returns False if the data must be parsed instead."""
        message, length = _heads.get(self._head, (None, 0))
        if message is None or len(data) != len(self._head) + length:
            return False
        handler = find(message, length)
        if handler is None:
            return False
        self._request_count += 1
        self._begin(handler, message, data[len(self._head) :])
        return True

    def _dispatch_next(self, find: Find) -> None:
        """Starts the first queued request on the fast path, leaves it to aiohttp, or waits for more data."""
        if not self._messages:
            self._waiter, self._parked_waiter = self._parked_waiter, None
            return
        message, payload = self._messages[0]
        # Leave pipelined, malformed and unusual requests to aiohttp.
        if len(self._messages) > 1 or not isinstance(message, RawRequestMessage) or not _is_plain(message):
            self.leave_to_aiohttp()
            return
        length = _length_of(message)
        handler = find(message, length) if length <= SMALL_BODY_BYTES_MAX else None
        if self._mark_boundary(message, payload) and handler is not None:
            _cache_head(self._head, message, length)
        if handler is None:
            self.leave_to_aiohttp()
        elif payload.is_eof():
            assert self._parser is not None, "cleared only when the connection is lost"
            self._messages.clear()
            self._parser.message_consumed()
            # Read the buffer directly. Reading through the stream would make aiohttp run its parser again.
            self._begin(handler, message, b"".join(payload._buffer) if length else b"")

    def _mark_boundary(self, message: RawRequestMessage, payload: StreamReader) -> bool:
        """Returns whether the parser has consumed exactly this request. If so, records a request boundary."""
        if not payload.is_eof() or self._parsed_bytes != len(self._head) + _length_of(message):
            return False
        self._parsed_bytes = 0
        return True

    def _begin(self, handler: FastHandler, message: RawRequestMessage, body: bytes) -> None:
        self._request_in_progress = True
        self.usage.requests += 1
        self.last_headers = message.headers
        self._answering = self._loop.create_task(self._answer(handler, message, body))

    def leave_to_aiohttp(self) -> None:
        """Hands the connection back to aiohttp's request loop, unless a fast-path request is running."""
        if self._parked_waiter is not None and self._answering is None:
            self._waiter, self._parked_waiter = self._parked_waiter, None
            if not self._waiter.done():
                self._waiter.set_result(None)

    async def _answer(self, handler: FastHandler, message: RawRequestMessage, body: bytes) -> None:
        try:
            await handler(self, message, body)
        except ConnectionError:
            pass
        except BaseException as error:
            # Close the connection, so that the client does not wait forever for a response.
            self._close = True
            if not isinstance(error, Exception):
                raise
            self.log_exception("request failed without a response", exc_info=error)
        finally:
            self._answering = None
            self._request_in_progress = False
            if self._handler_waiter is not None:
                self._handler_waiter.set_result(None)
            self._after_response()

    def _after_response(self) -> None:
        """Runs after a response. Closes the connection, or restarts the idle timer and takes the next request."""
        assert self._parked_waiter is not None and self._find is not None
        if self._parked_waiter.done():
            # The connection was lost.
            return
        transport = self.transport
        if self._close or self._force_close or transport is None or transport.is_closing():
            self._parked_waiter.cancel()
            if transport is not None:
                transport.close()
            return
        self._next_keepalive_close_time = self._loop.time() + self._keepalive_timeout
        if self._keepalive_handle is None:
            self._keepalive_handle = self._loop.call_at(self._next_keepalive_close_time, self._process_keepalive)
        self._dispatch_next(self._find)

    async def send(self, data: bytes) -> None:
        """Writes a response, and waits while the write buffer is full.

        Raises:
            ConnectionError: the client disconnected.
        """
        transport = self.transport
        if transport is None or transport.is_closing():
            raise ConnectionResetError("the client disconnected")
        transport.write(data)
        self.sent_bytes += len(data)
        if self._paused:
            await self._drain_helper()

    # The normal path

    def _pass_to_application(self, request: web.BaseRequest) -> Awaitable[web.StreamResponse]:
        """Checks a request and passes it to the application. Requests on the fast path do not come here."""
        if self.usage.is_quiet:
            self._on_active(self)
        self.usage.requests += 1
        headers = self.last_headers = request.headers
        if self._close:
            # The node began to stop before this request started. Fail the request if its body is still incomplete.
            self.stop_reading()
        if _CONTENT_ENCODING in headers or _EXPECT in headers:
            self._check_headers(request)
        return self._application(request)

    def _check_headers(self, request: web.BaseRequest) -> None:
        """Rejects a compressed body and an unsupported `Expect` header."""
        for encoding in request.headers.getall(_CONTENT_ENCODING, ()):
            if encoding.strip().lower() not in ("", "identity"):
                self._count_refused("content_encoding")
                raise ApiError(
                    415,
                    "unsupported_media_type",
                    f"The body is encoded ({_clip(encoding)}); send it uncompressed, without `Content-Encoding`.",
                    headers={hdrs.ACCEPT_ENCODING: "identity", **_CLOSE},
                )
        expected = request.headers.get(_EXPECT, "")
        if expected.lower() not in ("", "100-continue"):
            self._count_refused("expect")
            detail = f"`Expect: {_clip(expected)}` is not supported; only `100-continue` is."
            raise ApiError(417, "bad_request", detail, headers=_CLOSE)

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
            self._count_refused("malformed")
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

    # Slow clients

    def check_progress(self, now: float) -> None:
        """Aborts a transfer that is too slow. Called about once a second. `now` excludes stalls of the node."""
        self.leave_to_aiohttp()
        limits = self._limits
        transfer = self._current_transfer()
        self.usage.checkpoint, is_too_slow = check_rate(self.usage.checkpoint, transfer, now, limits)
        if transfer is None or not is_too_slow:
            return
        subject, _ = transfer
        self._count_refused("too_slow")
        log.warning("a client is too slow", address=self.address)
        if isinstance(subject, web.BaseRequest):
            detail = (
                f"The body arrived too slowly (under {limits.bytes_per_second_min} bytes/s), so the request was not "
                "executed. Retry on a faster connection."
            )
            self._fail_body(subject, ApiError(408, "too_slow", detail, headers=_CLOSE))
        else:
            self.abort()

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

    # Shutdown

    def close(self) -> None:
        """Stops accepting requests on this connection. Called at shutdown."""
        super().close()
        self.leave_to_aiohttp()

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


def usage_of(connection: RequestHandler) -> Usage:
    """Returns a connection's usage statistics. They are empty for a plain aiohttp server (`adev runserver`)."""
    return connection.usage if isinstance(connection, HttpConnection) else Usage("http", 0.0)


def note_token(connection: RequestHandler, token: Token | None) -> None:
    """Records the access token of the connection's current request, if it has one."""
    if token is not None and isinstance(connection, HttpConnection):
        connection.usage.token = token


def _clip(text: str) -> str:
    return text if len(text) <= QUOTED_LENGTH_MAX else text[:QUOTED_LENGTH_MAX] + "..."


def _length_of(message: RawRequestMessage) -> int:
    # The header may have thousands of leading zeros, and `int` rejects such a long text. The last 20 digits are
    # enough, because the parser has already checked that the value fits in 64 bits.
    return int(message.headers.get(_CONTENT_LENGTH, "0")[-20:])


def _cache_head(head: bytes, message: RawRequestMessage, length: int) -> None:
    if len(_heads) >= HEADS_MAX:
        _heads.clear()
    _heads[head] = message, length


def _is_plain(message: RawRequestMessage) -> bool:
    """Returns whether this is a keep-alive HTTP/1.1 request without upgrade, chunking, `Expect` or compression."""
    return not (
        message.should_close
        or message.upgrade
        or message.chunked
        or message.version != HttpVersion11
        or _EXPECT in message.headers
        or _CONTENT_ENCODING in message.headers
    )
