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
from mufakat_server.services.base.node.response_budget import Reader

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

    __slots__ = ("_bytes", "_woken", "parts")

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


class Output:
    """The output of one connection.

    Args:
        on_drained: called when writing has resumed and the backlog is empty.
    """

    __slots__ = (
        "_next_turn", "_on_drained", "_transport", "backlog", "backlog_bytes", "drained", "held", "is_paused",
        "reader", "replies", "reply_bytes", "transmit",
    )  # fmt: skip

    def __init__(self, transport: asyncio.Transport, on_drained: Callable[[], None]) -> None:
        self._transport = transport
        self._on_drained = on_drained
        #: Gives bytes to the transport, ahead of all buffered output. A graceful close replaces this function.
        self.transmit: Callable[[bytes], None] = transport.write
        #: The encoded replies that wait for the next `flush`, and their size.
        self.replies: list[bytes] = []
        self.reply_bytes = 0
        self.held = HeldReplies()
        self.backlog: deque[Unsent] = deque()
        #: The size of the backlog, by `Unsent.kind`.
        self.backlog_bytes = {"encoded": 0, "reply": 0, "shared": 0}
        self._next_turn: asyncio.Handle | None = None
        #: Counts the bytes given to the transport, except by the fast path of local hits.
        self.reader = Reader(transport)
        #: True while the transport's buffer is full.
        self.is_paused = False
        #: Set while writing is paused or there is a backlog. Completes when both have ended.
        self.drained: asyncio.Future[None] | None = None

    def pause(self) -> None:
        self.is_paused = True
        self._mark_congested()

    def resume(self) -> None:
        self.is_paused = False
        self._write_backlog_soon()

    def abort(self) -> None:
        self._transport.abort()
        self._drop_backlog()

    def on_connection_lost(self) -> None:
        """Drops the backlog, and completes `drained` without calling `on_drained`."""
        self._drop_backlog()
        self._mark_drained()

    @property
    def is_holding(self) -> bool:
        return bool(self.held.parts)

    def send(self, encoded: bytes) -> None:
        """Writes push messages after the replies to earlier commands."""
        self.replies.append(encoded)
        self.flush()

    def send_ahead(self, output: bytes | Unsent) -> None:
        """Works like `send`, but overtakes the output that `hold` has held back."""
        self.flush()
        self._emit(output)

    def hold(self) -> None:
        """Holds back all further output, until the matching call of `release`."""
        self.flush()
        self.held.parts.append([])

    def release(self) -> None:
        """Ends the oldest `hold`."""
        self.flush()
        for output in self.held.take_part():
            self._emit(output)

    def unsent_bytes(self) -> int:
        """Returns the size of the encoded output that the client has not read."""
        if self._transport.is_closing():
            return 0
        return self._transport.get_write_buffer_size() + self.backlog_bytes["encoded"]

    def unsent_shared_bytes(self) -> int:
        return self.backlog_bytes["shared"]

    def add_reply(self, reply: Any, protocol: int) -> int:
        """Adds a reply to the output. Returns its size, which is an estimate for a large reply."""
        has_room = self.reply_bytes < PIECE_BYTES and not self.backlog
        encoded = encode_short(reply, protocol) if has_room or reply is OK or type(reply) is int else None
        if encoded is None:
            pieces = encode_in_pieces(reply, protocol)
            encoded = next(pieces) if has_room else b""
            if not has_room or len(encoded) >= PIECE_BYTES:
                unsent = Unsent(chain([encoded], pieces), estimated_bytes(reply), "reply")
                self.flush()
                (self.held.add if self.held.parts else self._emit)(unsent)
                return unsent.size
        size = len(encoded)
        self.replies.append(encoded)
        self.reply_bytes += size
        return size

    def flush(self) -> None:
        """Writes the buffered replies, or queues them behind held output or the backlog."""
        if self.replies:
            encoded, self.replies, self.reply_bytes = b"".join(self.replies), [], 0
            (self.held.add if self.held.parts else self._emit)(encoded)

    def close_when_written(self) -> None:
        if self.backlog and self.drained is not None:
            self.drained.add_done_callback(lambda _: self.close_when_written())
        else:
            self._transport.close()

    def _emit(self, output: bytes | Unsent) -> None:
        if self._transport.is_closing():
            return
        if isinstance(output, bytes):
            if not self.backlog:
                self.reader.written_bytes += len(output)
                self.transmit(output)
                return
            output = Unsent(iter([output]), len(output), "encoded")
        self.backlog.append(output)
        self.backlog_bytes[output.kind] += output.size
        self._mark_congested()
        self._write_backlog_soon()

    def _write_backlog_soon(self) -> None:
        if self._next_turn is None:
            self._next_turn = asyncio.get_running_loop().call_soon(self._write_backlog)

    def _write_backlog(self) -> None:
        """Encodes and writes about one piece. Output that is already encoded costs little, so it does not count."""
        self._next_turn, left = None, PIECE_BYTES
        while self.backlog and left > 0 and not self.is_paused and not self._transport.is_closing():
            pieces, size, kind = self.backlog[0]
            try:
                piece = next(pieces, None)
            except Exception:
                # The client has a part of the reply, and would wait for the rest for ever.
                self.abort()
                raise
            if piece is None:
                self.backlog.popleft()
                self.backlog_bytes[kind] -= size
            else:
                left -= 0 if kind == "encoded" else len(piece)
                self.reader.written_bytes += len(piece)
                self.transmit(piece)
        if self.is_paused or self._transport.is_closing():
            return
        if self.backlog:
            self._write_backlog_soon()
        else:
            self._mark_drained()
            self._on_drained()

    def _drop_backlog(self) -> None:
        self.backlog.clear()
        self.backlog_bytes = dict.fromkeys(self.backlog_bytes, 0)

    def _mark_congested(self) -> None:
        if self.drained is None:
            self.drained = asyncio.get_running_loop().create_future()

    def _mark_drained(self) -> None:
        if self.drained is not None:
            settle(self.drained, None)
            self.drained = None


def _size_of(output: bytes | Unsent) -> int:
    return len(output) if isinstance(output, bytes) else output.size
