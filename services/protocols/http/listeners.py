"""Sets up the client port. Its limits follow from the settings and from the limit of open files."""

from functools import partial
from typing import Any

from aiohttp import web

from mufakat_server.common.net.client_limits import Limits
from mufakat_server.common.net.listener import ListenerRunner
from mufakat_server.common.net.listening import counted_runner
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.system import descriptors
from mufakat_server.common.telemetry.logs import get_logger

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
    runner = counted_runner(
        app, "clients", limits, app[CONTEXT].metrics, handler_cancellation=True, find=app[FAST_PATH], **options
    )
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
