"""Accepts TLS connections and passes them to a *listener*, the object that serves a protocol such as HTTP or Redis.

    accept ──first byte is TLS──> handshake ──> listener
                   └──otherwise──> listener without TLS; by default, it then rejects most requests

The listener's own limits apply only after the handshake, so this module limits the number and duration of handshakes.
If too many are pending, it finds the client address with the most handshakes and aborts that client's oldest one.
"""

import asyncio
import contextlib
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol

from aiohttp import web

from ..settings.parsers import join_address
from ..telemetry.logs import SparseLog, get_logger
from .client_limits import counted_address
from .listener import Listener, ListenerRunner
from .tls import Tls

#: Time from connecting to the end of the handshake.
HANDSHAKE_SECONDS_MAX = 5.0
#: Pause after a failed `accept`, for example when no file descriptors are left.
ACCEPT_PAUSE_SECONDS = 0.1
#: The first byte of a TLS handshake (RFC 8446, 5.1). No HTTP or Redis request starts with this byte.
HANDSHAKE_RECORD = b"\x16"

log = SparseLog(get_logger("common.tls_site"))


class PortLimits(Protocol):
    """The limits of a listener that `TlsPort` reads."""

    @property
    def body_timeout_s(self) -> float:
        """How long a closing connection waits for the client to read the rest of the last response."""


class PortListener(Protocol):
    """Serves the connections of a port, in any protocol."""

    @property
    def limits(self) -> PortLimits: ...

    @property
    def count_refused(self) -> Callable[[str], None]:
        """A callback that receives the reason for each connection that the port rejects."""

    def __call__(self) -> asyncio.Protocol:
        """Returns the protocol for a new connection."""

    def unencrypted(self) -> asyncio.Protocol:
        """Returns the protocol for a client that connects to a TLS port without TLS."""


class TlsPort:
    """Accepts connections and performs their handshakes, from `open` until `close`."""

    def __init__(
        self, listener: PortListener, sockets: list[socket.socket], tls: Tls, *, backlog: int, is_plain_served: bool
    ) -> None:
        self.sockets = sockets
        self._port = sockets[0].getsockname()[1]
        self._tls = tls
        self._listener = listener
        self._make_plain = listener if is_plain_served else listener.unencrypted
        self._backlog = backlog
        #: Maps each pending handshake to the client's address, oldest first.
        self._handshakes: dict[asyncio.Task[None], str] = {}
        # Each task closes its listening socket when it ends.
        self._accepting = [asyncio.create_task(self._accept(each), name="accept by TLS") for each in sockets]

    @classmethod
    async def open(
        cls, listener: PortListener, host: str, port: int, tls: Tls, *, backlog: int, is_plain_served: bool = False
    ) -> TlsPort:
        """Listens on all addresses of `host`.

        Args:
            backlog: the listen backlog, which is also the limit for pending handshakes.
            is_plain_served: serve clients without TLS like all other clients.

        Raises:
            OSError: an address cannot be bound.
        """
        sockets = await _bind(host, port, backlog)
        return cls(listener, sockets, tls, backlog=backlog, is_plain_served=is_plain_served)

    def close(self) -> None:
        """Stops accepting connections and cancels pending handshakes. Established connections stay open."""
        for task in (*self._accepting, *self._handshakes):
            task.cancel()

    async def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        with listening:
            while True:
                try:
                    connection, peername = await loop.sock_accept(listening)
                except OSError as error:
                    log.warning("no connection can be accepted", error=str(error))
                    await asyncio.sleep(ACCEPT_PAUSE_SECONDS)
                    continue
                address = counted_address(peername)
                if len(self._handshakes) >= self._backlog:
                    self._drop_oldest(address)
                handshake = asyncio.create_task(self._handshake(connection), name="TLS handshake")
                self._handshakes[handshake] = address
                handshake.add_done_callback(lambda task: self._handshakes.pop(task, None))
                # Let the task start. A task that is cancelled before it starts would not close its connection.
                await asyncio.sleep(0)

    def _drop_oldest(self, address: str) -> None:
        """Aborts the oldest handshake of the client with the most handshakes. A flood thus harms only its sender."""
        busiest = Counter([*self._handshakes.values(), address]).most_common(1)[0][0]
        oldest = next(task for task, source in self._handshakes.items() if source == busiest)
        del self._handshakes[oldest]
        oldest.cancel()

    async def _handshake(self, connection: socket.socket) -> None:
        """Performs the handshake and passes the connection to the listener."""
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(HANDSHAKE_SECONDS_MAX):
                if await _first_byte(connection) != HANDSHAKE_RECORD:
                    await loop.connect_accepted_socket(self._make_plain, connection)
                    return
                await loop.connect_accepted_socket(
                    self._listener,
                    connection,
                    ssl=self._tls.server,
                    ssl_handshake_timeout=HANDSHAKE_SECONDS_MAX,
                    # At close, this timeout also limits how long the client may take to read the last response.
                    ssl_shutdown_timeout=self._listener.limits.body_timeout_s,
                )
        except (OSError, TimeoutError) as error:
            self._listener.count_refused("handshake")
            if isinstance(error, ssl.SSLError):
                log.warning("a handshake failed", error.reason or "", port=self._port, problem=str(error))
            connection.close()
        except asyncio.CancelledError:
            self._listener.count_refused("handshake")
            connection.close()
            raise
        except Exception as error:
            log.error("a connection cannot be served", repr(type(error)), exc_info=error)
            connection.close()


class TlsSite(web.BaseSite):
    """Adapts `TlsPort` to an aiohttp runner. The runner closes the port."""

    def __init__(
        self, runner: ListenerRunner, host: str, port: int, tls: Tls, *, backlog: int, is_plain_served: bool = False
    ) -> None:
        super().__init__(runner, backlog=backlog)
        self._host, self._port = host, port
        self._tls = tls
        self._is_plain_served = is_plain_served

    @property
    def name(self) -> str:
        return f"https://{join_address(self._host, self._port)}"

    async def start(self) -> None:
        """Opens the port. Raises OSError."""
        await super().start()
        listener = self._runner.server
        assert isinstance(listener, Listener), "the runner must be set up"
        # `TlsPort` replaces the asyncio server here. The runner calls its `close` and reads its `sockets`.
        self._server: Any = await TlsPort.open(
            listener, self._host, self._port, self._tls, backlog=self._backlog, is_plain_served=self._is_plain_served
        )


async def _bind(host: str, port: int, backlog: int) -> list[socket.socket]:
    """Returns a listening socket for each address of `host`. Raises OSError."""
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    with contextlib.ExitStack() as opened:
        sockets = []
        for family, address in dict.fromkeys((family, address) for family, _, _, _, address in found):
            listening = socket.create_server(address, family=family, backlog=backlog)
            opened.callback(listening.close)
            listening.setblocking(False)
            sockets.append(listening)
        opened.pop_all()
    return sockets


async def _first_byte(connection: socket.socket) -> bytes:
    """Returns the first byte without consuming it, or empty bytes if the client disconnects. Raises OSError."""
    loop = asyncio.get_running_loop()
    connection.setblocking(False)
    while True:
        with contextlib.suppress(BlockingIOError):
            return connection.recv(1, socket.MSG_PEEK)
        is_readable = asyncio.Event()
        loop.add_reader(connection, is_readable.set)
        try:
            await is_readable.wait()
        finally:
            loop.remove_reader(connection)
