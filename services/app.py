"""Assembles and runs a node. This is the only module that knows all concrete classes.

    create_app(settings)   builds the aiohttp application; its startup opens the Raft groups and the peer port
    serve(...)             serves the application until a stop request or a fatal error
    run_node(settings)     runs `serve` as a process until SIGTERM or SIGINT; this is `mufakat serve`

The node gets clocks, randomness, files and worker threads from an `Environment`, which a simulation can replace.
Some blocking calls, such as opening a Raft log, run in the event loop's executor instead of the worker threads.

A stopping node first transfers leadership and responds to waiting requests, and then closes its listeners.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Any

from aiohttp import web

from mufakat_server.common.net.listener import ListenerRunner
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.system.descriptors import ConnectionQuotas
from mufakat_server.common.system.runtime import Tasks, measure_loop_lag
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.administration import Administration
from mufakat_server.raft.admission.applicant import JoinSettings
from mufakat_server.raft.admission.cluster_id import ClusterId
from mufakat_server.raft.admission.joining import Joining, is_empty
from mufakat_server.raft.config import NodeConfig
from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.group.leadership import watch_availability
from mufakat_server.raft.health.examination import Processor
from mufakat_server.raft.health.monitor import Monitor
from mufakat_server.raft.health.verdict import STUCK_MS
from mufakat_server.raft.hooks import Timing
from mufakat_server.raft.node.node import RaftNode
from mufakat_server.raft.runtime.alarm import unnoticed_jump_ms
from mufakat_server.raft.storage import UnknownFormat, open_storage
from mufakat_server.raft.storage.cluster import check_cluster, save_cluster_id
from mufakat_server.raft.storage.disk_queue import DiskQueue
from mufakat_server.raft.storage.incarnation import load_admission
from mufakat_server.raft.transport.duplicate_id import detect_duplicate_id
from mufakat_server.raft.transport.endpoint import PeerTls
from mufakat_server.raft.transport.identity import Identity
from mufakat_server.raft.transport.peers import HttpTransport, JoinClient, Peers
from mufakat_server.raft.transport.routes import PeerListener
from mufakat_server.raft.transport.stream import SILENCE_MS
from mufakat_server.services.base.api.replicas import ByGroup
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.damaged import DAMAGE_ERRORS, DamagedGroup
from mufakat_server.services.base.node.data_watch import log_recovery, watch_data
from mufakat_server.services.base.node.environment import SYSTEM, Environment
from mufakat_server.services.base.node.exit_reasons import CANNOT_LISTEN_CODE as CANNOT_LISTEN_CODE
from mufakat_server.services.base.node.exit_reasons import describe
from mufakat_server.services.base.node.last_backup import watch_backups
from mufakat_server.services.base.node.shared_cluster_id import share_cluster_id
from mufakat_server.services.base.node.slow_entries import log_slow_entry
from mufakat_server.services.base.node.space.guard import SpaceGuard
from mufakat_server.services.base.node.start_gate import StartGate
from mufakat_server.services.base.node.tls_setup import encryption, keep_renewed, watch_certificates
from mufakat_server.services.base.node.token_watch import TokenWatch
from mufakat_server.services.base.node.versions import begin_version0, log_versions, raise_versions, watch_versions
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.versions import KNOWN, UnknownCommand, check_entries, check_snapshot
from mufakat_server.services.base.version import VERSION
from mufakat_server.services.cache import GROUP as CACHE
from mufakat_server.services.cache.local.outages import Outages
from mufakat_server.services.compat.detection import beginning_of
from mufakat_server.services.operations import prometheus
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES
from mufakat_server.services.operations.history import record_history
from mufakat_server.services.operations.limits import watch_limits
from mufakat_server.services.operations.request_metrics import RequestMetrics
from mufakat_server.services.operations.status import is_alone
from mufakat_server.services.protocols.http.listeners import client_runner, connection_quotas, listen, peer_runner
from mufakat_server.services.protocols.http.routes import CONTEXT
from mufakat_server.services.protocols.redis.port import RedisPort, disconnect_revoked
from mufakat_server.services.queue import GROUP as QUEUE
from mufakat_server.services.server.process import OnFatal, Process
from mufakat_server.services.server.web_app import STREAMS, application

#: How long a stopping node waits for requests in progress.
SHUTDOWN_TIMEOUT_S = 3.0
#: Paths that are served even above the connection limit, so that an operator can inspect a full node.
SPARE_PATHS = OPERATIONS.paths("public") | {"/metrics"}
#: Paths that are served without TLS on a TLS port, because container health checks have no certificates.
PLAIN_PATHS = OPERATIONS.paths("public")
#: The node's background tasks. Their `failed` future completes on a fatal error.
TASKS: web.AppKey[Tasks] = web.AppKey("tasks", Tasks)
QUOTAS: web.AppKey[ConnectionQuotas] = web.AppKey("quotas", ConnectionQuotas)
REDIS: web.AppKey[RedisPort] = web.AppKey("redis", RedisPort)
#: Only this module and the simulator see a replica as a `RaftNode`. All other code uses the interface `Replica`.
Node = RaftNode[ReplicatedMachine]
NODES: web.AppKey[Mapping[str, Node]] = web.AppKey("nodes")

#: Extra tasks that run as long as the node, by name. Each receives a callback for reporting a fatal error.
ExtraTasks = Mapping[str, Callable[[OnFatal], Coroutine[Any, Any, None]]]

logger = get_logger("services.app")


def create_app(settings: Settings | None = None, environment: Environment = SYSTEM) -> web.Application:
    """Builds a node's application for clients. If `settings` is None, they are read from `os.environ`.

    Raises:
        SettingsError: a setting, or a file that a setting names, is invalid.
    """
    settings = settings or load_settings(os.environ)
    boot = environment.random.randbytes(8).hex()
    context = NodeContext(
        settings=settings,
        metrics=Metrics(),
        boot=boot,
        nodes={},
        environment=environment,
        encryption=encryption(settings),
    )
    if settings.auth_tokens_file:
        context.parts[TokenWatch] = TokenWatch(context, disconnect_revoked)
    quotas = connection_quotas(settings, environment.open_files_max())
    app = application(context, OPERATIONS, relays_max=quotas.relays)
    app[QUOTAS], app[REDIS] = quotas, RedisPort(context, quotas)
    app.cleanup_ctx.append(_groups)
    app.cleanup_ctx.append(_redis_port)
    app.on_shutdown.append(_stop_nodes)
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
        StorageError, SettingsError, OSError: the node cannot start.
    """
    app = create_app(settings, environment)
    on_made(app[CONTEXT])
    runner = client_runner(
        app, app[QUOTAS], spare_paths=SPARE_PATHS, plain_paths=PLAIN_PATHS, shutdown_timeout=SHUTDOWN_TIMEOUT_S
    )
    try:
        await runner.setup()
        tasks = app[TASKS]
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


