"""Delays the bytes that arrive on a connection, for a requested delay (`raft.transport.partition`)."""

import asyncio
from collections import deque
from collections.abc import Callable

#: Above this size, the connection is not read, so TCP slows the sender down.
HELD_BYTES_MAX = 8 << 20
#: The memory that a chunk needs in addition to its bytes.
CHUNK_OVERHEAD_BYTES = 128


class DelayLine:
    """Passes chunks to `deliver` in the order of their arrival, even if a later one has a shorter delay."""

    def __init__(self, transport: asyncio.Transport, deliver: Callable[[bytes], None]) -> None:
        self._transport, self._deliver = transport, deliver
        self._loop = asyncio.get_running_loop()
        #: Each chunk with the time at which it is due. The timer runs for the first one.
        self._chunks: deque[tuple[float, bytes]] = deque()
        self._timer: asyncio.TimerHandle | None = None
        self._is_paused = False
        self.held_bytes = 0

    def add(self, data: bytes, delay_s: float) -> None:
        if not self._chunks:
            self._timer = self._loop.call_later(delay_s, self._on_due)
        self._chunks.append((self._loop.time() + delay_s, data))
        self.held_bytes += len(data) + CHUNK_OVERHEAD_BYTES
        if self.held_bytes > HELD_BYTES_MAX and not self._is_paused:
            self._is_paused = True
            self._transport.pause_reading()

    def take_all(self) -> bytes:
        """Removes and returns the held bytes. Call it when the connection ends."""
        if self._timer is not None:
            self._timer.cancel()
        chunks, self._chunks, self.held_bytes = self._chunks, deque(), 0
        return b"".join(data for _, data in chunks)

    def _on_due(self) -> None:
        # A timer can fire slightly early, so the first chunk is due regardless of the clock.
        chunks, due = self._chunks, [self._chunks.popleft()[1]]
        while chunks and chunks[0][0] <= self._loop.time():
            due.append(chunks.popleft()[1])
        self.held_bytes -= sum(len(data) + CHUNK_OVERHEAD_BYTES for data in due)
        if chunks:
            self._timer = self._loop.call_at(chunks[0][0], self._on_due)
        try:
            self._deliver(b"".join(due))
        except Exception:
            # asyncio does the same if `data_received` fails. No message may follow a lost one.
            self._transport.abort()
            raise
        if self._is_paused and self.held_bytes <= HELD_BYTES_MAX and not self._transport.is_closing():
            self._is_paused = False
            self._transport.resume_reading()
