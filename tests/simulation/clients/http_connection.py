"""A minimal HTTP/1.1 client that can send in pieces, pipeline requests, read late and disconnect at any moment.

A `Wire` is one connection. Responses arrive in the order of the requests. An event stream is the last response on
its connection.
"""

from __future__ import annotations

import asyncio
import json
from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Answer:
    status: int
    headers: dict[str, str]
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)


class ConnectionClosed(Exception):
    """The connection closed before the response was complete."""


class Connection(asyncio.Protocol):
    """Base class of the HTTP client and the stream client."""

    transport: asyncio.Transport
    is_over = False

    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    def abort(self) -> None:
        self.transport.abort()

    def _end(self, *waiting: asyncio.Future | None) -> None:
        """Marks the connection as over, and fails those of the futures that are pending."""
        self.is_over = True
        for future in waiting:
            if future is not None and not future.done():
                future.set_exception(ConnectionClosed())
                # Mark the exception as retrieved, because the caller may no longer be waiting.
                future.exception()


class Wire(Connection):
    """One HTTP connection. Create it with `connect`."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._waiting: deque[asyncio.Future[Answer]] = deque()
        self._stream: asyncio.Future[bytes] | None = None
        self._streaming = False
        self._chunks: deque[bytes] = deque()

    @classmethod
    async def connect(cls, host: str, port: int) -> Wire:
        """Opens a connection. Raises `OSError` if that fails."""
        _, wire = await asyncio.get_running_loop().create_connection(cls, host, port)
        return wire

    def get(self, path: str, headers: dict[str, str] | None = None) -> asyncio.Future[Answer]:
        """Sends a GET, and returns a future for its response."""
        head, _ = message("GET", path, headers=headers)
        return self.expect(head)

    def expect(self, data: bytes) -> asyncio.Future[Answer]:
        """Sends the bytes of a request, or its first bytes, and returns a future for the response."""
        answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._waiting.append(answer)
        if self.is_over:
            self._fail()
        else:
            self.transport.write(data)
        return answer

    def send(self, data: bytes) -> None:
        """Sends more bytes of a partly sent request."""
        if not self.is_over:
            self.transport.write(data)

    async def events(self) -> AsyncIterator[tuple[str, str, Any]]:
        """Yields the server-sent events of the current response as `(id, name, data)`. A heartbeat is ("", "",
        None)."""
        buffer = b""
        while True:
            while b"\n\n" in buffer:
                block, _, buffer = buffer.partition(b"\n\n")
                yield _event(block)
            chunk = await self._next_chunk()
            if not chunk:
                return
            buffer += chunk

    def close(self) -> None:
        self.transport.close()

    async def _next_chunk(self) -> bytes:
        """Returns the next chunk, or b"" at the end of the response. Raises `ConnectionClosed` if the connection
        closed."""
        if not self._chunks:
            if self.is_over:
                raise ConnectionClosed
            self._stream = asyncio.get_running_loop().create_future()
            return await self._stream
        return self._chunks.popleft()

    # asyncio.Protocol

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        while self._read_one():
            pass

    def eof_received(self) -> bool:
        self._fail()
        return False

    def connection_lost(self, error: BaseException | None) -> None:
        self._fail()

    def _fail(self) -> None:
        self._end(*self._waiting, self._stream)
        self._waiting.clear()

    def _read_one(self) -> bool:
        """Parses one response or one chunk from the buffer. Returns False if more data is needed."""
        if self._streaming:
            return self._read_chunk()
        end = self._buffer.find(b"\r\n\r\n")
        if end < 0:
            return False
        lines = self._buffer[:end].decode("latin-1").split("\r\n")
        headers = {}
        for line in lines[1:]:
            name, _, value = line.partition(":")
            headers[name.strip().lower()] = value.strip()
        status = int(lines[0].split()[1])
        if headers.get("transfer-encoding") == "chunked":
            del self._buffer[: end + 4]
            self._streaming = True
            self._tell(Answer(status, headers, b""))
            return True
        whole = end + 4 + int(headers.get("content-length", 0))
        if len(self._buffer) < whole:
            return False
        body = bytes(self._buffer[end + 4 : whole])
        del self._buffer[:whole]
        if status >= 200:
            self._tell(Answer(status, headers, body))
        return True

    def _read_chunk(self) -> bool:
        line = self._buffer.find(b"\r\n")
        if line < 0:
            return False
        size = int(self._buffer[:line], 16)
        if len(self._buffer) < line + 2 + size + 2:
            return False
        chunk = bytes(self._buffer[line + 2 : line + 2 + size])
        del self._buffer[: line + 2 + size + 2]
        if not chunk:
            self._streaming = False
        if self._stream is not None and not self._stream.done():
            self._stream.set_result(chunk)
        else:
            self._chunks.append(chunk)
        return True

    def _tell(self, answer: Answer) -> None:
        if self._waiting:
            waiting = self._waiting.popleft()
            if not waiting.done():
                waiting.set_result(answer)


def message(method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None) -> tuple[bytes, bytes]:
    lines = [f"{method} {path} HTTP/1.1", "Host: localhost"]
    lines += [f"{name}: {value}" for name, value in (headers or {}).items()]
    if body or method == "POST":
        lines += ["Content-Type: application/json", f"Content-Length: {len(body)}"]
    return ("\r\n".join(lines) + "\r\n\r\n").encode(), body


def _event(block: bytes) -> tuple[str, str, Any]:
    fields = {}
    for line in block.decode().split("\n"):
        name, _, value = line.partition(": ")
        fields[name] = value
    if "event" not in fields:
        return "", "", None
    return fields.get("id", ""), fields["event"], json.loads(fields["data"])