async def _groups(app: web.Application) -> AsyncIterator[None]:
    """Starts the Raft groups and the peer listener, and later stops them in an order that loses no data."""
    context = app[CONTEXT]
    settings = context.settings
    tasks = app[TASKS] = Tasks()
    nodes = ByGroup[Node](context.damaged)
    admins = ByGroup[Administration](context.damaged)
    context.cluster = await _cluster(context)
    peers = _peers(context, nodes, tasks.fail)
    for group in settings.groups:
        try:
            nodes[group] = await _open_node(context, group, peers, tasks.fail)
            admins[group] = Administration(nodes[group])
            peers.identity.incarnations[group] = nodes[group].incarnation
        except DAMAGE_ERRORS as error:
            directory = Path(settings.data_dir) / group
            damage = DamagedGroup.of(group, context.node_id, directory, error, files=context.environment.files)
            context.damaged[group] = damage
            event = f"data is {damage.fault}: this node takes no part in the group"
            logger.critical(event, group=group, problem=damage.problem, advice=damage.advice)
    # Save the cluster id only after locking the groups' directories. The locks prove that no other node uses them.
    await _save_cluster_id(context)
    app[NODES], context.nodes, context.admins = nodes, nodes, admins
    await _register_metrics(context)
    listener = await _listen_to_peers(app, nodes, peers)
    for node in nodes.values():
        log_versions(node)
    gates = {group: StartGate(node, context.starting) for group, node in nodes.items()}
    if CACHE in nodes:
        tasks.start("measure outages", context.parts[Outages].run())
    if nodes:
        _monitor_health(context, peers)
    peers.start()
    admission_client = JoinClient(peers.identity, peers.tls, peers.partition)
    for group, node in nodes.items():
        node.start()
        admission = _admission(context, node, admission_client, peers)
        tasks.start(f"admission to {group}", admission.run())
        tasks.start(f"version of {group}", raise_versions(node, admins[group]))
        tasks.start(f"availability of {group}", watch_availability(node))
        if (chore := SERVICES[group].chore) is not None:
            tasks.start(f"chore of {group}", gates[group].run_when_open(partial(chore, context, node)))
    if settings.peers:
        on_duplicate = partial(setattr, context, "namesake")
        tasks.start("look for a duplicate node id", detect_duplicate_id(peers.identity, peers.tls, on_duplicate))
    elif is_alone(context):
        logger.warning(
            "this node is a cluster of one: if its disk is lost, all data is lost",
            advice="if there are other nodes, name all of them in MUFAKAT_CLUSTER",
        )
    tasks.start("keep the cluster's id", context.cluster.keep_learned())
    tasks.start("measure loop lag", measure_loop_lag(context.metrics.event_loop_lag_seconds.observe))
    tasks.start("watch the disk", watch_data(context, SpaceGuard(context, backlogs=(QUEUE,))))
    tasks.start("keep the history", record_history(context, OPERATIONS))
    watch_certificates(context.metrics, context.encryption)
    for name, tls in context.encryption.in_use():
        tasks.start(f"renew the certificate for {name}", keep_renewed(name, tls, context.environment.wall_us))
    if TokenWatch in context.parts:
        tasks.start("follow the token file", context.parts[TokenWatch].run())
    yield
    await tasks.stop()
    await context.background.stop()
    await _stop_nodes(app)
    await peers.close()
    await admission_client.close()
    await listener.cleanup()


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


