"""Wires a node: the only place that knows every concrete class.

    create_app(settings)       the client application; its start-up brings up the groups and the peer listener
    serve(settings, outside)   that, served until it is told to stop or meets a fatal error
    run_node(settings)         that in a process of its own, until SIGTERM or SIGINT; what `mufakat serve` runs

What a node takes from outside (clocks, chance, files, threads) comes to all parts from one `Environment`; a simulation
calls `serve` with its own, on a loop of its own. A stopping node first hands leadership over and answers whoever
waits, then closes its listeners.
"""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Any

from aiohttp import web

from mufakat_server.common.config import Settings, SettingsError, load_settings
from mufakat_server.common.descriptors import Shares
from mufakat_server.common.listener import ListenerRunner
from mufakat_server.common.logs import configure_logs, get_logger, reopen_log_file
from mufakat_server.common.metrics import Metrics
from mufakat_server.common.runtime import Tasks, freeze_garbage, measure_loop_lag, on_hangup, on_stop_signals
from mufakat_server.raft.cluster_id import ClusterId
from mufakat_server.raft.config import NodeConfig
from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.disk import DiskQueue
from mufakat_server.raft.joining import Joining, is_empty
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.storage import DataDirectoryGone, StorageError, UnknownFormat, open_storage
from mufakat_server.raft.storage.cluster import check_cluster, keep_cluster
from mufakat_server.raft.storage.incarnation import keep_life, kept_life, take_incarnation
from mufakat_server.raft.storage.recovery import garbage_at_rest
from mufakat_server.raft.transport.duplicate_id import look_for_namesake
from mufakat_server.raft.transport.endpoint import PeerTls
from mufakat_server.raft.transport.identity import Identity
from mufakat_server.raft.transport.peers import HttpTransport, JoinClient, Peers
from mufakat_server.raft.transport.routes import PeerListener
from mufakat_server.raft.transport.stream import SILENCE_MS
from mufakat_server.services.api.replicas import GroupNodes
from mufakat_server.services.http.listeners import client_runner, listen, peer_runner, share_descriptors
from mufakat_server.services.http.routes import CONTEXT
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.node.damaged import DAMAGE_ERRORS, DamagedGroup
from mufakat_server.services.node.data_watch import tell_recovered, watch_data
from mufakat_server.services.node.encryption import encryption, watch_certificates
from mufakat_server.services.node.environment import SYSTEM, Environment
from mufakat_server.services.node.exit_reasons import CannotListen, advice_for, describe
from mufakat_server.services.node.leaderless import let_waiters_go
from mufakat_server.services.node.slow_entries import time_entries
from mufakat_server.services.node.start_gate import StartGate
from mufakat_server.services.node.versions import attach_versions, begin_version0, keep_raised, watch_versions
from mufakat_server.services.operations import scrape
from mufakat_server.services.operations.catalogue import OPERATIONS, SERVICES
from mufakat_server.services.operations.history import keep_history
from mufakat_server.services.operations.limits import watch_limits
from mufakat_server.services.operations.status import is_alone
from mufakat_server.services.process_file import ProcessFile, take_process
from mufakat_server.services.redis.port import serve_redis
from mufakat_server.services.replicated.versions import KNOWN, UnknownCommand, check_entries, check_snapshot
from mufakat_server.services.version import VERSION
from mufakat_server.services.version0.detection import beginning_of
from mufakat_server.services.web_app import STREAMS, application

#: Exit code where an address cannot be had: as the machine starts, it may be there a moment later (EX_TEMPFAIL).
CANNOT_LISTEN_CODE = 75
#: How long requests under way may take to end once the node stops.
SHUTDOWN_TIMEOUT_S = 3.0
#: What may be asked on a connection beyond those that there may be: an operator must see why a node is full.
SPARE_PATHS = OPERATIONS.paths("public") | {"/metrics"}
#: What may be asked without TLS where clients speak it: a container engine asks whether a node is well, and knows no
#: certificates.
PLAIN_PATHS = OPERATIONS.paths("public")
#: How often the node sees that its data directory is still there.
DIRECTORY_LOOK_SECONDS = 0.5
#: The node's background tasks; their `failed` is done with the error once the node must not go on.
TASKS: web.AppKey[Tasks] = web.AppKey("tasks", Tasks)
#: Who gets how many of the descriptors that the node may have.
SHARES: web.AppKey[Shares] = web.AppKey("shares", Shares)

