"""A minimal client for the stream protocol. It can cancel requests or disconnect, and reports unexpected responses.

A `StreamWire` is one WebSocket (RFC 6455). It uses an all-zero mask, so masking does not change the payload.
"""

from __future__ import annotations

import asyncio
import json
import struct
from collections.abc import Callable, Iterator
from typing import Any

from mufakat_server.services.simulation.transports import Transport
from tests.simulation.clients.http_connection import Answer, Connection, message

_UPGRADE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
}
_TEXT, _CLOSE, _PING, _PONG = 0x81, 0x88, 0x89, 0x8A


class Frames:
    """Parses the bytes that a node writes into WebSocket frames."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._is_open = False
        #: The node rejected the WebSocket handshake.
        self.is_refused = False

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Adds data, and yields the first byte and the payload of each complete frame."""
        self._buffer += data
        if not self._is_open:
            end = self._buffer.find(b"\r\n\r\n")
            self._is_open = end >= 0 and self._buffer.startswith(b"HTTP/1.1 101 ")
            self.is_refused = end >= 0 and not self._is_open
            if not self._is_open:
                return
            del self._buffer[: end + 4]
        while (frame := self._next()) is not None:
            yield frame

    def _next(self) -> tuple[int, bytes] | None:
        if len(self._buffer) < 2:
            return None
        kind, size, begin = self._buffer[0], self._buffer[1], 2
        if size >= 126:
            form = "!H" if size == 126 else "!Q"
            begin += struct.calcsize(form)
            if len(self._buffer) < begin:
                return None
            (size,) = struct.unpack_from(form, self._buffer, 2)
        if len(self._buffer) < begin + size:
            return None
        data = bytes(self._buffer[begin : begin + size])
        del self._buffer[: begin + size]
        return kind, data


class StreamWire(Connection):
    """One stream to a node. Create it with `connect`."""

    def __init__(self, on_trouble: Callable[[str], None]) -> None:
        self._on_trouble = on_trouble
        self._frames = Frames()
        #: A second parser sees the bytes when the node writes them. `_written` has the responses by request id,
        #: even if they never arrive.
        self._written_frames = Frames()
        self._written: dict[int, bytearray] = {}
        #: Resolves with the greeting, which is the node's first message.
        self._greeted: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        #: Pending requests by id. None means that no caller waits for the response.
        self._asked: dict[int, asyncio.Future[Answer] | None] = {}
        self._last_id = 0
        #: The events of each subscription, by request id.
        self._events: dict[int, list[Any]] = {}

    @classmethod
    async def connect(cls, host: str, port: int, on_trouble: Callable[[str], None]) -> StreamWire:
        """Opens a stream and waits for the greeting.

        Raises:
            OSError: the connection could not be opened.
            ConnectionClosed: the connection closed, or the node rejected the handshake.
        """
        _, wire = await asyncio.get_running_loop().create_connection(lambda: cls(on_trouble), host, port)
        head, _ = message("GET", "/stream", headers=_UPGRADE)
        try:
            assert isinstance(wire.transport, Transport)
            if wire.transport.kernel.peer is not None:
                wire.transport.kernel.peer.on_written = wire.on_written
            wire.transport.write(head)
            await wire._greeted
        except BaseException:
            wire.abort()
            raise
        return wire

    def on_written(self, data: bytes) -> None:
        """Records bytes at the moment when the node writes them."""
        for kind, payload in self._written_frames.feed(data):
            for number, _, body in json.loads(payload) if kind == _TEXT else ():
                self.written_of(number).extend(json.dumps(body, separators=(",", ":")).encode())

    def written_of(self, number: int) -> bytearray:
        """Returns the buffer that collects the responses which the node writes for this request."""
        return self._written.setdefault(number, bytearray())

    def ask(self, operation: str, body: Any, options: dict[str, Any]) -> tuple[int, asyncio.Future[Answer]]:
        """Sends a request, and returns its id and a future for the response."""
        self._last_id += 1
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._asked[self._last_id] = answer
        if self.is_over:
            self._fail()
        else:
            self._send(_TEXT, json.dumps([[self._last_id, operation, body, options]]).encode())
        return self._last_id, answer

    def subscribe(self, operation: str, body: Any, credit: int) -> list[Any]:
        """Starts a subscription, and returns the list to which its events are appended."""
        return self.subscribe_until_end(operation, body, credit)[0]

    def subscribe_until_end(self, operation: str, body: Any, credit: int) -> tuple[list[Any], asyncio.Future[Answer]]:
        """Like `subscribe`, and also returns a future for the response that ends the subscription."""
        number, end = self.ask(operation, body, {"credit": credit})
        return self._events.setdefault(number, []), end

    def withdraw(self, number: int) -> None:
        """Cancels a pending request and ignores its response."""
        if number in self._asked and not self.is_over:
            self._asked[number] = None
            self.ask("$cancel", {"of": number}, {})
            self._asked[self._last_id] = None

    def close(self) -> None:
        """Starts the WebSocket closing handshake."""
        if not self.is_over:
            self._send(_CLOSE, struct.pack("!H", 1000))

    # asyncio.Protocol

    def data_received(self, data: bytes) -> None:
        for kind, payload in self._frames.feed(data):
            if kind == _TEXT:
                for number, status, body in json.loads(payload):
                    self._tell(number, Answer(status, {}, json.dumps(body).encode()))
            elif kind == _PING:
                self._send(_PONG, payload)
            elif kind == _CLOSE:
                self.is_over = True
                self.transport.close()
        if self._frames.is_refused:
            self.abort()

    def connection_lost(self, error: BaseException | None) -> None:
        self._fail()

    def _fail(self) -> None:
        self._end(self._greeted, *self._asked.values())
        self._asked.clear()

    def _send(self, kind: int, data: bytes) -> None:
        size = len(data)
        if size < 126:
            head = struct.pack("!BB", kind, 0x80 | size)
        elif size < 65_536:
            head = struct.pack("!BBH", kind, 0x80 | 126, size)
        else:
            head = struct.pack("!BBQ", kind, 0x80 | 127, size)
        self.transport.write(head + bytes(4) + data)

    def _tell(self, number: int, answer: Answer) -> None:
        if number == 0:
            if answer.status == 100 and self._greeted.cancelled():
                # `connect` was cancelled while the greeting was in flight.
                return
            if answer.status != 100 or self._greeted.done():
                self._on_trouble(f"a stream was told {answer.status}: {answer.body[:200]!r}")
            else:
                self._greeted.set_result(answer)
        elif answer.status == 100 and number in self._events:
            self._events[number].append(answer.json())
        elif number not in self._asked:
            self._on_trouble(f"a stream was told of {number}, which is not under way: {answer.body[:200]!r}")
        else:
            waiting = self._asked.pop(number)
            if waiting is not None and not waiting.done():
                waiting.set_result(answer)