async def _stop_nodes(app: web.Application) -> None:
    await asyncio.gather(*(node.stop() for node in app.get(NODES, {}).values()))


async def _leave_streams(app: web.Application) -> None:
    """Closes the clients' WebSockets. Runs after `_stop_nodes`, so that waiting requests get their responses."""
    await app[STREAMS].leave()


async def _cluster(context: NodeContext) -> ClusterId:
    """Returns the cluster id from the settings or the data directory.

    Raises:
        WrongCluster: the two ids differ.
        OSError: the data directory cannot be read.
    """
    directory, files = Path(context.settings.data_dir), context.environment.files
    id, kept = await asyncio.to_thread(check_cluster, directory, context.settings.cluster_id, files=files)
    return ClusterId(id, is_kept=bool(kept), keep=partial(save_cluster_id, directory, files=files))


async def _save_cluster_id(context: NodeContext) -> None:
    await context.cluster.maybe_keep()
    if path := context.settings.cluster_id_file:
        context.shared_cluster_id = await asyncio.to_thread(share_cluster_id, Path(path), context.cluster.id)


def _peers(context: NodeContext, nodes: Mapping[str, Node], on_fatal: OnFatal) -> Peers:
    settings = context.settings
    peers = Peers(
        Identity(
            settings.node_id,
            settings.address_of(settings.node_id),
            settings.cluster_secret,
            incarnations={},
            group_ids=lambda: {group: node.group_id for group, node in nodes.items()},
            cluster=context.cluster,
            known=KNOWN,
            boot=context.boot,
            peer_port_offset=settings.peer_port_offset,
        ),
        nodes,
        {node_id: settings.address_of(node_id) for node_id in settings.cluster},
        on_failure=on_fatal,
        silence_ms=max(SILENCE_MS, settings.election_timeout_max_ms),
        observers=prometheus.link_observers(context.metrics),
        tls=None if context.encryption.peers is None else PeerTls(context.encryption.peers, settings.tls_optional),
    )
    prometheus.watch_links(context.metrics, lambda: {peer: link.connected for peer, link in peers.links.items()})
    context.metrics.mufakat_partitioned.watch(lambda: [((), peers.partition.is_active)])
    context.partition = peers.partition
    context.peer_refusals = lambda: {peer: link.refusal for peer, link in peers.links.items() if link.refusal}
    return peers