OnFatal = Callable[[BaseException], None]
#: Tasks that run beside a node as long as it does, by name: each is made with what it tells of an error that the node
#: must not survive.
Beside = Mapping[str, Callable[[OnFatal], Coroutine[Any, Any, None]]]

logger = get_logger("services.app")


def create_app(settings: Settings | None = None, environment: Environment = SYSTEM) -> web.Application:
    """The application of one node for its clients. `adev runserver` calls it without settings: they then come
    from the environment.

    Raises:
        SettingsError: a variable is wrong, or a file that one names.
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
    shares = share_descriptors(settings, environment.open_files_max())
    app = application(context, OPERATIONS, relays_max=shares.relays)
    app[SHARES] = shares
    app.cleanup_ctx.append(_groups)
    app.cleanup_ctx.append(_redis_port)
    app.on_shutdown.append(_stop_nodes)
    app.on_shutdown.append(_leave_streams)
    return app


async def run_node(settings: Settings, *, process_lock: str = "") -> int:
    """Serve until told to stop; returns the exit code: 0 after SIGTERM or SIGINT, `CANNOT_LISTEN_CODE` where an
    address cannot be had, 1 after any other fatal error.

    Args:
        process_lock: the lock on the data directory that the starter took for this process
        (`services.process_file`).
    """
    try:
        _configure_logs(settings, file=settings.log_file)
    except OSError as error:
        _configure_logs(settings, file="")
        logger.critical(
            "ended: the log file cannot be written",
            error=describe(error),
            advice="name a file in a folder that is there and that this node may write (MUFAKAT_LOG_FILE), or none",
        )
        return 1
    stop = asyncio.Event()
    on_stop_signals(stop.set)
    # Who logs to a file may have left its terminal long ago.
    on_hangup(reopen_log_file, on_closed=reopen_log_file if settings.log_file else stop.set)
    failure: BaseException | None
    try:
        process = take_process(settings.data_dir, process_lock)
        process.note(settings.node_id)
        failure = await _run(settings, process, stop)
        if failure is None:
            process.leave()
    except (StorageError, SettingsError, OSError) as error:
        failure = error
    if failure is None:
        return 0
    # The last line of the log: whoever looks why the node is gone looks there first.
    logger.critical("ended, because going on was not safe", error=describe(failure), advice=advice_for(failure))
    return CANNOT_LISTEN_CODE if isinstance(failure, CannotListen) else 1


async def _run(settings: Settings, process: ProcessFile, stop: asyncio.Event) -> BaseException | None:
    """Serve in this process; returns and raises as `serve`."""
    with contextlib.ExitStack() as start:
        start.enter_context(garbage_at_rest())

        def on_serving() -> None:
            start.close()
            freeze_garbage()

        beside: Beside = {"watch the data directory": partial(_watch_directory, process)}
        return await serve(settings, SYSTEM, stop, beside=beside, on_serving=on_serving)


async def _watch_directory(process: ProcessFile, on_fatal: OnFatal) -> None:
    """Let the node end once its data directory is another one than this process holds: what it would write goes
    nowhere, and a second process could run on the new one under the same id."""
    while await asyncio.to_thread(process.is_in_place):  # noqa: ASYNC110 - no event tells of it
        await asyncio.sleep(DIRECTORY_LOOK_SECONDS)
    on_fatal(DataDirectoryGone(f"data directory {process.path.parent} was deleted or replaced while the node ran"))


def _configure_logs(settings: Settings, *, file: str) -> None:
    configure_logs(
        level=settings.log_level,
        format=settings.log_format,
        file=file,
        file_bytes_max=settings.log_file_bytes_max,
        node=settings.node_id,
    )


async def serve(
    settings: Settings,
    environment: Environment,
    stop: asyncio.Event,
    *,
    beside: Beside = MappingProxyType({}),
    on_made: Callable[[NodeContext], None] = lambda context: None,
    on_serving: Callable[[], None] = lambda: None,
) -> BaseException | None:
    """All that a node does, from its start until everything of it is closed: serve until `stop`. Returns the error
    that the node must not survive, also one that it met while it stopped, or None. What belongs to the process is the
    caller's: its lock, its signals, its logs, its garbage.

    Args:
        beside: what runs from the moment that the groups are up.
        on_made: told of the node as its operations see it, before anything of it runs.
        on_serving: called once clients are let in.

    Raises:
        StorageError, SettingsError, OSError: it cannot be started.
    """
    app = create_app(settings, environment)
    on_made(app[CONTEXT])
    runner = client_runner(
        app, app[SHARES], spare_paths=SPARE_PATHS, plain_paths=PLAIN_PATHS, shutdown_timeout=SHUTDOWN_TIMEOUT_S
    )
    try:
        await runner.setup()
        tasks = app[TASKS]
        for name, work in beside.items():
            tasks.start(name, work(tasks.fail))
        await listen(
            runner,
            settings.listen_host,
            settings.client_port,
            backlog=app[SHARES].backlog,
            tls=app[CONTEXT].encryption.clients,
            is_plain_served=settings.tls_optional,
        )
        on_serving()
        address = f"{settings.listen_host}:{settings.client_port}"
        logger.info("serving", address=address, groups=settings.groups, version=VERSION)
        failure = await _until(stop, tasks.failed)
    finally:
        await runner.cleanup()
    return tasks.failed.result() if failure is None and tasks.failed.done() else failure


async def _until(stop: asyncio.Event, failed: asyncio.Future[BaseException]) -> BaseException | None:
    """Wait for one of the two; returns the error that the node must not survive, or None."""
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
    """Bring up this node's groups and its peer listener; take them down in the order that loses nothing."""
    context = app[CONTEXT]
    settings = context.settings
    tasks = app[TASKS] = Tasks()
    nodes = GroupNodes(context.damaged)
    incarnations: dict[str, str] = {}
    context.cluster = await _cluster(context)
    peers = _peers(context, nodes, incarnations, tasks.fail)
    for group in settings.groups:
        try:
            nodes[group], incarnations[group] = await _open_node(context, group, peers, tasks.fail)
        except DAMAGE_ERRORS as error:
            directory = Path(settings.data_dir) / group
            damage = context.damaged[group] = DamagedGroup.of(group, context.node_id, directory, error)
            logger.critical(
                "data is damaged: this node takes no part in the group",
                group=group,
                problem=damage.problem,
                advice=damage.advice,
            )
    # After the groups' directories are locked: a second process on them must not write here.
    await context.cluster.maybe_keep()
    context.nodes = nodes
    scrape.watch_host(context)
    scrape.watch_nodes(context.metrics, nodes)
    scrape.watch_idempotency(context.metrics, nodes)
    watch_limits(context.metrics, nodes)
    watch_versions(context.metrics, nodes)
    scrape.watch_requests(context.metrics, OPERATIONS)
    listener = await _listen_to_peers(app, nodes, peers)
    for group, node in nodes.items():
        attach_versions(node, partial(peers.known_by, group))
        SERVICES[group].attach(context, node)
        context.starting[group] = StartGate(node, on_open=partial(context.starting.pop, group))
    peers.start()
    admission_client = JoinClient(peers.identity, peers.tls)
    for group, node in nodes.items():
        node.start()
        admission = _admission(context, node, incarnations[group], admission_client, peers)
        tasks.start(f"admission to {group}", admission.run())
        tasks.start(f"version of {group}", keep_raised(node))
        tasks.start(f"leader of {group}", let_waiters_go(node))
        if (chore := SERVICES[group].chore) is not None:
            tasks.start(f"chore of {group}", context.starting[group].run_when_open(partial(chore, context, node)))
    if settings.peers:
        tell = partial(setattr, context, "namesake")
        tasks.start("look for a namesake", look_for_namesake(peers.identity, peers.tls, tell))
    elif is_alone(context):
        logger.warning(
            "this node is a cluster of one: if its disk is lost, all is lost",
            advice="if there are other nodes, name all of them in MUFAKAT_CLUSTER",
        )
    tasks.start("keep the cluster's id", context.cluster.keep_learned())
    tasks.start("measure loop lag", measure_loop_lag(context.metrics.event_loop_lag_seconds.observe))
    tasks.start("watch the disk", watch_data(context))
    tasks.start("keep the history", keep_history(context, OPERATIONS))
    watch_certificates(context.metrics, context.encryption, context.environment.wall_us() / 1_000_000)
    for name, tls in context.encryption.in_use():
        tasks.start(f"renew the certificate for {name}", tls.keep_renewed())
    yield
    await tasks.stop()
    await context.background.stop()
    await _stop_nodes(app)
    await peers.close()
    await admission_client.close()
    await listener.cleanup()


