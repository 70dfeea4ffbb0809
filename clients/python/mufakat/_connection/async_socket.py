"""A WebSocket (RFC 6455) on an asyncio transport. `connector` opens it, and `websocket` sends the requests.

aiohttp has such a client, but its import takes almost as long as all the rest of a `mufakat` command.
"""

import asyncio
from contextlib import suppress
from typing import Any, NamedTuple, cast

from .frames import CLOSE, END_OF_HEAD, NORMAL_CLOSURE, Head, Payload, fill_masks, frame_of, head_of, take_message
from .link import CONNECTION_ERRORS
from .tcp import end_with_reset

#: Timeout for the node's close frame.
CLOSE_SECONDS = 0.5
#: A longer head counts as invalid.
HEAD_BYTES_MAX = 64 << 10


class Message(NamedTuple):
    #: The opcode.
    type: int
    data: Payload


class AsyncSocket(asyncio.Protocol):
    """One task may receive, and any task may send or close.

    The socket never pauses reading, because the receiving task empties the buffer in each iteration of the loop.
    """

    def __init__(self) -> None:
        self._transport: asyncio.Transport
        self._received = bytearray()
        self._fragments: list[bytearray] = []
        self._masks: list[bytes] = []
        #: The receiving task waits for this future.
        self._arrival: asyncio.Future[None] | None = None
        #: Set when the connection is lost, or the server's close frame is read.
        self._ended = asyncio.Event()
        self._writable = asyncio.Event()
        self._writable.set()

    async def get(self, request: bytes) -> Head:
        """Sends an HTTP request, and reads the head of its response. Raises `ConnectionResetError`."""
        self._transport.write(request)
        # A server of another protocol may never send an empty line.
        while END_OF_HEAD not in self._received and b"HTTP/".startswith(self._received[:5]):
            if len(self._received) > HEAD_BYTES_MAX:
                return Head(0, {})
            if self._ended.is_set():
                raise ConnectionResetError("the server disconnected without a response")
            await self._next_arrival()
        head, _, self._received = self._received.partition(END_OF_HEAD)
        return head_of(head)

    async def receive(self) -> Message:
        """Returns the next message, or `CLOSE` after the last one. Does not answer a ping. Raises `InvalidFrame`."""
        while not self._received or (message := take_message(self._received, self._fragments)) is None:
            if self._ended.is_set():
                return Message(CLOSE, b"")
            await self._next_arrival()
        if message[0] == CLOSE:
            self._ended.set()
        return Message(*message)

    async def send_frame(self, payload: Payload, opcode: int) -> None:
        """Writes a frame, and then waits while the transport's buffer is full. Raises one of `CONNECTION_ERRORS`."""
        if self._transport.is_closing():
            raise ConnectionResetError("the connection is closed")
        self._transport.write(frame_of(opcode, payload, (self._masks or fill_masks(self._masks)).pop()))
        if not self._writable.is_set():
            await self._writable.wait()

    async def close(self) -> None:
        """Sends a close frame, and waits up to `CLOSE_SECONDS` for the server's reply."""
        try:
            with suppress(*CONNECTION_ERRORS):
                async with asyncio.timeout(CLOSE_SECONDS):
                    await self.send_frame(NORMAL_CLOSURE, CLOSE)
                    await self._ended.wait()
        finally:
            self.reset()

    def reset(self) -> None:
        """Ends the connection at once, and discards the data that has not left this host."""
        self._transport.abort()

    def get_extra_info(self, name: str) -> Any:
        # A TLS transport that has lost its connection raises this error.
        with suppress(AttributeError):
            return self._transport.get_extra_info(name)

    def _next_arrival(self) -> asyncio.Future[None]:
        self._arrival = asyncio.get_running_loop().create_future()
        return self._arrival

    # The callbacks of the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        end_with_reset(self, transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if self._arrival is not None and not self._arrival.done():
            self._arrival.set_result(None)

    def eof_received(self) -> None:
        # An orderly close would first write the buffer to a server that may no longer read.
        self.reset()

    def connection_lost(self, exc: Exception | None) -> None:
        self._ended.set()
        self._writable.set()
        self.data_received(b"")

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()
