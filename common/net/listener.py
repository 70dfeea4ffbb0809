"""Extends aiohttp's HTTP server with connection limits, timeouts for slow clients and JSON error responses.

    ListenerRunner   a `web.AppRunner` that uses a `Listener` as its server
    Listener         counts connections, rejects those above the limits, and checks the active ones once a second
    HttpConnection   the protocol of one connection (`common.net.http_connection`)

These checks add only two header lookups to a valid request. The periodic check finds clients that send a body or
read a response too slowly, and aiohttp's own timer closes idle connections. None of these timeouts applies while a
client waits for a response or receives a stream of events.

Each check visits only a few quiet connections, in turn. These visits find a late response that is not read.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterator
from itertools import islice
from typing import Any

from aiohttp import hdrs, web
from aiohttp.web_protocol import RequestHandler

from ..api_error import ApiError, bad_request
from ..telemetry.logs import SparseLog, get_logger
from ..timers import aligned
from .client_limits import Limits
from .connection_usage import ConnectionTable
from .http_connection import Find, HttpConnection
from .keepalive import probe_when_quiet

#: Interval between checks of all connections. It is reduced if the body timeout is short.
CHECK_SECONDS = 1.0
#: Connections to check per iteration of the event loop.
CONNECTIONS_PER_ITERATION = 500
#: Quiet connections that one check visits.
QUIET_PER_CHECK = 50

#: TCP keepalive: idle time before the first probe, interval, and number of probes. Without probes, a client whose
#: host died would keep waiting for a lock or a message for hours.
PROBE_AFTER_MS, PROBE_SECONDS, PROBES_MAX = 30_000, 10, 3

_TOO_MANY_CONNECTIONS = ApiError(
    429,
    "overloaded",
    "This node has reached its connection limit, in total or for your address; close idle connections, or use "
    "another node. The request was not executed.",
    headers={hdrs.RETRY_AFTER: "1"},
)
_NO_TLS = bad_request("This port speaks HTTPS; use https://. The request was not executed.")

log = SparseLog(get_logger("common.listener"))


class ListenerRunner(web.AppRunner):
    """Serves `app` with a `Listener`, which calls `count_refused(reason)` for each rejection.

    `find` selects the requests for the fast path, which bypasses `app` for speed (see `common.net.http_connection`).
    """

    def __init__(
        self,
        app: web.Application,
        limits: Limits,
        *,
        count_refused: Callable[[str], None] = lambda _: None,
        find: Find | None = None,
        **options: Any,
    ) -> None:
        super().__init__(app, access_log=None, auto_decompress=False, **options)
        self._limits = limits
        self._count_refused = count_refused
        self._find = find

    def open_connections(self) -> Collection[HttpConnection]:
        return self.server.open_connections if isinstance(self.server, Listener) else ()

    async def _make_server(self) -> Listener:
        made = await super()._make_server()
        return Listener(made, self._limits, self._count_refused, self._find)


class Listener(web.Server):
    """Manages the connections of one port."""

    def __init__(
        self, made: web.Server, limits: Limits, count_refused: Callable[[str], None], find: Find | None = None
    ) -> None:
        """`made` is the server that aiohttp created for the application. This listener replaces it."""
        super().__init__(
            made.request_handler,
            request_factory=made.request_factory,
            handler_cancellation=made.handler_cancellation,
            **{**made._kwargs, "keepalive_timeout": limits.idle_timeout_s},
        )
        self.limits = limits
        self.count_refused = count_refused
        self._find = find
        self._open = ConnectionTable[HttpConnection]()
        #: Connections above the limits, oldest first.
        self._spare: dict[HttpConnection, None] = {}
        self._check_seconds = min(CHECK_SECONDS, limits.body_timeout_s / 4)
        #: Loop time of the last check. Transfer rates use `_watched_s`, a clock that omits stalls of the event loop.
        self._checked_at = self._loop.time()
        self._watched_s = 0.0
        self._timer: asyncio.Handle = self._loop.call_later(self._check_seconds, self._check_all)

    @property
    def open_connections(self) -> Collection[HttpConnection]:
        return self._open.keys()

    def is_crowded(self, address: str) -> bool:
        """Returns True if more than half of the connections that `address` may use are taken."""
        limits, from_address = self.limits, self._open.by_address[address]
        return 2 * len(self._open) > limits.connections_max or 2 * from_address > limits.connections_per_address_max

    def __call__(self) -> HttpConnection:
        options = {"loop": self._loop, **self._kwargs}
        return HttpConnection(self, self.limits, self.count_refused, self._open.on_active, self._find, **options)

    def unencrypted(self) -> HttpConnection:
        """Returns the protocol for a client without TLS on a TLS port. It serves only `plain_paths`."""
        connection = self()
        connection.answer_only(self.limits.plain_paths, _NO_TLS)
        return connection

    def connection_made(self, handler: RequestHandler, transport: asyncio.Transport) -> None:
        """Registers a connection. Above the limits, it may serve only `spare_paths`, or is closed at once."""
        assert isinstance(handler, HttpConnection)
        super().connection_made(handler, transport)
        limits, address = self.limits, handler.address
        from_address = self._open.by_address[address]
        is_full = len(self._open) - len(self._spare) >= limits.connections_max
        self._open.add(handler, address)
        if not is_full and from_address < limits.connections_per_address_max:
            return
        self.count_refused("too_many_connections")
        log.warning(
            "connections are rejected",
            "all" if is_full else "address",
            open=len(self._open),
            address=address,
            why="the node's limit is reached" if is_full else "the limit per address is reached",
        )
        if len(self._spare) >= limits.spare_connections:
            oldest = next(iter(self._spare), handler)
            self._spare.pop(oldest, None)
            oldest.abort()
        if limits.spare_connections:
            self._spare[handler] = None
            handler.answer_only(limits.spare_paths, _TOO_MANY_CONNECTIONS)

    def connection_lost(self, handler: RequestHandler, exc: BaseException | None = None) -> None:
        assert isinstance(handler, HttpConnection)
        super().connection_lost(handler, exc)
        self._open.remove(handler)
        self._spare.pop(handler, None)

    async def shutdown(self, timeout: float | None = None) -> None:
        self._timer.cancel()
        for connection in self._open:
            connection.stop_reading()
        await super().shutdown(timeout)

    def _check_all(self) -> None:
        now = self._loop.time()
        # A long gap means that this node stalled. Count at most two intervals, or clients would seem too slow.
        self._watched_s += min(now - self._checked_at, 2 * self._check_seconds)
        self._checked_at = now
        self._check_batch(iter((*self._open.active, *islice(self._open.quiet, QUIET_PER_CHECK))))

    def _check_batch(self, rest: Iterator[HttpConnection]) -> None:
        some = tuple(islice(rest, CONNECTIONS_PER_ITERATION))
        for connection in some:
            connection.check_progress(self._watched_s)
            self._open.on_checked(connection, self._checked_at)
        if len(some) == CONNECTIONS_PER_ITERATION:
            self._timer = self._loop.call_soon(self._check_batch, rest)
        else:
            self._timer = self._loop.call_later(aligned(self._check_seconds), self._check_all)


def is_crowded(connection: RequestHandler) -> bool:
    """See `Listener.is_crowded`. A plain aiohttp server has no limits."""
    port = connection._manager
    if not isinstance(port, Listener) or not isinstance(connection, HttpConnection):
        return False
    return port.is_crowded(connection.address)


def probe_silence(sock: Any) -> None:
    """Enables TCP keepalive on a listening socket. Accepted connections inherit the options, which is much cheaper
    than setting them on each connection."""
    with contextlib.suppress(OSError):
        probe_when_quiet(sock, PROBE_AFTER_MS, every_s=PROBE_SECONDS, lost_max=PROBES_MAX)
