"""Limits the memory for the large frames that WebSocket clients send at the same time.

aiohttp delivers a frame only when it is complete. `Intake` therefore counts the bytes on their way to aiohttp's
parser. When a frame turns out to be large, reading pauses until a budget has room for the largest allowed frame.

`Intake` also shows a short frame to the stream as soon as it is parsed. Waking the reading task, and then a writing
task, takes longer than a cache hit.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextvars import copy_context
from typing import Any

from aiohttp import WSMsgType, web

from mufakat_server.common.byte_budget import ByteBudget
from mufakat_server.common.settings.config import Settings
from mufakat_server.services.cache.request_limits import body_bytes_of

#: A frame may exceed the largest body by this many bytes, for the id, the operation and the options.
ENVELOPE_BYTES_MAX = 4_096
#: A stream may buffer this many bytes without the budget.
FREE_BYTES = 1536 << 10
#: A frame of this size has room for a read of a hundred keys.
SHORT_FRAME_BYTES_MAX = 4_096
#: A client's pings are stuck behind its large frame. So the node sends pongs at this interval without being asked.
PONG_SECONDS = 0.5
_PONG = b"\x8a\x00"
_CONTROL_HEADER_BYTES = 6


class Intake:
    """Watches one prepared WebSocket. The reader passes each message, including pings and pongs, to `is_large`, and
    calls `close` at the end."""

    def __init__(self, request: web.Request, settings: Settings, budget: ByteBudget) -> None:
        self._settings = settings
        self._budget = budget
        self._small_bytes_max = settings.body_bytes_max + ENVELOPE_BYTES_MAX
        self._large_bytes_max = body_bytes_of(settings) + ENVELOPE_BYTES_MAX
        self._connection: Any = request.protocol
        self._parser, self._connection._payload_parser = self._connection._payload_parser, self
        #: Bytes received since the reader took the last frame.
        self._received = 0
        #: Bytes of the budget that are held for the arriving frame.
        self._reserved = 0
        #: The tasks of `_reserve` and `_watch`, while a large frame arrives.
        self._tasks: list[asyncio.Task[None]] = []
        self._parsed: Sequence[tuple[Any, int]] = ()
        self._on_next: Callable[[Any], None]
        self._context = copy_context()

    def preview(self, socket: web.WebSocketResponse, on_next: Callable[[Any], None]) -> None:
        """Calls `on_next` with a short message that the reader will take next, possibly several times."""
        assert socket._reader is not None, "the WebSocket is prepared"
        self._parsed, self._on_next = socket._reader._buffer, on_next

    def feed_data(self, data: bytes) -> Any:
        self._received += len(data)
        if self._received > FREE_BYTES and not self._tasks:
            self._begin()
        result = self._parser.feed_data(data)
        if len(self._parsed) == 1 and self._parsed[0][1] <= SHORT_FRAME_BYTES_MAX:
            self._context.run(self._on_next, self._parsed[0][0])
        return result

    def feed_eof(self) -> None:
        self._parser.feed_eof()

    def is_large(self, message: Any) -> bool:
        """Notes that the reader has taken `message`. If it is large, the reader must call `claim`."""
        if message.type is WSMsgType.TEXT or message.type is WSMsgType.BINARY:
            if len(message.data) > self._small_bytes_max:
                return True
            self._received = 0
            if self._tasks:
                self._end()
        elif message.type is WSMsgType.PING or message.type is WSMsgType.PONG:
            self._received -= len(message.data) + _CONTROL_HEADER_BYTES
        return False

    async def claim(self, size: int) -> None:
        """Hands `size` bytes of the budget to the caller, which must release them."""
        if not self._tasks:
            self._begin()
        await self._tasks[0]
        self._reserved -= size
        self._end()

    def close(self) -> None:
        if self._connection._payload_parser is self:
            self._connection._payload_parser = self._parser
        if self._tasks:
            self._end()

    def _begin(self) -> None:
        self._connection._pause_reading_for_buffer()
        self._tasks = [asyncio.create_task(run(), name="admit a large frame") for run in (self._reserve, self._watch)]

    def _end(self) -> None:
        for task in self._tasks:
            task.cancel()
        self._budget.release(self._reserved)
        self._tasks, self._reserved, self._received = [], 0, 0
        self._connection._resume_reading_for_buffer()

    async def _reserve(self) -> None:
        await self._budget.take(self._large_bytes_max)
        self._reserved = self._large_bytes_max
        self._connection._resume_reading_for_buffer()

    async def _watch(self) -> None:
        """Sends pongs, and disconnects a client that holds a reservation but sends too slowly."""
        settings, transport = self._settings, self._connection.transport
        checkpoint, seconds = self._received, 0.0
        while transport is not None and not transport.is_closing():
            transport.write(_PONG)
            await asyncio.sleep(PONG_SECONDS)
            # It is not the client's fault if the reader is paused, and earlier frames wait.
            if self._reserved and not self._parsed:
                seconds += PONG_SECONDS
            if seconds >= settings.body_timeout_ms / 1000:
                if self._received - checkpoint < settings.body_bytes_per_second_min * seconds:
                    transport.abort()
                checkpoint, seconds = self._received, 0.0
