"""Extends aiohttp's connection handler with a fast path for requests that have a small body.

For each request, aiohttp wakes the connection's request loop and creates a writer, a request, a task and a
response. That costs more than most operations of the API. `DirectHandler` skips these steps if its `find` callback
returns a handler for the request. All other requests take aiohttp's normal path. Both paths use aiohttp's parser.

During a fast-path request, aiohttp's request loop sleeps, and the connection is marked as busy. As on the normal
path, later requests wait, the idle timeout starts after the response, and a shutdown waits for the request.

Many clients send the *head* (request line and headers) first, and the body later. The fast path waits up to about a
second for the body. Then a periodic call of `leave_to_aiohttp` hands the request to the normal path.

Clients often repeat the same head, so parsed heads are cached. The cache is used only at a *request boundary*,
where the parser has consumed only complete requests and the next byte must start a new request.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from aiohttp import hdrs
from aiohttp.http import HttpVersion11, RawRequestMessage
from aiohttp.streams import StreamReader
from aiohttp.web_protocol import RequestHandler
from multidict import CIMultiDictProxy, istr

from ..settings.tokens import Token
from .connection_usage import Usage

#: Larger bodies take the normal path, which enforces a minimum transfer rate.
SMALL_BODY_BYTES_MAX = 64 << 10

_CONTENT_ENCODING, _CONTENT_LENGTH = istr(hdrs.CONTENT_ENCODING), istr(hdrs.CONTENT_LENGTH)
_EXPECT = istr(hdrs.EXPECT)

_HEAD_END = b"\r\n\r\n"
#: Maximum number and size of cached heads. The cache is cleared when it is full.
HEADS_MAX, HEAD_BYTES_MAX = 512, 1_024
#: Maps the bytes of a head to the parsed message and the body length. All connections share this cache.
_heads: dict[bytes, tuple[RawRequestMessage, int]] = {}

#: Handles a request (the last argument is the body) and responds with `DirectHandler.send`. It may raise
#: `ConnectionError` if the client disconnected.
Answer = Callable[["DirectHandler", RawRequestMessage, bytes], Coroutine[Any, Any, None]]
#: Returns the fast-path handler for a request head and body length, or None to take the normal path.
Find = Callable[[RawRequestMessage, int], Answer | None]


class DirectHandler(RequestHandler):
    """Serves one connection, on the fast path when possible."""

    __slots__ = (
        "_answering", "_find", "_head", "_parked_waiter", "_parsed_bytes", "last_headers", "sent_bytes", "token",
        "usage",
    )  # fmt: skip

    def __init__(self, *arguments: Any, find: Find | None = None, **options: Any) -> None:
        super().__init__(*arguments, **options)
        # Lower this handler's limit of queued requests by one, or aiohttp's parser could stay paused forever. The
        # parser pauses when its own count reaches the limit. The handler resumes it only if the handler's count has
        # reached the limit, too. But the parser counts one request too many if a body arrives after its head.
        self._max_msg_queue_size -= 1
        self._find = find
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

    def data_received(self, data: bytes) -> None:
        if self._answering is not None or self._find is None:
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
        answer = find(message, length)
        if answer is None:
            return False
        self._request_count += 1
        self._begin(answer, message, data[len(self._head) :])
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
        answer = find(message, length) if length <= SMALL_BODY_BYTES_MAX else None
        if self._mark_boundary(message, payload) and answer is not None:
            _cache_head(self._head, message, length)
        if answer is None:
            self.leave_to_aiohttp()
        elif payload.is_eof():
            assert self._parser is not None, "cleared only when the connection is lost"
            self._messages.clear()
            self._parser.message_consumed()
            # Read the buffer directly. Reading through the stream would make aiohttp run its parser again.
            self._begin(answer, message, b"".join(payload._buffer) if length else b"")

    def _mark_boundary(self, message: RawRequestMessage, payload: StreamReader) -> bool:
        """Returns whether the parser has consumed exactly this request. If so, records a request boundary."""
        if not payload.is_eof() or self._parsed_bytes != len(self._head) + _length_of(message):
            return False
        self._parsed_bytes = 0
        return True

    def _begin(self, answer: Answer, message: RawRequestMessage, body: bytes) -> None:
        self._request_in_progress = True
        self.usage.requests += 1
        self.last_headers = message.headers
        self._answering = self._loop.create_task(self._answer(answer, message, body))

    def leave_to_aiohttp(self) -> None:
        """Hands the connection back to aiohttp's request loop, unless a fast-path request is running."""
        if self._parked_waiter is not None and self._answering is None:
            self._waiter, self._parked_waiter = self._parked_waiter, None
            if not self._waiter.done():
                self._waiter.set_result(None)

    async def _answer(self, answer: Answer, message: RawRequestMessage, body: bytes) -> None:
        try:
            await answer(self, message, body)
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

    def close(self) -> None:
        """Stops accepting requests on this connection. Called at shutdown."""
        super().close()
        self.leave_to_aiohttp()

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

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._answering is not None and self._manager is not None and self._manager.handler_cancellation:
            self._answering.cancel()
        super().connection_lost(exc)
        if self._parked_waiter is not None:
            self._parked_waiter.cancel()


def usage_of(connection: RequestHandler) -> Usage:
    """Returns a connection's usage statistics. They are empty for a plain aiohttp server (`adev runserver`)."""
    return connection.usage if isinstance(connection, DirectHandler) else Usage("http", 0.0)


def note_token(connection: RequestHandler, token: Token | None) -> None:
    """Records the access token of the connection's current request, if it has one."""
    if token is not None and isinstance(connection, DirectHandler):
        connection.usage.token = token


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
