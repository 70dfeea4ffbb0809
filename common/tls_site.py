"""A port on which a listener serves by TLS: `TlsPort` for any protocol, `TlsSite` for aiohttp's runner.

    accepted ──first byte: TLS──> handshake ──> the listener's, with all its bounds
                     └──else──> the same without TLS, as far as the port lets it

The rule of the file: who has not shaken hands yet is none of the listener's connections. There are few of them, each
has little time, and where there are too many the oldest of the address that has most makes room.
"""

import asyncio
import contextlib
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from typing import Any, Protocol

from aiohttp import web

from mufakat_server.common.listener import Listener, ListenerRunner, counted_address
from mufakat_server.common.logs import SparseLog, get_logger
from mufakat_server.common.parsers import join_address
from mufakat_server.common.tls import Tls

#: From connecting to the end of the handshake.
HANDSHAKE_SECONDS_MAX = 5.0
#: Before the next try, where the system does not hand over a connection: it may have no descriptor left.
ACCEPT_PAUSE_SECONDS = 0.1
#: With this byte TLS begins (RFC 8446, 5.1: a record with a handshake), and no request of HTTP or of Redis's clients.
HANDSHAKE_RECORD = b"\x16"

log = SparseLog(get_logger("common.tls_site"))


class Patience(Protocol):
    """What a port needs to know of a listener's limits."""

    @property
    def body_timeout_s(self) -> float:
        """So long a client may take for what is left of the last answer."""


class PortListener(Protocol):
    """Who serves the connections of a port, in whatever protocol."""

    @property
    def limits(self) -> Patience: ...

    @property
    def count_refused(self) -> Callable[[str], None]:
        """Told a word for each connection that the port refuses."""

    def __call__(self) -> asyncio.Protocol:
        """For a new connection."""

    def unencrypted(self) -> asyncio.Protocol:
        """For a client that speaks no TLS at a port that does."""


class TlsPort:
    """See the module. It accepts connections from `open` until `close`."""

    def __init__(
        self, listener: PortListener, sockets: list[socket.socket], tls: Tls, *, backlog: int, is_plain_served: bool
    ) -> None:
        self.sockets = sockets
        self._port = sockets[0].getsockname()[1]
        self._tls = tls
        self._listener = listener
        self._make_plain = listener if is_plain_served else listener.unencrypted
        self._backlog = backlog
        #: Those that shake hands, oldest first, and the address from which each comes.
        self._arriving: dict[asyncio.Task[None], str] = {}
        # Each closes the socket that it has.
        self._accepting = [asyncio.create_task(self._accept(each), name="accept by TLS") for each in sockets]

    @classmethod
    async def open(
        cls, listener: PortListener, host: str, port: int, tls: Tls, *, backlog: int, is_plain_served: bool = False
    ) -> "TlsPort":
        """Listen at each address that the host has.

        Args:
            backlog: connections that may wait to be accepted, and as many that may be shaking hands.
            is_plain_served: whether who speaks no TLS is served like all others.

        Raises:
            OSError: an address cannot be had.
        """
        sockets = await _bind(host, port, backlog)
        return cls(listener, sockets, tls, backlog=backlog, is_plain_served=is_plain_served)

    def close(self) -> None:
        """Accept nobody any more. Who has shaken hands stays the listener's."""
        for task in (*self._accepting, *self._arriving):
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
                if len(self._arriving) >= self._backlog:
                    self._make_room(address)
                arriving = asyncio.create_task(self._let_in(connection), name="shake hands")
                self._arriving[arriving] = address
                arriving.add_done_callback(lambda task: self._arriving.pop(task, None))
                # Let it begin: a task that is cancelled before could not close its connection.
                await asyncio.sleep(0)

    def _make_room(self, address: str) -> None:
        """For one more from this address. Whoever opens many connections only drives out their own."""
        busiest = Counter([*self._arriving.values(), address]).most_common(1)[0][0]
        oldest = next(task for task, its in self._arriving.items() if its == busiest)
        del self._arriving[oldest]
        oldest.cancel()

    async def _let_in(self, connection: socket.socket) -> None:
        """Shake hands, and hand the connection over to the listener."""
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
                    # In this time a client has to take what is left of the last answer, too; then it is cut off.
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
    """A `TlsPort` for the listener of a runner, which closes it."""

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
        """Raises OSError."""
        await super().start()
        listener = self._runner.server
        assert isinstance(listener, Listener), "it is set up"
        # The runner looks at its sockets, too.
        self._server: Any = await TlsPort.open(
            listener, self._host, self._port, self._tls, backlog=self._backlog, is_plain_served=self._is_plain_served
        )


async def _bind(host: str, port: int, backlog: int) -> list[socket.socket]:
    """Listen at each address that the host has. Raises OSError."""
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
    """What comes first, which stays there to be read; nothing where the other side hangs up. Raises OSError."""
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
