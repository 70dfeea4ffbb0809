"""Buffers and writes the replies and push messages of one Redis client connection.

A large reply or message waits in the connection's *backlog*, and is encoded only as fast as the client reads it. All
later output queues behind it, so a push message never lands inside a reply.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, Literal, NamedTuple

from mufakat_server.common.system.runtime import settle

from ..resp.replies import OK, PIECE_BYTES, encode_in_pieces, encode_short, estimated_bytes

#: A connection runs no further commands while it holds this many bytes.
HELD_BYTES_MAX = 256 << 10


class Unsent(NamedTuple):
    pieces: Iterator[bytes]
    size: int
    #: "reply" is not encoded yet. "shared" is a large message whose memory other subscribers use too.
    kind: Literal["encoded", "reply", "shared"]


class HeldReplies:
    """The output that waits for `SUBSCRIBE` and `UNSUBSCRIBE` commands to take effect. Each such command starts a
    *part*, which has its confirmation and the replies that follow it."""

    def __init__(self) -> None:
        self.parts: deque[list[bytes | Unsent]] = deque()
        self._bytes = 0
        self._woken = asyncio.Event()

    def add(self, output: bytes | Unsent) -> None:
        self.parts[-1].append(output)
        self._bytes += _size_of(output)

    def take_part(self) -> list[bytes | Unsent]:
        part = self.parts.popleft()
        self._bytes -= sum(map(_size_of, part))
        self.wake()
        return part

    def wake(self) -> None:
        self._woken.set()

    async def wait(self) -> None:
        """Waits until a part is taken or `wake` is called."""
        self._woken.clear()
        await self._woken.wait()

    async def drain(self, bytes_max: int = 0) -> None:
        """Waits until at most `bytes_max` bytes are held."""
        while self._bytes > bytes_max:
            await self.wait()


class Output(asyncio.Protocol):
    """The writing half of `services.protocols.redis.connection.connection.RedisConnection`."""

    _send: Callable[[bytes], None]

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self._replies: list[bytes] = []
        self._reply_bytes = 0
        self._held = HeldReplies()
        self._backlog: deque[Unsent] = deque()
        self._backlog_bytes = {"encoded": 0, "reply": 0, "shared": 0}
        self._next_turn: asyncio.Handle | None = None
        #: Total bytes given to the transport, except by the fast path of local hits.
        self._written_bytes = 0
        #: True while the transport's buffer is full.
        self._is_paused = False
        #: Set while writing is paused or there is a backlog. Completes when both have ended.
        self._drained: asyncio.Future[None] | None = None

    def pause_writing(self) -> None:
        self._is_paused = True
        self._on_congested()

    def resume_writing(self) -> None:
        self._is_paused = False
        self._write_backlog_soon()

    def abort(self) -> None:
        if self.transport is not None:
            self.transport.abort()
            self._drop_backlog()

    @property
    def is_holding(self) -> bool:
        return bool(self._held.parts)

    def send(self, encoded: bytes) -> None:
        """Writes push messages after the replies to earlier commands."""
        self._replies.append(encoded)
        self._write()

    def send_ahead(self, output: bytes | Unsent) -> None:
        """Works like `send`, but overtakes the output that `hold` has held back."""
        self._write()
        self._emit(output)

    def hold(self) -> None:
        """Holds back all further output, until the matching call of `release`."""
        self._write()
        self._held.parts.append([])

    def release(self) -> None:
        """Ends the oldest `hold`."""
        self._write()
        for output in self._held.take_part():
            self._emit(output)

    def unsent_bytes(self) -> int:
        """Returns the size of the encoded output that the client has not read."""
        if self.transport is None or self.transport.is_closing():
            return 0
        return self.transport.get_write_buffer_size() + self._backlog_bytes["encoded"]

    def unsent_shared_bytes(self) -> int:
        return self._backlog_bytes["shared"]

    def _buffer(self, reply: Any, protocol: int) -> int:
        """Adds a reply to the output. Returns its size, which is an estimate for a large reply."""
        has_room = self._reply_bytes < PIECE_BYTES and not self._backlog
        encoded = encode_short(reply, protocol) if has_room or reply is OK or type(reply) is int else None
        if encoded is None:
            pieces = encode_in_pieces(reply, protocol)
            encoded = next(pieces) if has_room else b""
            if not has_room or len(encoded) >= PIECE_BYTES:
                unsent = Unsent(chain([encoded], pieces), estimated_bytes(reply), "reply")
                self._write()
                (self._held.add if self._held.parts else self._emit)(unsent)
                return unsent.size
        size = len(encoded)
        self._replies.append(encoded)
        self._reply_bytes += size
        return size

    def _write(self) -> None:
        if self._replies:
            encoded, self._replies, self._reply_bytes = b"".join(self._replies), [], 0
            (self._held.add if self._held.parts else self._emit)(encoded)

    def _emit(self, output: bytes | Unsent) -> None:
        if self.transport is None or self.transport.is_closing():
            return
        if isinstance(output, bytes):
            if not self._backlog:
                self._written_bytes += len(output)
                self._send(output)
                return
            output = Unsent(iter([output]), len(output), "encoded")
        self._backlog.append(output)
        self._backlog_bytes[output.kind] += output.size
        self._on_congested()
        self._write_backlog_soon()

    def _write_backlog_soon(self) -> None:
        if self._next_turn is None:
            self._next_turn = asyncio.get_running_loop().call_soon(self._write_backlog)

    def _write_backlog(self) -> None:
        """Encodes and writes about one piece. Output that is already encoded costs little, so it does not count."""
        assert self.transport is not None
        self._next_turn, left = None, PIECE_BYTES
        while self._backlog and left > 0 and not self._is_paused and not self.transport.is_closing():
            pieces, size, kind = self._backlog[0]
            try:
                piece = next(pieces, None)
            except Exception:
                # The client has a part of the reply, and would wait for the rest for ever.
                self.abort()
                raise
            if piece is None:
                self._backlog.popleft()
                self._backlog_bytes[kind] -= size
            else:
                left -= 0 if kind == "encoded" else len(piece)
                self._written_bytes += len(piece)
                self._send(piece)
        if self._is_paused or self.transport.is_closing():
            return
        if self._backlog:
            self._write_backlog_soon()
        else:
            self._on_drained()

    def _drop_backlog(self) -> None:
        self._backlog.clear()
        self._backlog_bytes = dict.fromkeys(self._backlog_bytes, 0)

    def _close_after_output(self) -> None:
        assert self.transport is not None
        if self._backlog and self._drained is not None:
            self._drained.add_done_callback(lambda _: self._close_after_output())
        else:
            self.transport.close()

    def _on_congested(self) -> None:
        if self._drained is None:
            self._drained = asyncio.get_running_loop().create_future()

    def _on_drained(self) -> None:
        if self._drained is not None:
            settle(self._drained, None)
            self._drained = None


def _size_of(output: bytes | Unsent) -> int:
    return len(output) if isinstance(output, bytes) else output.size