def _monitor_health(context: NodeContext, peers: Peers) -> None:
    """The links and the replicas keep the monitor alive, and it ends with them."""
    settings, environment = context.settings, context.environment
    Monitor(
        peers,
        context.verdict,
        context.wall_clock,
        margin_ms=settings.sick_delay_ms,
        transfers=settings.sick_leader_transfer,
        processor=Processor(
            environment.cpu_s, lambda: environment.scheduler_counts().run_queue_ms, environment.cpu_limit_ms
        ),
    )


def _admission(context: NodeContext, node: Node, client: JoinClient, peers: Peers) -> Joining:
    settings, environment = context.settings, context.environment
    directory = Path(settings.data_dir) / node.group
    return Joining(
        node,
        JoinSettings(
            address=settings.address_of(settings.node_id),
            founders={node_id: settings.address_of(node_id) for node_id in settings.cluster},
            added=settings.added_addresses,
            joins=settings.join,
            bootstrap=settings.bootstrap,
            joins_itself=settings.join_as is not None or settings.replace_empty,
            members_file=f"{settings.cluster_id_file}.{node.group}" if context.shared_cluster_id else "",
        ),
        directory=directory,
        files=environment.files,
        ask=partial(client.ask, node.group),
        knows_group_ids=peers.knows_group_ids,
        announce=partial(peers.announce, node.group),
        begin_version0=partial(begin_version0, node, directory, environment.files),
        wall_us=environment.wall_us,
        random=environment.random,
    )


async def _open_node(context: NodeContext, group: str, peers: Peers, on_fatal: OnFatal) -> Node:
    """Reads a group's log, and returns its Raft node.

    The node rebuilds its state machine from the snapshot and the log only after it starts.

    Raises:
        CorruptStorage: the data is damaged.
        UnknownFormat: a newer release wrote the data.
    """
    loop = asyncio.get_running_loop()
    settings, metrics, environment = context.settings, context.metrics, context.environment
    files, random = environment.files, environment.random
    directory = Path(settings.data_dir) / group
    storage, recovered = await loop.run_in_executor(
        None,
        lambda: open_storage(directory, segment_bytes=settings.wal_segment_bytes, files=files, random=random),
    )
    try:
        begins = beginning_of(directory, recovered.snapshot, fresh=recovered.fresh, files=files)
        machine = SERVICES[group].replicated(begins, KNOWN)
        admission = load_admission(directory, recovered, files=files, random=random)
        if recovered.snapshot is not None:
            await loop.run_in_executor(None, lambda: check_snapshot(recovered.chunks(), KNOWN))
        check_entries(recovered.entries, KNOWN)
    except UnknownCommand as error:
        storage.close(seal=False)
        raise UnknownFormat(f"{directory}: {error}") from error
    except BaseException:
        storage.close(seal=False)
        raise
    log_recovery(group, directory, recovered, metrics, files=files)
    disk = DiskQueue(
        storage,
        on_fatal=lambda error: node.fail(error),
        on_full=lambda full: node.disk_full(full),
        on_batch=metrics.raft_fsync_seconds.labels(group).observe,
        threads=environment.threads,
    )
    node: Node = RaftNode(
        _node_config(settings, group),
        machine=machine,
        storage=storage,
        disk=disk,
        recovered=recovered,
        transport=HttpTransport(group, peers),
        clock_ms=environment.clock_ms,
        timing=_timing(context, group, is_loading=lambda: node.is_loading),
        attach=partial(SERVICES[group].attach, context),
        on_fatal=on_fatal,
        admitted=not is_empty(recovered),
        admission=admission,
        random=random,
    )
    return node


