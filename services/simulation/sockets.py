"""The kernel side of a simulated TCP socket, with its send and receive buffers.

Bytes arrive in order and at most once. A segment waits for retransmission while its link is cut or loses packets of
its size, and later segments wait behind it. See `services.simulation.network`.
"""

import errno
import os
import socket
import struct
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any, Protocol

from .loop import Process, State, WorldLoop

SEND_BUFFER_BYTES = 64 << 10
RECEIVE_BUFFER_BYTES = 128 << 10
SEGMENT_BYTES_MAX = 32 << 10
#: The first and the maximum retransmission timeout. The timeout doubles with each try.
RESEND_US_MIN, RESEND_US_MAX = 200_000, 120_000_000
#: Keepalive socket options: idle time (named differently on macOS), time between probes, and number of probes.
PROBING: tuple[int, ...] = (
    getattr(socket, "TCP_KEEPIDLE", 0) or getattr(socket, "TCP_KEEPALIVE", 0),
    socket.TCP_KEEPINTVL,
    socket.TCP_KEEPCNT,
)
#: The defaults of these three options. Times are in seconds.
KEEPALIVE_S = (7200, 75, 9)
#: Not every system has this option.
USER_TIMEOUT: int = getattr(socket, "TCP_USER_TIMEOUT", 0)
#: The values of SO_LINGER with which `close` discards the unsent data and resets the connection. Windows has shorts.
ABORTING = (struct.pack("ii", 1, 0), struct.pack("HH", 1, 0))


def os_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class NetworkInterface(Protocol):
    """The part of `services.simulation.network.Network` that a socket uses."""

    loop: WorldLoop
    random: Random
    count: Callable[[str], None]

    def carries(self, sender: Any, to: Any, size: int = 0) -> bool: ...

    def delay_us(self, sender: Any, to: Any, size: int = 0) -> int: ...

    def splits(self, sender: Any, to: Any) -> bool: ...


class HostInterface(Protocol):
    """The part of `services.simulation.network.Host` that a socket uses."""

    name: str
    address: str
    sockets: dict[Socket, None]

    @property
    def network(self) -> NetworkInterface: ...


