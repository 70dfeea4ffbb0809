"""Reads and writes the WebSocket frames (RFC 6455, 5.2) between two nodes, as a plain asyncio protocol.

aiohttp opens the connection and performs the handshake at both ends. Then a `Stream` takes over the connection, so
that there is no task or queue between the socket and the Raft groups. Frames are written and delivered
synchronously.

    1 byte   FINAL and the opcode (`kind`)
    1 byte   the MASKED bit and the payload size. A size of 126 or 127 means that 2 or 8 bytes of size follow.
    4 bytes  the mask, in all frames from the side that connected
    ...      the payload

This module does not interpret payloads, and it does not support fragmented messages.

Packets can be lost silently, for example because of a cable, a firewall or a dead host. By default, the connection
would look open for minutes. TCP's exponential backoff could also delay recovery by two minutes after the network is
repaired. So both sides detect silence:

    writing side  the kernel closes the connection if sent data is not acknowledged in time (TCP_USER_TIMEOUT). A
                  peer that is only busy still acknowledges.
    reading side  the kernel probes an idle connection (TCP keepalive)
    fallback      without these socket options, the writing side notices that its pings get no pong (`PING_SECONDS`)
"""

import asyncio
from collections.abc import Callable
from functools import cache, partial
from struct import Struct

from mufakat_server.common.net.keepalive import unacknowledged_bytes
from mufakat_server.common.net.outgoing import is_retransmitting
from mufakat_server.common.wire import MESSAGE_BYTES_MAX

from ..messaging.limits import LARGE_BYTES
from .delay import DelayLine

#: A stream is broken if sent data stays unacknowledged for this long. A longer election timeout replaces this value.
SILENCE_MS = 1_000
#: Interval between pings of the writing side. The stream is closed if a delivered ping gets no pong for this long.
PING_SECONDS = 5.0

#: WebSocket opcodes.
TEXT, BINARY, CLOSE, PING, PONG = 1, 2, 8, 9, 10

FINAL, MASKED = 0x80, 0x80
#: A zero mask leaves the payload unchanged. Masking protects proxies from malicious web pages (RFC 6455, 10.3),
#: which is not a risk between nodes.
NO_MASK = bytes(4)
#: Frame headers for a payload size of up to 125 bytes, a 16-bit size and a 64-bit size.
_SMALL, _MIDDLE, _LARGE = Struct(">BB"), Struct(">BBH"), Struct(">BBQ")


