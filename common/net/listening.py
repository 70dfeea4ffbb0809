"""Opens a listening port, with or without TLS."""

import asyncio
import os
import socket
from collections.abc import Iterable
from typing import Any, Protocol

from aiohttp import web

from ..settings.parsers import join_address
from ..telemetry.metrics import Metrics
from .client_limits import Limits
from .listener import ListenerRunner, probe_silence
from .ports import CannotListen
from .tls import Tls
from .tls_site import PortListener, TlsPort, TlsSite


class OpenPort(Protocol):
    @property
    def sockets(self) -> Iterable[Any]: ...

    def close(self) -> None:
        """Stops accepting connections. Established connections stay open."""


def counted_runner(
    app: web.Application, name: str, limits: Limits, metrics: Metrics, **options: Any
) -> ListenerRunner:
    """Returns a runner whose open and refused connections appear in the metrics under `name`."""

    def count_refused(reason: str) -> None:
        metrics.http_refused_total.labels(name, reason).add()

    runner = ListenerRunner(app, limits, count_refused=count_refused, **options)
    metrics.http_connections.watch(lambda: [((name,), len(runner.open_connections()))])
    return runner


async def listen(
    runner: ListenerRunner,
    host: str,
    port: int,
    *,
    backlog: int,
    tls: Tls | None = None,
    is_plain_served: bool = False,
) -> None:
    """Starts accepting connections. Uses TLS if `tls` is set. With `is_plain_served`, also accepts plaintext.

    Raises:
        CannotListen: the address cannot be bound.
    """
    site: web.BaseSite
    if tls is None:
        site = web.TCPSite(runner, host, port, reuse_address=True, backlog=backlog)
    else:
        site = TlsSite(runner, host, port, tls, backlog=backlog, is_plain_served=is_plain_served)
    try:
        await site.start()
    except OSError as error:
        raise _cannot_listen(host, port, error) from error
    # Typed as `Any`, because the servers of uvloop and asyncio have no common base class with `sockets`.
    server: Any = site._server
    _probe_silence(server)


async def listen_to(
    listener: PortListener,
    host: str,
    port: int,
    *,
    backlog: int,
    tls: Tls | None = None,
    is_plain_served: bool = False,
) -> OpenPort:
    """Like `listen`, without aiohttp. The caller must close the returned port. `listener` closes the connections.

    Raises:
        CannotListen: the address cannot be bound.
    """
    opened: OpenPort
    try:
        if tls is None:
            loop = asyncio.get_running_loop()
            opened = await loop.create_server(listener, host, port, reuse_address=True, backlog=backlog)
        else:
            opened = await TlsPort.open(listener, host, port, tls, backlog=backlog, is_plain_served=is_plain_served)
    except OSError as error:
        raise _cannot_listen(host, port, error) from error
    _probe_silence(opened)
    return opened


def _cannot_listen(host: str, port: int, error: OSError) -> CannotListen:
    # Only some OS errors include the address in their text. Build a new text that names it exactly once.
    number = None if isinstance(error, socket.gaierror) else error.errno
    why = os.strerror(number) if number else error.strerror or str(error)
    failure = CannotListen(error.errno, f"cannot listen on {join_address(host, port)}: {why}")
    failure.port = port
    return failure


def _probe_silence(opened: OpenPort) -> None:
    for accepting in opened.sockets:
        probe_silence(accepting)
