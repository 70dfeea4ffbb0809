"""Opens a node's ports, with limits that follow from the settings and from the limit of open files."""

import asyncio
import os
import socket
from collections.abc import Iterable
from functools import partial
from typing import Any, Protocol

from aiohttp import web

from mufakat_server.common.net.client_limits import Limits
from mufakat_server.common.net.listener import ListenerRunner, probe_silence
from mufakat_server.common.net.tls import Tls
from mufakat_server.common.net.tls_site import PortListener, TlsPort, TlsSite
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.settings.parsers import join_address
from mufakat_server.common.system import descriptors
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.services.base.node.exit_reasons import CannotListen

from .routes import CONTEXT, FAST_PATH

#: Maximum length of a request line, plus room for two cache keys (`prefix` and `after`). A byte of a binary Redis key
#: takes five bytes in a URL, as in `%25FF`.
LINE_BYTES_MAX, URL_BYTES_PER_KEY_BYTE = 8_190, 2 * 5

logger = get_logger("services.http.listeners")


def connection_quotas(settings: Settings, open_files_max: int) -> descriptors.ConnectionQuotas:
    """Divides the available file descriptors among the ports. Warns if fewer than `connections_max` clients fit."""
    quotas = descriptors.divide_limit(open_files_max, settings.connections_max, ports=2 if settings.redis_port else 1)
    if quotas.clients < settings.connections_max:
        logger.warning(
            "the limit of open files is low: fewer connections are allowed than configured",
            open_files=open_files_max,
            connections=quotas.clients,
            connections_max=settings.connections_max,
            advice="raise it (ulimit -Hn, LimitNOFILE, nofile), or set MUFAKAT_CONNECTIONS_MAX lower",
        )
    return quotas


class OpenPort(Protocol):
    @property
    def sockets(self) -> Iterable[Any]: ...

    def close(self) -> None:
        """Stops accepting connections. Established connections stay open."""


def client_runner(
    app: web.Application,
    quotas: descriptors.ConnectionQuotas,
    *,
    spare_paths: frozenset[str] = frozenset(),
    plain_paths: frozenset[str] = frozenset(),
    **options: Any,
) -> ListenerRunner:
    """Returns the runner for the client port. It cancels a handler when its client disconnects.
    The URL paths in `spare_paths` are served even above the connection limit. Those in `plain_paths` need no TLS."""
    settings = app[CONTEXT].settings
    limits = Limits(
        connections_max=quotas.clients,
        connections_per_address_max=settings.connections_per_address_max,
        spare_connections=quotas.spare,
        spare_paths=spare_paths,
        plain_paths=plain_paths,
        header_timeout_s=settings.header_timeout_ms / 1000,
        idle_timeout_s=settings.idle_timeout_ms / 1000,
        body_timeout_s=settings.body_timeout_ms / 1000,
        bytes_per_second_min=settings.body_bytes_per_second_min,
    )
    options["max_line_size"] = LINE_BYTES_MAX + URL_BYTES_PER_KEY_BYTE * settings.cache_key_bytes_max
    runner = _runner(app, app, "clients", limits, handler_cancellation=True, find=app[FAST_PATH], **options)
    app.on_shutdown.insert(0, partial(_close_idle_connections, runner))
    app[CONTEXT].connections.append(runner.open_connections)
    return runner


async def _close_idle_connections(runner: ListenerRunner, _: web.Application) -> None:
    """Closes the idle keep-alive connections. Must be the first shutdown handler of the application.

    aiohttp already ignores new requests on these connections, but closes them only after the last shutdown handler.
    A client that sent a request would hang while the node hands over its leadership.
    """
    assert runner.server is not None
    for connection in runner.server.connections:
        if connection._waiter is not None and connection._waiter.cancelled():
            connection.force_close()


def peer_runner(
    app: web.Application, peers_app: web.Application, quotas: descriptors.ConnectionQuotas, **options: Any
) -> ListenerRunner:
    """Returns the runner for the peer port. One IP address may use all connections: peers may share a host."""
    limits = Limits(connections_max=quotas.peers, connections_per_address_max=quotas.peers)
    return _runner(app, peers_app, "peers", limits, **options)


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


def _runner(
    app: web.Application, served: web.Application, name: str, limits: Limits, **options: Any
) -> ListenerRunner:
    metrics = app[CONTEXT].metrics

    def count_refused(reason: str) -> None:
        metrics.http_refused_total.labels(name, reason).add()

    runner = ListenerRunner(served, limits, count_refused=count_refused, **options)
    metrics.http_connections.watch(lambda: [((name,), len(runner.open_connections()))])
    return runner