async def _redis_port(app: web.Application) -> AsyncIterator[None]:
    """Serve Redis's clients while the groups are up."""
    async with serve_redis(app[CONTEXT], app[SHARES]):
        yield


async def _stop_nodes(app: web.Application) -> None:
    await asyncio.gather(*(node.stop() for node in app[CONTEXT].nodes.values()))


async def _leave_streams(app: web.Application) -> None:
    """After the nodes: whoever waited has been answered."""
    await app[STREAMS].leave()


async def _cluster(context: NodeContext) -> ClusterId:
    """Which cluster the settings or the data directory say that this node is of.

    Raises:
        WrongCluster: they differ.
        OSError: the disk does not do as asked.
    """
    directory, files = Path(context.settings.data_dir), context.environment.files
    id, kept = await asyncio.to_thread(check_cluster, directory, context.settings.cluster_id, files=files)
    return ClusterId(id, is_kept=bool(kept), keep=partial(keep_cluster, directory, files=files))


def _peers(
    context: NodeContext, nodes: Mapping[str, RaftNode], incarnations: Mapping[str, str], on_fatal: OnFatal
) -> Peers:
    settings = context.settings
    peers = Peers(
        Identity(
            settings.node_id,
            settings.address_of(settings.node_id),
            settings.cluster_secret,
            incarnations,
            lives=lambda: {group: node.life for group, node in nodes.items()},
            cluster=context.cluster,
            known=KNOWN,
            boot=context.boot,
        ),
        nodes,
        {node_id: settings.address_of(node_id) for node_id in settings.cluster},
        on_failure=on_fatal,
        silence_ms=max(SILENCE_MS, settings.election_timeout_max_ms),
        observers=scrape.link_observers(context.metrics),
        tls=None if context.encryption.peers is None else PeerTls(context.encryption.peers, settings.tls_optional),
    )
    scrape.watch_links(context.metrics, peers.links)
    return peers