def _timing(context: NodeContext, group: str, *, is_loading: Callable[[], bool]) -> Timing:
    return Timing(
        stopwatch_s=context.environment.stopwatch_s,
        observe_apply_seconds=context.metrics.raft_apply_seconds.labels(group).observe,
        observe_propose_seconds=context.metrics.raft_propose_seconds.labels(group).observe,
        on_slow_entry=lambda entry, seconds: log_slow_entry(group, entry, seconds, is_loading=is_loading()),
        on_pause=context.loop_pauses.on_pause,
    )


def _node_config(settings: Settings, group: str) -> NodeConfig:
    # A short lease keeps the margin of a long one, because a user may have chosen it to cover a clock that stops.
    percent = settings.cache_lease_drift_percent if settings.cache_short_lease_ms else 0
    long_margin_ms = settings.cache_lease_ms * percent // 100
    return NodeConfig(
        group=group,
        core=CoreConfig(
            id=settings.node_id,
            heartbeat_ms=settings.heartbeat_ms,
            election_timeout_min_ms=settings.election_timeout_min_ms,
            election_timeout_max_ms=settings.election_timeout_max_ms,
            election_timeout_limit_ms=settings.election_timeout_limit_ms,
            lease_ms=settings.cache_lease_ms if SERVICES[group].has_leases else 0,
            short_lease_ms=settings.cache_short_lease_ms if SERVICES[group].has_leases else 0,
            lease_drift_percent=settings.cache_lease_drift_percent,
            lease_margin_ms_min=max(unnoticed_jump_ms(settings.heartbeat_ms), long_margin_ms),
            # They must last until the follower knows that its disk is stuck, and rejects its clients.
            inflight_awaited_max=3 * STUCK_MS // settings.heartbeat_ms,
            # The node raises this limit when the interval between snapshots grows (`raft.snapshots.interval`).
            catch_up_bytes_max=max(settings.catch_up_bytes_max, 2 * settings.snapshot_bytes),
        ),
        voters=() if settings.join else tuple(sorted(settings.cluster)),
        addresses={node_id: settings.address_of(node_id) for node_id in settings.cluster},
        replaces_empty=settings.replace_empty,
        leader_wait_ms=settings.leader_wait_ms,
        request_timeout_ms=settings.request_timeout_ms,
        request_timeout_limit_ms=settings.request_timeout_limit_ms,
        proposals_max=settings.proposals_max,
        proposals_bytes_max=settings.proposals_bytes_max,
        snapshot_entries=settings.snapshot_entries,
        snapshot_bytes=settings.snapshot_bytes,
        snapshot_entries_grow="snapshot_entries" not in settings.given,
        snapshot_bytes_grow="snapshot_bytes" not in settings.given,
        snapshot_retain_bytes_max=settings.log_retained_bytes_max,
    )


async def _listen_to_peers(app: web.Application, nodes: Mapping[str, Node], peers: Peers) -> ListenerRunner:
    """Opens the peer port and returns its runner. A node without a cluster secret has no peers and opens no port."""
    settings = app[CONTEXT].settings
    quotas = app[QUOTAS]
    listener = PeerListener(nodes, peers, *settings.cluster_secrets.values())
    runner = peer_runner(app, listener.application(), quotas, shutdown_timeout=0.1)
    await runner.setup()
    if settings.cluster_secret:
        await listen(
            runner,
            settings.peer_listen_host,
            settings.peer_port,
            backlog=quotas.backlog,
            tls=app[CONTEXT].encryption.peers,
            is_plain_served=settings.tls_optional,
        )
    return runner