class Socket:
    def __init__(self, host: HostInterface, process: Process, *, port: int) -> None:
        self.host = host
        self.process = process
        #: The host's address when the socket was opened.
        self.address = host.address
        self.port = port
        self._network = host.network
        self._loop = host.network.loop
        self.peer: Socket | None = None
        self.peer_host: HostInterface | None = None
        self.is_open = True
        #: The asyncio transport, which is told of data, free buffer space and errors. None until `accept`.
        self.owner: Any = None
        self._unread: list[bytes] = []
        self.unread_bytes = 0
        #: True if the peer has finished sending (FIN).
        self.at_end = False
        #: The error that broke the connection.
        self.error: OSError | None = None
        self._unsent: deque[bytes] = deque()
        self.unsent_bytes = 0
        #: Bytes that were sent but have not arrived yet.
        self._in_transit = 0
        self._latest_us = 0
        self._ends = False
        #: Segments that wait until their link is repaired, in order, and the time at which the first one stalled.
        self._stalled: deque[bytes | None] = deque()
        self._stalled_since_us: int | None = None
        self._has_gap = False
        self.options: dict[tuple[int, int], Any] = {}
        #: An optional callback that gets the data of each write. Calls stop once the peer is known to have closed.
        self.on_written: Callable[[bytes], None] | None = None
        host.sockets[self] = None

    def join(self, peer: Socket) -> None:
        for one, other in ((self, peer), (peer, self)):
            one.peer, one.peer_host = other, other.host

    # Interface for the transport

    @property
    def is_peer_closed(self) -> bool:
        """True if this kernel knows that the peer has closed the connection, or that the connection is broken."""
        return self.at_end or self.error is not None

    @property
    def free_bytes(self) -> int:
        """Free space in the send buffer."""
        return SEND_BUFFER_BYTES - self.unsent_bytes - self._in_transit

    def send(self, data: bytes) -> None:
        """Queues data for sending. The caller must have checked the free space."""
        self._unsent.append(data)
        self.unsent_bytes += len(data)
        self._pump()

    def end(self) -> None:
        """Sends FIN after the queued data."""
        if not self._ends:
            self._ends = True
            self._pump()

    def read(self, size_max: int) -> bytes:
        """Returns at most `size_max` received bytes. This frees buffer space, so the peer may send more."""
        data = b"".join(self._unread)
        self._unread.clear()
        if len(data) > size_max:
            self._unread.append(data[size_max:])
            data = data[:size_max]
        self.unread_bytes -= len(data)
        peer = self.peer
        if peer is not None and peer.unsent_bytes and self._network.carries(self.host, peer.host):
            self._loop.after(self._network.delay_us(self.host, peer.host), peer._pump)
        return data

    def close(self, *, reset: bool) -> None:
        """Closes the socket. The queued data is still sent, unless `reset` or SO_LINGER aborts the connection."""
        if not self.is_open:
            return
        reset = reset or self.options.get((socket.SOL_SOCKET, socket.SO_LINGER)) in ABORTING
        if not reset and self.peer is not None:
            self.owner = None
            self._ends = True
            self.is_open = False
            self._pump()
            if not self.unsent_bytes:
                self._forget_once_sent()
            return
        peer = self.peer
        self.forget()
        if peer is not None:
            self._send_control(peer, lambda: peer.fail(os_error(errno.ECONNRESET)))

    def forget(self) -> None:
        """Drops the socket without notifying the peer or the owner."""
        self.is_open = False
        self._unsent.clear()
        # Dropping stalled segments leaves a gap in the byte stream, so no later segment may be delivered either.
        self._has_gap = self._has_gap or bool(self._stalled)
        self._stalled.clear()
        self.unsent_bytes = self._in_transit = 0
        self.host.sockets.pop(self, None)

    def fail(self, error: OSError) -> None:
        """Breaks the connection and notifies the owner."""
        if self.error is not None or self not in self.host.sockets:
            return
        self.error = error
        self.forget()
        self._notify()

    def reset_by_network(self) -> None:
        """Resets both ends of the connection, as a middlebox would."""
        for each in (self, self.peer):
            if each is not None:
                each.fail(os_error(errno.ECONNRESET))

    # Transmission

    def _pump(self) -> None:
        """Sends as much as fits into the peer's receive buffer."""
        peer, network = self.peer, self._network
        if peer is None:
            return
        while self._unsent:
            free = RECEIVE_BUFFER_BYTES - peer.unread_bytes - self._in_transit
            if free <= 0:
                return
            data = self._unsent.popleft()
            size = min(len(data), free, SEGMENT_BYTES_MAX)
            if size > 1 and network.splits(self.host, peer.host):
                size = network.random.randint(1, size - 1)
            if size < len(data):
                self._unsent.appendleft(data[size:])
                data = data[:size]
            self.unsent_bytes -= size
            self._in_transit += size
            self._transmit(data)
        if self._ends and self._latest_us >= 0:
            self._transmit(None)
            self._latest_us = -1
            if not self.is_open:
                self._forget_once_sent()

    def _transmit(self, segment: bytes | None) -> None:
        assert self.peer is not None
        size = 0 if segment is None else len(segment)
        at_us = max(self._loop.now_us + self._network.delay_us(self.host, self.peer.host, size), self._latest_us)
        self._latest_us = at_us
        self._loop.note(f"{self.host.name} {at_us} {size}")
        self._loop.at(at_us, self._arrive, segment)

    def _arrive(self, segment: bytes | None) -> None:
        """Delivers a segment to the peer; None stands for FIN. If the link loses it, the segment waits."""
        peer = self.peer
        assert peer is not None
        if self._has_gap:
            return
        if self._stalled or not self._passes(segment):
            self._stalled.append(segment)
            self._stall()
            return
        if peer not in peer.host.sockets:
            # The peer's kernel does not know this connection and replies with a reset.
            if segment is not None:
                self._send_control(self, lambda: self.fail(os_error(errno.ECONNRESET)))
            return
        if segment is None:
            peer.at_end = True
        else:
            self._in_transit -= len(segment)
            if not peer.is_open:
                # The peer's process has closed the socket and will not read this data, so its kernel sends a reset.
                peer.forget()
                self._send_control(self, lambda: self.fail(os_error(errno.ECONNRESET)))
                return
            peer._unread.append(segment)
            peer.unread_bytes += len(segment)
            self._notify()
        peer._notify()

    def _passes(self, segment: bytes | None) -> bool:
        assert self.peer is not None
        return self._network.carries(self.host, self.peer.host, len(segment or b""))

    def link_is_mended(self) -> None:
        """Schedules the retransmission of stalled data. A longer stall means a longer delay, as in TCP's backoff."""
        if self._stalled_since_us is not None:
            waited_us = min(self._loop.now_us - self._stalled_since_us, RESEND_US_MAX)
            self._loop.after(self._network.random.randint(1_000, max(waited_us, RESEND_US_MIN)), self._send_again)

    def _send_again(self) -> None:
        if not self._stalled or not self._passes(self._stalled[0]):
            return
        self._stalled_since_us = None
        stalled, self._stalled = self._stalled, deque()
        for segment in stalled:
            self._arrive(segment)

    def _stall(self) -> None:
        if self._stalled_since_us is not None:
            return
        since_us = self._stalled_since_us = self._loop.now_us
        if self._loses_only_large():
            self._network.count("fault: a large packet was lost")
        timeout_ms = self.options.get((socket.IPPROTO_TCP, USER_TIMEOUT), 0)
        if timeout_ms:
            self._loop.after(timeout_ms * 1000, self._give_up, since_us)

    def _give_up(self, since_us: int) -> None:
        """Breaks the connection after TCP_USER_TIMEOUT, if the stall that began at `since_us` has not ended."""
        if self._stalled_since_us == since_us:
            self._network.count("fault: a connection broke in silence")
            if self.peer is not None and self._loses_only_large():
                # The kernel sends no reset when it gives up. It sends one in reply to the peer's next probe.
                self.peer.on_silence(is_answered=True)
            self.fail(os_error(errno.ETIMEDOUT))

    def _loses_only_large(self) -> bool:
        """Returns True if the first stalled segment waits only because of its size."""
        return bool(self._stalled) and self._passes(None) and not self._passes(self._stalled[0])

    def on_silence(self, *, is_answered: bool = False) -> None:
        """Starts the keepalive timeout, because the peer is cut off or gone. With `is_answered`, the first probe gets
        a reply."""
        if not self.options.get((socket.SOL_SOCKET, socket.SO_KEEPALIVE)):
            return
        idle_s, every_s, probes = (
            self.options.get((socket.IPPROTO_TCP, option), default)
            for option, default in zip(PROBING, KEEPALIVE_S, strict=True)
        )
        self._loop.after((idle_s + (0 if is_answered else every_s * probes)) * 1_000_000, self._probe)

    def _probe(self) -> None:
        peer_host = self.peer_host
        if peer_host is None or self not in self.host.sockets or not self.is_open:
            return
        network = self._network
        if not (network.carries(self.host, peer_host) and network.carries(peer_host, self.host)):
            network.count("fault: a quiet connection broke in silence")
            self.fail(os_error(errno.ETIMEDOUT))
        elif self.peer is not None and self.peer not in peer_host.sockets:
            # The peer has restarted and does not know this connection.
            self.fail(os_error(errno.ECONNRESET))

    def _forget_once_sent(self) -> None:
        """Removes a closed socket from its host, unless it still has data to deliver."""
        if not self._in_transit and not self.unsent_bytes:
            self.host.sockets.pop(self, None)
        elif self.process.state is State.DEAD:
            self._loop.after(RESEND_US_MAX, self.forget)

    def _send_control(self, receiver: Socket, call: Callable[[], None]) -> None:
        """Delivers a control packet, such as a reset, to a socket after the link's delay. A cut link drops it."""
        network = self._network
        sender, to = (receiver.peer_host or self.host), receiver.host
        if network.carries(sender, to):
            self._loop.after(network.delay_us(sender, to), call)

    def _notify(self) -> None:
        owner, process = self.owner, self.process
        if owner is None:
            if not self.is_open:
                self._forget_once_sent()
        elif process.state is State.RUNS:
            owner.on_kernel()
        else:
            process.when_running(owner.on_kernel)
