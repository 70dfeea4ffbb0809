"""asyncio transports and servers on simulated sockets, for the loop's `create_connection` and `create_server`.

A simulated node uses these classes instead of those of asyncio or uvloop. "Kernel" here means the simulated socket
below a transport. `tests/simulation/simulator_tests/test_sockets.py` runs the same cases against real and simulated
sockets.
"""

import asyncio
import contextlib
import errno
import socket
from collections.abc import Callable
from functools import partial
from typing import Any

from mufakat_server.common.shielding import shield
from mufakat_server.common.system.runtime import settle

from .loop import Process
from .network import Host, Listening, Network
from .sockets import ABORTING, PROBING, USER_TIMEOUT, Socket, os_error

#: Maximum number of bytes in one `data_received` call.
READ_BYTES_MAX = 256 << 10
#: `pause_writing` is called when the write buffer exceeds this size.
HIGH_WATER_BYTES = 64 << 10
#: Pause after an accept that failed because no file descriptor was free.
ACCEPT_PAUSE_S = 1.0


class Sockets:
    """Creates connections and listeners for the simulated event loop."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._loop = network.loop
        #: Real socket given to `loop.sock_connect` -> the simulated socket that replaces it and has no transport yet.
        self._connected: dict[Any, Socket] = {}

    async def addresses_of(self, process: Process, host: Any, port: Any) -> list[tuple[Any, ...]]:
        addresses = await self._network.look_up(process, str(host))
        kind = socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, ""
        return [(*kind, (address, int(port or 0))) for address in addresses]

    async def connect_for(self, real: socket.socket, process: Process, address: tuple[str, int]) -> None:
        """Connects a simulated socket in place of `real`. `real` is never connected; it is only a lookup key."""
        ours = self._connected[real] = await self._connect(process, *address[:2])
        if real.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE):
            ours.options[socket.SOL_SOCKET, socket.SO_KEEPALIVE] = 1
            for option in PROBING:
                ours.options[socket.IPPROTO_TCP, option] = real.getsockopt(socket.IPPROTO_TCP, option)
        if USER_TIMEOUT:
            ours.options[socket.IPPROTO_TCP, USER_TIMEOUT] = real.getsockopt(socket.IPPROTO_TCP, USER_TIMEOUT)
        linger = socket.SOL_SOCKET, socket.SO_LINGER
        ours.options[linger] = real.getsockopt(*linger, len(ABORTING[0]))

    async def create_connection(
        self, process: Process, protocol_factory: Callable[[], Any], host: Any, port: Any, real: Any
    ) -> tuple[Transport, Any]:
        ours = self._connected.pop(real) if real is not None else await self._connect(process, host, port)
        protocol = protocol_factory()
        transport = Transport(ours, process, protocol, real)
        begun = self._loop.create_future()
        transport.begin()
        process.call_soon(settle, begun, None)
        try:
            await begun
        except BaseException:
            transport.close()
            raise
        return transport, protocol

    def create_server(self, process: Process, protocol_factory: Callable[[], Any], host: Any, port: Any) -> Server:
        """Starts a listener. Raises `OSError` if the port is in use."""
        here = self._network.host_of(process)
        port = int(port or here.new_port())
        if port in here.listening:
            raise OSError(errno.EADDRINUSE, f"error while attempting to bind on address ('{host}', {port}): in use")
        # No node calls `close_clients` or `abort_clients`.
        return Server(process, here, port, protocol_factory)  # type: ignore[abstract]

    async def _connect(self, process: Process, host: Any, port: Any) -> Socket:
        address = (await self._network.look_up(process, str(host)))[0]
        future: asyncio.Future[Socket] = self._loop.create_future()

        def tell(outcome: Socket | OSError) -> None:
            if future.done():
                return
            if isinstance(outcome, OSError):
                process.call_soon(settle, future, None, outcome)
            else:
                process.call_soon(settle, future, outcome)

        def on_done(outcome: Socket | OSError) -> None:
            process.when_running(partial(tell, outcome))

        give_up = self._network.connect(process, address, int(port), on_done)
        try:
            return await future
        except asyncio.CancelledError:
            give_up()
            raise


class Server(asyncio.AbstractServer):
    def __init__(self, process: Process, host: Host, port: int, protocol_factory: Callable[[], Any]) -> None:
        self._process = process
        self._host = host
        self._port = port
        self._protocol_factory = protocol_factory
        self._closed = process.loop.create_future()
        host.listening[port] = Listening(process, self._accept)
        self.sockets = [SocketOptions({}, (host.address, port))]

    def _accept(self, accepted: Socket) -> None:
        if accepted not in self._host.sockets:
            return
        if self._closed.done():
            accepted.close(reset=True)
            return
        if self._exceeds_limit(accepted):
            self._process.loop.call_exception_handler(
                {"message": "socket.accept() out of system resource", "exception": os_error(errno.EMFILE)}
            )
            self._process.loop.call_later(ACCEPT_PAUSE_S, self._accept, accepted)
            return
        for option, value in self.sockets[0].options.items():
            accepted.options.setdefault(option, value)
        Transport(accepted, self._process, self._protocol_factory(), None).begin()

    def _exceeds_limit(self, accepted: Socket) -> bool:
        """Returns True if the sockets that the process opened before `accepted` use up all its file descriptors."""
        own = [each for each in self._host.sockets if each.process is self._process]
        return own.index(accepted) >= self._host.descriptors_max

    def close(self) -> None:
        if self._host.listening.get(self._port) is not None and not self._closed.done():
            del self._host.listening[self._port]
        if not self._closed.done():
            self._closed.set_result(None)

    async def wait_closed(self) -> None:
        await shield(self._closed)

    def is_serving(self) -> bool:
        return not self._closed.done()

    def get_loop(self) -> asyncio.AbstractEventLoop:
        return self._process.loop

    async def start_serving(self) -> None:
        pass

    async def serve_forever(self) -> None:
        await self.wait_closed()


class SocketOptions:
    """The substitute for a real socket in `get_extra_info("socket")`."""

    family = socket.AF_INET
    type = socket.SOCK_STREAM
    proto = socket.IPPROTO_TCP

    def __init__(
        self,
        options: dict[tuple[int, int], Any],
        name: tuple[str, int],
        peer: tuple[str, int] | None = None,
        kernel: Socket | None = None,
    ) -> None:
        self._kernel = kernel
        self.options = options
        self._name = name
        self._peer = peer

    def setsockopt(self, level: int, option: int, value: Any) -> None:
        self.options[level, option] = value

    def getsockopt(self, level: int, option: int, size: int = 0) -> Any:
        return self.options.get((level, option), 0)

    def getsockname(self) -> tuple[str, int]:
        return self._name

    def getpeername(self) -> tuple[str, int]:
        if self._peer is None:
            raise os_error(errno.ENOTCONN)
        return self._peer

    def fileno(self) -> int:
        return -1

    def has_hung_up(self) -> bool:
        """Returns True if poll(2) would report POLLRDHUP, POLLHUP or POLLERR."""
        return self._kernel is not None and self._kernel.is_peer_closed


class Transport(asyncio.Transport):
    def __init__(self, ours: Socket, process: Process, protocol: Any, real: Any) -> None:
        assert ours.peer is not None
        name, peer = (ours.address, ours.port), (ours.peer.address, ours.peer.port)
        super().__init__(
            {"sockname": name, "peername": peer, "socket": SocketOptions(ours.options, name, peer, ours)}
        )
        self.kernel = ours
        self._process = process
        self._protocol = protocol
        self._real = real
        self._buffer = bytearray()
        self._high, self._low = HIGH_WATER_BYTES, HIGH_WATER_BYTES // 4
        self._is_paused = False
        self._protocol_paused = False
        self._closing = False
        self._ending = False
        self._lost = False
        self._eof_delivered = False
        self._read_scheduled = False

    def begin(self) -> None:
        """Calls `connection_made`, and then delivers the data that has already arrived."""
        self.kernel.owner = self
        self._process.call_soon(self._protocol.connection_made, self)
        self._process.call_soon(self.on_kernel)

    # Events from the kernel

    def on_kernel(self) -> None:
        """Called when data has arrived, buffer space is free, or the connection broke."""
        if not self._read_scheduled and not self._lost:
            self._read_scheduled = True
            self._process.call_soon(self._handle_events)

    def _handle_events(self) -> None:
        self._read_scheduled = False
        kernel = self.kernel
        if self._lost:
            return
        if self._buffer or self._closing or self._ending:
            self._drain()
        if kernel.unread_bytes and not self._is_paused and not self._closing:
            self._protocol.data_received(kernel.read(READ_BYTES_MAX))
            if kernel.unread_bytes:
                self.on_kernel()
                return
        if kernel.error is not None:
            self._lose(kernel.error)
        elif kernel.at_end and not kernel.unread_bytes and not self._eof_delivered and not self._is_paused:
            self._eof_delivered = True
            if not self._closing and not self._protocol.eof_received():
                self.close()

    def _drain(self) -> None:
        """Moves as much buffered data as possible to the kernel."""
        kernel = self.kernel
        if self._buffer and kernel.error is None:
            size = min(len(self._buffer), kernel.free_bytes)
            if size > 0:
                kernel.send(bytes(self._buffer[:size]))
                del self._buffer[:size]
                self._maybe_resume_protocol()
        if not self._buffer:
            if self._closing:
                self._lose(None)
            elif self._ending:
                kernel.end()

    def _lose(self, error: BaseException | None) -> None:
        """Closes the socket and schedules `connection_lost`."""
        if self._lost:
            return
        self._lost = self._closing = True
        self.kernel.owner = None
        self._buffer.clear()
        self.kernel.close(reset=error is not None or bool(self.kernel.unread_bytes))
        if self._real is not None:
            self._real.close()
        # Use a lambda, because `set_protocol` may replace the protocol before the callback runs.
        self._process.call_soon(lambda: self._protocol.connection_lost(error))

    # asyncio.Transport

    def write(self, data: Any) -> None:
        if self._lost or self._closing or not data:
            return
        data = bytes(data)
        if self.kernel.on_written is not None and not self.kernel.is_peer_closed:
            self.kernel.on_written(data)
        if not self._buffer and self.kernel.error is None:
            size = self.kernel.free_bytes
            if size > 0:
                self.kernel.send(data[:size])
                data = data[size:]
        if data:
            self._buffer += data
            if len(self._buffer) > self._high and not self._protocol_paused:
                self._protocol_paused = True
                self._protocol.pause_writing()

    def writelines(self, parts: Any) -> None:
        self.write(b"".join(parts))

    def write_eof(self) -> None:
        self._ending = True
        if not self._buffer and not self._lost:
            self.kernel.end()

    def can_write_eof(self) -> bool:
        return True

    def close(self) -> None:
        if self._closing:
            return
        self._closing = True
        if not self._buffer:
            self._process.call_soon(self._lose, None)

    def abort(self) -> None:
        self._closing = True
        self._buffer.clear()
        if not self._lost:
            self._process.call_soon(self._abort)

    def _abort(self) -> None:
        if not self._lost:
            # As in a real kernel, the peer gets FIN. It gets a reset only with unread data or SO_LINGER.
            self._lose(None)

    def is_closing(self) -> bool:
        return self._closing

    def pause_reading(self) -> None:
        self._is_paused = True

    def resume_reading(self) -> None:
        if self._is_paused:
            self._is_paused = False
            self.on_kernel()

    def is_reading(self) -> bool:
        return not self._is_paused and not self._closing

    def get_write_buffer_size(self) -> int:
        return len(self._buffer)

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._low, self._high

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        if high is None:
            high = HIGH_WATER_BYTES if low is None else 4 * low
        self._high, self._low = high, high // 4 if low is None else low

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def get_protocol(self) -> Any:
        return self._protocol

    def _maybe_resume_protocol(self) -> None:
        if self._protocol_paused and len(self._buffer) <= self._low:
            self._protocol_paused = False
            self._protocol.resume_writing()


def close_real_sockets(sockets: Sockets) -> None:
    """Closes the real sockets of connections that never got a protocol."""
    for real in sockets._connected:
        with contextlib.suppress(OSError):
            real.close()