def _admission(
    context: NodeContext, node: RaftNode, incarnation: str, client: JoinClient, peers: Peers
) -> Joining:
    settings, environment = context.settings, context.environment
    return Joining(
        node,
        incarnation=incarnation,
        address=settings.address_of(settings.node_id),
        founders={node_id: settings.address_of(node_id) for node_id in settings.cluster},
        joins=settings.join,
        joins_itself=settings.join_as is not None,
        ask=partial(client.ask, node.group),
        knows_lives=peers.knows_lives,
        keep_life=partial(keep_life, Path(settings.data_dir) / node.group, files=environment.files),
        begin_version0=partial(begin_version0, node, Path(settings.data_dir) / node.group, environment.files),
        wall_us=environment.wall_us,
        random=environment.random,
    )


async def _open_node(context: NodeContext, group: str, peers: Peers, on_fatal: OnFatal) -> tuple[RaftNode, str]:
    """Read one group's log and make its node; with it, the incarnation of its data directory. The node loads its
    machine by itself, once it has started.

    Raises:
        CorruptStorage: it is damaged.
        UnknownFormat: a newer release wrote it.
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
        incarnation = take_incarnation(directory, fresh=recovered.fresh, files=files, random=random)
        life = kept_life(directory, fresh=recovered.fresh, files=files)
        if recovered.snapshot is not None:
            await loop.run_in_executor(None, lambda: check_snapshot(recovered.chunks(), KNOWN))
        check_entries(recovered.entries, KNOWN)
    except UnknownCommand as error:
        storage.close(seal=False)
        raise UnknownFormat(f"{directory}: {error}") from error
    except BaseException:
        storage.close(seal=False)
        raise
    tell_recovered(group, directory, recovered, metrics, files=files)
    disk = DiskQueue(
        storage,
        on_fatal=lambda error: node.fail(error),
        on_full=lambda full: node.disk_full(full),
        on_batch=metrics.raft_fsync_seconds.labels(group).observe,
        threads=environment.threads,
    )
    node = RaftNode(
        _node_config(settings, group),
        machine=machine,
        storage=storage,
        disk=disk,
        recovered=recovered,
        transport=HttpTransport(group, peers.links),
        clock_ms=environment.clock_ms,
        on_fatal=on_fatal,
        observe_propose_seconds=metrics.raft_propose_seconds.labels(group).observe,
        admitted=not is_empty(recovered),
        incarnation=incarnation,
        life=life,
        random=random,
    )
    time_entries(node, environment.stopwatch_s, metrics.raft_apply_seconds.labels(group).observe)
    return node, incarnation


def _node_config(settings: Settings, group: str) -> NodeConfig:
    return NodeConfig(
        group=group,
        core=CoreConfig(
            id=settings.node_id,
            heartbeat_ms=settings.heartbeat_ms,
            election_timeout_min_ms=settings.election_timeout_min_ms,
            election_timeout_max_ms=settings.election_timeout_max_ms,
            lease_ms=settings.cache_lease_ms if SERVICES[group].has_leases else 0,
            lease_drift_percent=settings.cache_lease_drift_percent,
            # What is behind a snapshot when it begins to be sent may be as much as leads to the next one.
            catch_up_bytes_max=max(settings.catch_up_bytes_max, 2 * settings.snapshot_bytes),
        ),
        voters=() if settings.join else tuple(sorted(settings.cluster)),
        addresses={node_id: settings.address_of(node_id) for node_id in settings.cluster},
        leader_wait_ms=settings.leader_wait_ms,
        request_timeout_ms=settings.request_timeout_ms,
        proposals_max=settings.proposals_max,
        proposals_bytes_max=settings.proposals_bytes_max,
        snapshot_entries=settings.snapshot_entries,
        snapshot_bytes=settings.snapshot_bytes,
        snapshot_retain_bytes_max=settings.log_retained_bytes_max,
    )


async def _listen_to_peers(
    app: web.Application, nodes: Mapping[str, RaftNode], peers: Peers
) -> ListenerRunner:
    """Serve the other nodes; without a secret there can be none."""
    settings = app[CONTEXT].settings
    shares = app[SHARES]
    listener = PeerListener(nodes, peers, settings.cluster_secret)
    runner = peer_runner(app, listener.application(), shares, shutdown_timeout=0.1)
    await runner.setup()
    if settings.cluster_secret:
        await listen(
            runner,
            settings.peer_listen_host,
            settings.peer_port,
            backlog=shares.backlog,
            tls=app[CONTEXT].encryption.peers,
            is_plain_served=settings.tls_optional,
        )
    return runner
