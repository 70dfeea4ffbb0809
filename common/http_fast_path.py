"""aiohttp's protocol for one connection, with a shorter way for requests whose bodies are short and come at once.

For each request aiohttp wakes a loop of the connection, which makes a writer, a request, a task, a response and its
headers. That costs more than most operations. `DirectHandler` asks first whether somebody answers the message itself.

The rule of the file: aiohttp parses every request, and whatever nobody takes here goes its ordinary way. While a
request is answered here, aiohttp's own loop sleeps on and believes that one is under way. So its rules hold here as
well: what comes meanwhile waits, a pause is measured from the answer, and a node that stops lets the request end.
Many clients send the head first and then the body: that is awaited here, but not for long (`leave_to_aiohttp`).

Clients send the same heads again and again. What aiohttp made of a head is kept, and the same bytes are not parsed
anew, if they begin a request beyond doubt: the parser has read whole requests and nothing besides.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from aiohttp import hdrs
from aiohttp.http import HttpVersion11, RawRequestMessage
from aiohttp.streams import StreamReader
from aiohttp.web_protocol import RequestHandler
from multidict import istr

#: A larger body goes the ordinary way, which sees to it that it makes progress.
SMALL_BODY_BYTES_MAX = 64 << 10

_CONTENT_ENCODING, _CONTENT_LENGTH = istr(hdrs.CONTENT_ENCODING), istr(hdrs.CONTENT_LENGTH)
_EXPECT = istr(hdrs.EXPECT)

_HEAD_END = b"\r\n\r\n"
#: Heads that are kept, and the longest of them in bytes. Where there is no room for another one, all are forgotten.
HEADS_MAX, HEAD_BYTES_MAX = 512, 1_024
#: What a head says, and how long its body is. The same bytes say the same on every connection.
_heads: dict[bytes, tuple[RawRequestMessage, int]] = {}

#: Answers a request, whose body is the last argument, by `DirectHandler.send`. A `ConnectionError` may leave it: the
#: client has gone.
Answer = Callable[["DirectHandler", RawRequestMessage, bytes], Coroutine[Any, Any, None]]
#: Who answers a request with a body of so many bytes; None: it goes the ordinary way.
Find = Callable[[RawRequestMessage, int], Answer | None]


class DirectHandler(RequestHandler):
    """See the module."""

    __slots__ = ("_answering", "_asleep", "_fed", "_find", "_head")

    def __init__(self, *arguments: Any, find: Find | None = None, **options: Any) -> None:
        super().__init__(*arguments, **options)
        # aiohttp's parser stops after so many requests that wait. After a body that came late it counts one too many,
        # and would go on only if this handler had found the queue full, too.
        self._max_msg_queue_size -= 1
        self._find = find
        #: What aiohttp's loop waits for, as long as a request is here; None where that has the connection.
        self._asleep: asyncio.Future[None] | None = None
        #: The task of the request that is answered here.
        self._answering: asyncio.Task[None] | None = None
        #: Bytes that aiohttp's parser was given since it was last between two requests; None: nobody knows any more.
        self._fed: int | None = 0
        #: The head with which they began. Of one that is too long to be kept, only a piece, as many connections idle:
        #: it fits no request, and from then on all requests of this connection are parsed.
        self._head = b""

    def data_received(self, data: bytes) -> None:
        if self._answering is not None or self._find is None:
            self._fed = None
            super().data_received(data)
            return
        if self._fed == 0:
            self._head = data[: data.find(_HEAD_END, 0, HEAD_BYTES_MAX) + len(_HEAD_END)]
        asleep = self._asleep or self._waiter
        is_waiting = asleep is not None and not asleep.done()
        if is_waiting:
            # Without a waiter aiohttp parses and wakes nobody.
            self._asleep, self._waiter = asleep, None
            if self._fed == 0 and self._take_known(self._find, data):
                return
        if self._fed is not None:
            self._fed += len(data)
        earlier = len(self._messages)
        super().data_received(data)
        if is_waiting:
            self._take_next(self._find)
        elif (earlier, len(self._messages)) == (0, 1):
            # The loop of a new connection has not begun, or aiohttp has a request: it takes this one itself.
            message, payload = self._messages[0]
            if isinstance(message, RawRequestMessage) and _is_plain(message):
                self._is_read(message, payload)

    def _take_known(self, find: Find, data: bytes) -> bool:
        """Answer a request that has come whole and whose head is known. False where it is to be parsed."""
        message, length = _heads.get(self._head, (None, 0))
        if message is None or len(data) != len(self._head) + length:
            return False
        answer = find(message, length)
        if answer is None:
            return False
        self._request_count += 1
        self._begin(answer, message, data[len(self._head) :])
        return True

    def _take_next(self, find: Find) -> None:
        """See to the first message that waits, if there is one."""
        if not self._messages:
            self._waiter, self._asleep = self._asleep, None
            return
        message, payload = self._messages[0]
        # What aiohttp could not read is its own affair, and so are requests that wait for each other.
        if len(self._messages) > 1 or not isinstance(message, RawRequestMessage) or not _is_plain(message):
            self.leave_to_aiohttp()
            return
        length = _length_of(message)
        answer = find(message, length) if length <= SMALL_BODY_BYTES_MAX else None
        if self._is_read(message, payload) and answer is not None:
            _keep(self._head, message, length)
        if answer is None:
            self.leave_to_aiohttp()
        elif payload.is_eof():
            assert self._parser is not None, "it is forgotten only when the connection is lost"
            self._messages.clear()
            self._parser.message_consumed()
            # To read it as a stream would let aiohttp parse once more, for nothing.
            self._begin(answer, message, b"".join(payload._buffer) if length else b"")

    def _is_read(self, message: RawRequestMessage, payload: StreamReader) -> bool:
        """Whether the parser has read this request and nothing more: then it is between two."""
        if not payload.is_eof() or self._fed != len(self._head) + _length_of(message):
            return False
        self._fed = 0
        return True

    def _begin(self, answer: Answer, message: RawRequestMessage, body: bytes) -> None:
        self._request_in_progress = True
        self._answering = self._loop.create_task(self._answer(answer, message, body))

    def leave_to_aiohttp(self) -> None:
        """If a request is here whose body has not come, let it go the ordinary way, where somebody waits for it."""
        if self._asleep is not None and self._answering is None:
            self._waiter, self._asleep = self._asleep, None
            if not self._waiter.done():
                self._waiter.set_result(None)

    async def _answer(self, answer: Answer, message: RawRequestMessage, body: bytes) -> None:
        try:
            await answer(self, message, body)
        except ConnectionError:
            pass
        except BaseException as error:
            # Nobody must wait for an answer that never comes.
            self._close = True
            if not isinstance(error, Exception):
                raise
            self.log_exception("a request has no answer", exc_info=error)
        finally:
            self._answering = None
            self._request_in_progress = False
            if self._handler_waiter is not None:
                self._handler_waiter.set_result(None)
            self._go_on()

    def _go_on(self) -> None:
        """After an answer: take the next request, close, or wait as long as aiohttp waits between two requests."""
        assert self._asleep is not None and self._find is not None
        if self._asleep.done():
            # The connection is lost.
            return
        transport = self.transport
        if self._close or self._force_close or transport is None or transport.is_closing():
            self._asleep.cancel()
            if transport is not None:
                transport.close()
            return
        self._next_keepalive_close_time = self._loop.time() + self._keepalive_timeout
        if self._keepalive_handle is None:
            self._keepalive_handle = self._loop.call_at(self._next_keepalive_close_time, self._process_keepalive)
        self._take_next(self._find)

    def close(self) -> None:
        """Take no further request, as the node stops."""
        super().close()
        self.leave_to_aiohttp()

    async def send(self, data: bytes) -> None:
        """Write an answer, and wait as long as the client takes too little of it.

        Raises:
            ConnectionError: the client has gone.
        """
        transport = self.transport
        if transport is None or transport.is_closing():
            raise ConnectionResetError("the client has gone")
        transport.write(data)
        if self._paused:
            await self._drain_helper()

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._answering is not None and self._manager is not None and self._manager.handler_cancellation:
            self._answering.cancel()
        super().connection_lost(exc)
        if self._asleep is not None:
            self._asleep.cancel()


def _length_of(message: RawRequestMessage) -> int:
    """Bytes of the body."""
    # More than 64 bits are refused before: only zeros precede these digits, and `int` takes no thousands of them.
    return int(message.headers.get(_CONTENT_LENGTH, "0")[-20:])


def _keep(head: bytes, message: RawRequestMessage, length: int) -> None:
    if len(_heads) >= HEADS_MAX:
        _heads.clear()
    _heads[head] = message, length


def _is_plain(message: RawRequestMessage) -> bool:
    """Whether a request asks for nothing but an answer: no other protocol, no end of the connection, no word before
    the body comes, no body that is to be put together or unpacked first."""
    return not (
        message.should_close
        or message.upgrade
        or message.chunked
        or message.version != HttpVersion11
        or _EXPECT in message.headers
        or _CONTENT_ENCODING in message.headers
    )