class Stream(asyncio.Protocol):
    """One end of a stream.

    Args:
        transport: the transport of a WebSocket on which no frame was sent or received yet.
        on_message: called with the opcode (TEXT or BINARY) and payload of each message. Returns False to close.
        on_writable: called when `is_full` becomes False.
        on_partial: called with the number of new bytes while a large frame is incomplete.
        is_initiator: True for the side that opened the connection. That side also sends the pings.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        on_message: Callable[[int, bytearray], bool],
        *,
        on_writable: Callable[[], None] = lambda: None,
        on_partial: Callable[[int], None] = lambda size: None,
        is_initiator: bool = False,
    ) -> None:
        self._transport = transport
        self._on_message = on_message
        self._on_writable = on_writable
        self._on_partial = on_partial
        self._masked, self._mask = (MASKED, NO_MASK) if is_initiator else (0, b"")
        self._unread = bytearray()
        #: True while the write buffer is above its high-water mark. The caller should stop writing.
        self.is_full = False
        #: True if all frames are dropped in both directions (`raft.transport.partition`). Never reset.
        self.is_muted = False
        #: The requested delay of all incoming bytes (`raft.transport.partition`).
        self.delay_s = 0.0
        #: Exists from the first delayed byte on.
        self._delayed: DelayLine | None = None
        self._loop = asyncio.get_running_loop()
        #: Completes when the connection is closed. The result is the error, or None.
        self.ended: asyncio.Future[BaseException | None] = self._loop.create_future()
        self._is_ping_answered = True
        #: Bytes written after the last ping. If more bytes than this are unacknowledged, they include the ping.
        self._bytes_after_ping = 0
        #: At the previous call of `_ping`: whether the ping had not arrived yet, and the size of the write buffer.
        self._was_ping_in_transit = False
        self._unsent_then = 0
        self._pinging = self._loop.call_later(PING_SECONDS, self._ping) if is_initiator else None
        #: aiohttp's protocol. It must be notified of the close, because aiohttp counts its connections.
        self._before = transport.get_protocol()
        transport.set_protocol(self)

    @property
    def unsent_bytes(self) -> int:
        """Number of bytes in this process's write buffer."""
        return self._transport.get_write_buffer_size()

    @property
    def is_stalled(self) -> bool:
        """True while the kernel repeats data that the network has lost."""
        return not self._transport.is_closing() and is_retransmitting(self._transport.get_extra_info("socket"))

    def write(self, kind: int, data: bytes | bytearray) -> None:
        """Writes a frame, even if `is_full` is set. Does nothing if the connection is closing."""
        size, transport = len(data), self._transport
        if self.is_muted or transport.is_closing():
            return
        self._bytes_after_ping += size
        if size < 126:
            transport.write(_SMALL.pack(FINAL | kind, self._masked | size) + self._mask + data)
        elif size < 1 << 16:
            transport.write(_MIDDLE.pack(FINAL | kind, self._masked | 126, size) + self._mask + data)
        else:
            # `writelines` avoids copying a large payload.
            transport.writelines((_LARGE.pack(FINAL | kind, self._masked | 127, size), self._mask, data))

    def close(self) -> None:
        """Sends a close frame, and closes the connection after the buffered data is sent."""
        self.write(CLOSE, b"")
        self._transport.close()

    def abort(self) -> None:
        """Closes the connection now, and discards the buffered data."""
        if not self.ended.done():
            self._transport.abort()

    def data_received(self, data: bytes, is_due: bool = False) -> None:
        if self.is_muted:
            return
        if (self.delay_s or (self._delayed and self._delayed.held_bytes)) and not is_due:
            self._delayed = self._delayed or DelayLine(self._transport, partial(self.data_received, is_due=True))
            self._delayed.add(data, self.delay_s)
            return
        unread, transport = self._unread, self._transport
        unread += data
        while len(unread) >= 2 and not transport.is_closing():
            start, size = 2, unread[1] & ~MASKED
            if size > 125:
                start = 4 if size == 126 else 10
                if len(unread) < start:
                    return
                size = int.from_bytes(unread[2:start])
                if size >= MESSAGE_BYTES_MAX:
                    self.close()
                    return
            if unread[1] & MASKED:
                start += 4
            end = start + size
            if len(unread) < end:
                if len(unread) > LARGE_BYTES:
                    self._on_partial(len(data))
                return
            first, message = unread[0], unread[start:end]
            if unread[1] & MASKED and (mask := unread[start - 4 : start]) != NO_MASK:
                _unmask(message, mask)
            del unread[:end]
            if first not in (FINAL | BINARY, FINAL | TEXT):
                self._on_control(first ^ FINAL, message)
            elif not self._on_message(first ^ FINAL, message):
                self.close()

    def _on_control(self, kind: int, data: bytearray) -> None:
        if kind == PING:
            # Do not buffer more pongs for a peer that is not reading.
            if not self.is_full:
                self.write(PONG, data)
        elif kind == PONG:
            self._is_ping_answered = True
        else:
            # A close frame, or a kind of frame that nodes never send.
            self.close()

    def _ping(self) -> None:
        """Sends the next ping, or aborts the connection if a pong is overdue. To tolerate a slow link, it aborts only
        if the peer already had the ping at the previous call, and the write buffer has kept its size since then."""
        unsent, before = self.unsent_bytes, self._unsent_then
        queued = unsent + unacknowledged_bytes(self._transport.get_extra_info("socket"))
        in_transit, was_in_transit = queued > self._bytes_after_ping, self._was_ping_in_transit
        self._unsent_then, self._was_ping_in_transit = unsent, in_transit
        if self._is_ping_answered:
            self._is_ping_answered = self._was_ping_in_transit = False
            self.write(PING, b"")
            self._bytes_after_ping = 0
        elif not in_transit and not was_in_transit and unsent == before:
            self.ended.set_result(TimeoutError("a ping was not answered"))
            self._transport.abort()
            return
        self._pinging = self._loop.call_later(PING_SECONDS, self._ping)

    # asyncio.Protocol

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        self._on_writable()

    def eof_received(self) -> None:
        # The transport closes now. The held frames may contain the handover of a leader that stops.
        if self._delayed is not None:
            self.data_received(self._delayed.take_all(), is_due=True)

    def connection_lost(self, error: Exception | None) -> None:
        if self._delayed is not None:
            self._delayed.take_all()
            self._delayed = None
        if self._pinging is not None:
            self._pinging.cancel()
        if not self.ended.done():
            self.ended.set_result(error)
        self._before.connection_lost(error)


def _unmask(data: bytearray, mask: bytearray) -> None:
    for offset, byte in enumerate(mask):
        data[offset::4] = data[offset::4].translate(_masked_by(byte))


@cache
def _masked_by(byte: int) -> bytes:
    """Returns the translation table that XORs each byte with `byte`."""
    return bytes(byte ^ each for each in range(256))
