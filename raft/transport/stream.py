"""A stream between two nodes, once it stands: frames of WebSocket (RFC 6455, 5.2) on a bare protocol of asyncio.

aiohttp makes the connection and shakes hands at both ends. Then a `Stream` takes the connection over, so that no task
and no queue lie between the socket and the groups: a frame is written by the call that makes it, and one that arrived
is handed on by the callback that read it.

    byte      FINAL and the kind of the frame
    byte      MASKED, where a mask follows, and the size; 126: the next two bytes say the size, 127: the next eight do
    4 bytes   the mask, in all frames of the end that connected
    ...       what the frame carries

The rule of the file: it knows WebSocket and nothing of what is in a frame. No message comes in several frames.

Packets may vanish: a cable, a firewall, a machine that is gone in silence. By itself a stream would stay "connected"
for minutes, and TCP, which waits twice as long after each try, might take two minutes to go on when the network is
whole again. So both ends notice it:

    the end that writes   what it sends is acknowledged within the silence allowed, or the kernel breaks the
                          connection (TCP_USER_TIMEOUT; a peer that is merely busy still acknowledges)
    the end that reads    the kernel probes a connection that is quiet (keepalive)
    where there is no such option, the writing end's pings are left unanswered (PING_SECONDS)
"""

import asyncio
from collections.abc import Callable
from functools import cache
from struct import Struct

from mufakat_server.common.keepalive import unacknowledged_bytes
from mufakat_server.common.wire import MESSAGE_BYTES_MAX

#: For so long a stream may be silent, where the settings do not ask for more.
SILENCE_MS = 1_000
#: How often the writing end pings. One that has reached the other end and has no answer for so long ends the stream.
PING_SECONDS = 5.0

#: Kinds of frames.
TEXT, BINARY, CLOSE, PING, PONG = 1, 2, 8, 9, 10

FINAL, MASKED = 0x80, 0x80
#: A mask that changes nothing. Masks keep web pages from choosing what a proxy reads (RFC 6455, 10.3); between nodes
#: there are no web pages.
NO_MASK = bytes(4)
#: How a frame begins: with a size of up to 125 bytes, of two bytes, and of eight.
_SMALL, _MIDDLE, _LARGE = Struct(">BB"), Struct(">BBH"), Struct(">BBQ")


class Stream(asyncio.Protocol):
    """One end of a stream.

    Args:
        transport: of a WebSocket that nobody has used yet.
        on_message: is given each message, as TEXT or BINARY and what it says; False ends the stream.
        on_room: called when `is_full` is no longer true.
        has_connected: whether this is the end that connected. It also asks the other one for signs of life.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        on_message: Callable[[int, bytearray], bool],
        *,
        on_room: Callable[[], None] = lambda: None,
        has_connected: bool = False,
    ) -> None:
        self._transport = transport
        self._on_message = on_message
        self._on_room = on_room
        self._masked, self._mask = (MASKED, NO_MASK) if has_connected else (0, b"")
        self._unread = bytearray()
        #: Much of what was written has not left yet: write no more.
        self.is_full = False
        self._loop = asyncio.get_running_loop()
        #: Done once the connection is over, with why it broke.
        self.ended: asyncio.Future[BaseException | None] = self._loop.create_future()
        self._is_ping_answered = True
        #: Bytes written behind the last ping; whether it was on its way still when last looked at, and what was
        #: unsent then.
        self._behind_ping = 0
        self._was_ping_on_way = False
        self._unsent_then = 0
        self._pinging = self._loop.call_later(PING_SECONDS, self._ping) if has_connected else None
        #: aiohttp's, which counts its connections.
        self._before = transport.get_protocol()
        transport.set_protocol(self)

    @property
    def unsent_bytes(self) -> int:
        """What was written and has not left this process."""
        return self._transport.get_write_buffer_size()

    def write(self, kind: int, data: bytes | bytearray) -> None:
        """Write a frame, also where the stream is full. Nothing happens where it is over."""
        size, transport = len(data), self._transport
        if transport.is_closing():
            return
        self._behind_ping += size
        if size < 126:
            transport.write(_SMALL.pack(FINAL | kind, self._masked | size) + self._mask + data)
        elif size < 1 << 16:
            transport.write(_MIDDLE.pack(FINAL | kind, self._masked | 126, size) + self._mask + data)
        else:
            # Not copied.
            transport.writelines((_LARGE.pack(FINAL | kind, self._masked | 127, size), self._mask, data))

    def close(self) -> None:
        """Say that this is the end, and end it once all that was written has left."""
        self.write(CLOSE, b"")
        self._transport.close()

    def data_received(self, data: bytes) -> None:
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
            # Who reads no answers gets no more of them.
            if not self.is_full:
                self.write(PONG, data)
        elif kind == PONG:
            self._is_ping_answered = True
        else:
            # Its end, or what no node sends.
            self.close()

    def _ping(self) -> None:
        """Ask for a sign of life. The stream is over if the last ping got there long ago and has no answer; one that
        is still on its way waits on a slow line, and the kernel judges that."""
        unsent, before = self.unsent_bytes, self._unsent_then
        queued = unsent + unacknowledged_bytes(self._transport.get_extra_info("socket"))
        is_on_way, was_on_way = queued > self._behind_ping, self._was_ping_on_way
        self._unsent_then, self._was_ping_on_way = unsent, is_on_way
        if self._is_ping_answered:
            self._is_ping_answered = self._was_ping_on_way = False
            self.write(PING, b"")
            self._behind_ping = 0
        elif not is_on_way and not was_on_way and unsent == before:
            self.ended.set_result(TimeoutError("a ping was not answered"))
            self._transport.abort()
            return
        self._pinging = self._loop.call_later(PING_SECONDS, self._ping)

    # asyncio.Protocol

    def pause_writing(self) -> None:
        self.is_full = True

    def resume_writing(self) -> None:
        self.is_full = False
        self._on_room()

    def connection_lost(self, error: Exception | None) -> None:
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
    """What each byte becomes."""
    return bytes(byte ^ each for each in range(256))
