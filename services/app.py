"""Assembles and runs a node. The host (`raft.host`) runs the Raft groups, and this module adds the services.

    create_app(settings)   builds the aiohttp application; its startup opens the Raft groups and the peer port
    serve(...)             serves the application until a stop request or a fatal error
    run_node(settings)     runs `serve` as a process until SIGTERM or SIGINT; this is `mufakat serve`

The node gets clocks, randomness, files and worker threads from an `Environment`, which a simulation can replace.
Some blocking calls, such as opening a Raft log, run in the event loop's executor instead of the worker threads.

A stopping node stops accepting clients, transfers leadership, responds to waiting requests, and closes the peer port.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import Any

from aiohttp import web

from mufakat_server.common.net.aiohttp_members import check_aiohttp
from mufakat_server.common.net.listening import listen
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.system.descriptors import ConnectionQuotas
from mufakat_server.common.system.runtime import measure_loop_lag
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.host import Host
from mufakat_server.raft.host_settings import HostOptions
from mufakat_server.services.base.api.replicas import ByGroup
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.data_watch import watch_data
from mufakat_server.services.base.node.environment import SYSTEM, Environment
from mufakat_server.services.base.node.exit_reasons import CANNOT_LISTEN_CODE as CANNOT_LISTEN_CODE
from mufakat_server.services.base.node.exit_reasons import describe
from mufakat_server.services.base.node.last_backup import watch_backups
from mufakat_server.services.base.node.space.guard import SpaceGuard
from mufakat_server.services.base.node.tls_setup import encryption, keep_renewed, watch_certificates
from mufakat_server.services.base.node.token_watch import TokenWatch
from mufakat_server.services.base.node.versions import watch_versions
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.base.version import VERSION
from mufakat_server.services.operations import prometheus
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.operations.history import record_history
from mufakat_server.services.operations.limits import watch_limits
from mufakat_server.services.operations.request_metrics import RequestMetrics
from mufakat_server.services.operations.status import is_alone
from mufakat_server.services.protocols.http.listeners import client_runner, connection_quotas
from mufakat_server.services.protocols.http.routes import CONTEXT
from mufakat_server.services.protocols.redis.port import RedisPort, disconnect_revoked
from mufakat_server.services.queue import GROUP as QUEUE
from mufakat_server.services.server.groups import group_settings
from mufakat_server.services.server.process import OnFatal, Process
from mufakat_server.services.server.web_app import STREAMS, application

#: How long a stopping node waits for requests in progress.
SHUTDOWN_TIMEOUT_S = 3.0
#: Paths that are served even above the connection limit, so that an operator can inspect a full node.
SPARE_PATHS = OPERATIONS.paths("public") | {"/metrics"}
#: Paths that are served without TLS on a TLS port, because container health checks have no certificates.
PLAIN_PATHS = OPERATIONS.paths("public")
HOST: web.AppKey[Host[ReplicatedMachine]] = web.AppKey("host")
QUOTAS: web.AppKey[ConnectionQuotas] = web.AppKey("quotas", ConnectionQuotas)
REDIS: web.AppKey[RedisPort] = web.AppKey("redis", RedisPort)

#: Extra tasks that run as long as the node, by name. Each receives a callback for reporting a fatal error.
ExtraTasks = Mapping[str, Callable[[OnFatal], Coroutine[Any, Any, None]]]

logger = get_logger("services.app")


def create_app(settings: Settings, environment: Environment = SYSTEM) -> web.Application:
    """Builds a node's application for clients.

    Raises:
        SettingsError: a setting, or a file that a setting names, is invalid.
    """
    boot = environment.random.randbytes(8).hex()
    context = NodeContext(
        settings=settings,
        metrics=Metrics(),
        boot=boot,
        nodes={},
        environment=environment,
        encryption=encryption(settings),
    )
    token_watch = TokenWatch(context, disconnect_revoked) if settings.auth_tokens_file else None
    quotas = connection_quotas(settings, environment.open_files_max())
    app = application(context, OPERATIONS, relays_max=quotas.relays)
    app[QUOTAS], app[REDIS] = quotas, RedisPort(context, quotas)
    app.cleanup_ctx.append(partial(_groups, token_watch))
    app.cleanup_ctx.append(_redis_port)
    app.on_shutdown.append(_stop_replicas)
    app.on_shutdown.append(_leave_streams)
    return app


def run_node(settings: Settings, *, process_lock: str = "", warnings: Sequence[str] = ()) -> int:
    """Runs a node as this process, and returns its exit code.

    `process_lock` is the file descriptor of the data directory's lock, if the parent process passed it on.
    `warnings` are messages about the settings, for the log.
    """
    return Process(settings, partial(serve, settings, SYSTEM), known=KNOWN, inherited=process_lock).run(warnings)


async def serve(
    settings: Settings,
    environment: Environment,
    stop: asyncio.Event,
    *,
    extra_tasks: ExtraTasks = MappingProxyType({}),
    on_made: Callable[[NodeContext], None] = lambda context: None,
    on_serving: Callable[[], None] = lambda: None,
) -> BaseException | None:
    """Runs a node until `stop` is set or a fatal error occurs, and then shuts it down. Returns the error, or None.

    The caller manages process-wide state: the directory lock, signals, logging and garbage collection.

    Args:
        extra_tasks: tasks to start once the Raft groups are running.
        on_made: called with the node's context before anything starts.
        on_serving: called once the client port is open.

    Raises:
        StorageError, SettingsError, UnsupportedAiohttp, OSError: the node cannot start.
    """
    check_aiohttp()
    app = create_app(settings, environment)
    on_made(app[CONTEXT])
    runner = client_runner(
        app, app[QUOTAS], spare_paths=SPARE_PATHS, plain_paths=PLAIN_PATHS, shutdown_timeout=SHUTDOWN_TIMEOUT_S
    )
    try:
        await runner.setup()
        tasks = app[HOST].tasks
        for name, work in extra_tasks.items():
            tasks.start(name, work(tasks.fail))
        await listen(
            runner,
            settings.listen_host,
            settings.client_port,
            backlog=app[QUOTAS].backlog,
            tls=app[CONTEXT].encryption.clients,
            is_plain_served=settings.tls_optional,
        )
        on_serving()
        address = f"{settings.listen_host}:{settings.client_port}"
        logger.info("serving", address=address, groups=settings.groups, version=VERSION)
        failure = await _until(stop, tasks.failed)
        if failure is None:
            await app[REDIS].hand_over()
    finally:
        await runner.cleanup()
    return tasks.failed.result() if failure is None and tasks.failed.done() else failure


async def _until(stop: asyncio.Event, failed: asyncio.Future[BaseException]) -> BaseException | None:
    stopping = asyncio.create_task(stop.wait(), name="wait for a signal")
    either: set[asyncio.Future[Any]] = {stopping, failed}
    await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
    stopping.cancel()
    if failed.done():
        logger.error("stopping after a fatal error", error=describe(failed.result()))
        return failed.result()
    logger.info("stopping")
    return None


async def _groups(token_watch: TokenWatch | None, app: web.Application) -> AsyncIterator[None]:
    """Runs the host of the Raft groups, and the background tasks that need its replicas."""
    context = app[CONTEXT]
    host = app[HOST] = _create_host(context, app[QUOTAS])
    await host.open()
    context.nodes, context.admins = ByGroup(host.replicas, context.damaged), ByGroup(host.admins, context.damaged)
    await _register_metrics(context)
    await host.start()
    _start_node_tasks(context, host)
    if token_watch is not None:
        host.tasks.start("follow the token file", token_watch.run())
    yield
    await host.tasks.stop()
    await context.background.stop()
    await host.close()


def _create_host(context: NodeContext, quotas: ConnectionQuotas) -> Host[ReplicatedMachine]:
    options = HostOptions(
        environment=context.environment,
        metrics=context.metrics,
        known=KNOWN,
        floor=FLOOR,
        tls=context.encryption.peers,
        connections_max=quotas.peers,
        backlog=quotas.backlog,
        on_pause=context.loop_pauses.on_pause,
    )
    groups = {group: group_settings(context, group, KNOWN) for group in context.settings.groups}
    return Host(context.settings, groups, options, context.host_state)


def _start_node_tasks(context: NodeContext, host: Host[ReplicatedMachine]) -> None:
    tasks = host.tasks
    if not context.settings.peers and is_alone(context):
        logger.warning(
            "this node is a cluster of one: if its disk is lost, all data is lost",
            advice="if there are other nodes, name all of them in MUFAKAT_CLUSTER",
        )
    tasks.start("measure loop lag", measure_loop_lag(context.metrics.event_loop_lag_seconds.observe))
    tasks.start("watch the disk", watch_data(context, SpaceGuard(context, host.replicas, backlogs=(QUEUE,))))
    tasks.start("keep the history", record_history(context, OPERATIONS))
    watch_certificates(context.metrics, context.encryption)
    for name, tls in context.encryption.in_use():
        tasks.start(f"renew the certificate for {name}", keep_renewed(name, tls, context.environment.wall_us))


async def _register_metrics(context: NodeContext) -> None:
    prometheus.watch_host(context)
    prometheus.watch_pauses(context)
    prometheus.watch_nodes(context.metrics, context.nodes)
    prometheus.watch_idempotency(context.metrics, context.nodes)
    watch_limits(context)
    await watch_backups(context)
    watch_versions(context.metrics, context.nodes)
    context.metrics.watch(RequestMetrics(context.metrics, OPERATIONS).scrape)


async def _redis_port(app: web.Application) -> AsyncIterator[None]:
    """Serves Redis clients while the Raft groups are running."""
    await app[REDIS].open()
    yield
    await app[REDIS].close()


async def _stop_replicas(app: web.Application) -> None:
    if HOST in app:
        await app[HOST].stop()


async def _leave_streams(app: web.Application) -> None:
    """Closes the clients' WebSockets. Runs after `_stop_replicas`, so that waiting requests get their responses."""
    await app[STREAMS].leave()
