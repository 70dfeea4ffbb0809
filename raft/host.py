"""Runs the Raft groups of one process. The host owns their storage, the peers, admission, health and shutdown.

    open    reads each group's log and creates its replica; nothing runs yet
    start   opens the peer port, and starts the health monitor, the links, the replicas and their admission
    stop    the replicas finish their commands, hand over their leadership and close their files
    close   ends the tasks, does `stop` if necessary, and closes the links and the peer port

`async with Host(...)` performs all steps. An application calls them separately if it has work to do in between.
docs/internals/design.md has an example. This interface is internal, and may change in any release.
"""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Generic, Self

from mufakat_server.common.net.client_limits import Limits
from mufakat_server.common.net.listening import counted_runner, listen
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.shielding import shield
from mufakat_server.common.system.runtime import Tasks

from .administration import Administration
from .admission.cluster_id import ClusterId
from .admission.joining import Joining, is_empty
from .admission.shared_cluster_id import share_cluster_id
from .capabilities import FullReplica
from .core.types import Entry
from .health.examination import Processor
from .health.monitor import Monitor
from .hooks import UNTIMED, ServiceHooks, Timing
from .host_settings import GroupSettings, HostOptions, StoredGroup, initial_addresses, join_settings, node_config
from .host_state import HostState
from .node.availability import watch_availability
from .node.node import RaftNode
from .reporting.observers import link_observers, watch_links
from .state_machine import FIRST_VERSION, StateMachineT
from .storage import CorruptStorage, StorageError, UnknownFormat, open_storage
from .storage.cluster import check_cluster, save_cluster_id
from .storage.disk_queue import DiskQueue
from .storage.incarnation import load_admission
from .transport.duplicate_id import detect_duplicate_id
from .transport.endpoint import PeerTls
from .transport.identity import Identity
from .transport.peers import HttpTransport, JoinClient, Peers
from .transport.routes import PeerListener
from .transport.stream import SILENCE_MS

#: How long the closing peer port waits for requests in progress. The replicas have stopped by then.
PEER_SHUTDOWN_TIMEOUT_S = 0.1


class Host(Generic[StateMachineT]):  # noqa: UP046  # the type variable is covariant
    """Runs one replica of each group. Create the host inside a running event loop, and use it only once.

    Args:
        settings: the node's id, the addresses of the cluster, the data directory, timeouts and limits.
        groups: the groups by name. A group's name is also the name of its folder in the data directory.
        options: clocks, files, metrics and certificates. The defaults use the real system, without TLS.
        state: the object for the facts about the cluster, if the application needs it before the host exists.
    """

    def __init__(
        self,
        settings: Settings,
        groups: Mapping[str, GroupSettings[StateMachineT]],
        options: HostOptions | None = None,
        state: HostState | None = None,
    ) -> None:
        self._settings, self._groups = settings, groups
        self._options = options or HostOptions()
        self._environment = environment = self._options.environment
        self._data_dir = Path(settings.data_dir)
        self._nodes: dict[str, RaftNode[StateMachineT]] = {}
        #: `open` creates the links, because they need the cluster id from the disk.
        self._peers: Peers | None = None
        self._monitor: Monitor | None = None
        #: Closes the connections that `start` has opened, in reverse order.
        self._connections = AsyncExitStack()
        self.state = state or HostState(settings.node_id, environment.random.randbytes(8).hex(), environment)
        #: The replicas by group, and the operator's access to them. `open` fills both tables.
        self.replicas: Mapping[str, FullReplica[StateMachineT]] = self._nodes
        self.admins: dict[str, Administration] = {}
        #: The background tasks, to which the application may add its own. An exception of a task is fatal.
        self.tasks = Tasks()

    async def __aenter__(self) -> Self:
        try:
            await self.open()
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        """Raises the fatal error if there was one."""
        await self.close()
        if self.tasks.failed.done():
            raise self.tasks.failed.result()

    async def open(self) -> None:
        """Locks and reads the data of all groups, and creates their replicas.

        Raises:
            WrongCluster: the settings and the data directory have different cluster ids.
            StorageError, OSError: the data directory is in use, or cannot be read.
        """
        assert self._peers is None, "a host opens only once"
        settings, state, files = self._settings, self.state, self._environment.files
        id, kept = await asyncio.to_thread(check_cluster, self._data_dir, settings.cluster_id, files=files)
        state.cluster = ClusterId(id, is_kept=bool(kept), keep=partial(save_cluster_id, self._data_dir, files=files))
        peers = self._peers = self._create_peers()
        for name, group in self._groups.items():
            try:
                node = self._nodes[name] = await self._open_group(name, group, peers)
            except (CorruptStorage, UnknownFormat) as error:
                if group.on_damaged is None:
                    raise
                group.on_damaged(self._data_dir / name, error)
            else:
                self.admins[name] = Administration(node)
                peers.identity.incarnations[name] = node.incarnation
        # Save the cluster id only after locking the groups' directories. The locks prove that no other node uses
        # them.
        await state.cluster.maybe_keep()
        if path := settings.cluster_id_file:
            state.shared_cluster_id = await asyncio.to_thread(share_cluster_id, Path(path), state.cluster.id)

    async def start(self) -> None:
        """Lets the replicas take part in their groups. Returns before their first turn. Raises CannotListen."""
        peers, tasks = self._peers, self.tasks
        assert peers is not None, "call `open` first"
        self._connections.push_async_callback(peers.lookups.close)
        await self._listen(peers)
        if self._nodes:
            self._monitor = self._create_monitor(peers)
        join_client = JoinClient(peers.identity, peers.lookups, peers.tls, peers.partition, peers.timeouts)
        self._connections.push_async_callback(join_client.close)
        peers.start()
        self._connections.push_async_callback(peers.close)
        for name, node in self._nodes.items():
            node.start()
            tasks.start(f"admission to {name}", self._create_joining(node, peers, join_client).run())
            if (on_start := self._groups[name].on_start) is not None:
                on_start(node, tasks)
            tasks.start(f"availability of {name}", watch_availability(node))
        if self._settings.peers:
            looking = detect_duplicate_id(peers.identity, peers.lookups, peers.tls, self._on_duplicate_id)
            tasks.start("look for a duplicate node id", looking)
        tasks.start("keep the cluster's id", self.state.cluster.keep_learned())

    async def wait_failed(self) -> BaseException:
        """Waits for a fatal error, such as a failed disk write, and returns it. The caller must then close the
        host."""
        # A direct await would pass a cancellation on to the future, which could then record no error.
        await asyncio.wait([self.tasks.failed])
        return self.tasks.failed.result()

    async def stop(self) -> None:
        """Stops the replicas, so that all waiting requests get a response. This step can be repeated safely."""
        await asyncio.gather(*(node.stop() for node in self._nodes.values()))

    async def close(self) -> None:
        """Ends everything. The links close last, because a leader needs them to hand over its leadership."""
        await self.tasks.stop()
        await self.stop()
        await self._connections.aclose()

    def _create_peers(self) -> Peers:
        settings, options, state, nodes = self._settings, self._options, self.state, self._nodes
        identity = Identity(
            settings.node_id,
            settings.address_of(settings.node_id),
            settings.cluster_secret,
            incarnations={},
            group_ids=lambda: {group: node.group_id for group, node in nodes.items()},
            cluster=state.cluster,
            known=options.known,
            floor=options.floor,
            boot=state.boot,
            peer_port_offset=settings.peer_port_offset,
        )
        peers = Peers(
            identity,
            nodes,
            initial_addresses(settings),
            on_failure=self.tasks.fail,
            silence_ms=max(SILENCE_MS, settings.election_timeout_max_ms),
            observers=link_observers(options.metrics),
            tls=None if options.tls is None else PeerTls(options.tls, settings.tls_optional),
            lookups=state.lookups,
        )
        watch_links(options.metrics, lambda: {peer: link.connected for peer, link in peers.links.items()})
        options.metrics.mufakat_peer_too_old.watch(
            lambda: [((peer,), link.version.refused is not None) for peer, link in peers.links.items()]
        )
        options.metrics.mufakat_partitioned.watch(lambda: [((), peers.partition.is_active)])
        failed = state.lookups.failed
        options.metrics.mufakat_failed_lookups_total.watch(lambda: [((host,), failed[host]) for host in failed])
        state.partition, state.peer_refusals = peers.partition, peers.refusals
        return peers

    async def _open_group(
        self, name: str, group: GroupSettings[StateMachineT], peers: Peers
    ) -> RaftNode[StateMachineT]:
        """Reads a group's log, and returns its replica. The replica rebuilds its state only after it starts.

        Raises:
            CorruptStorage: the data is damaged.
            UnknownFormat: a newer release wrote the data.
        """
        settings, environment = self._settings, self._environment
        directory, files, random = self._data_dir / name, environment.files, environment.random
        opening = asyncio.get_running_loop().run_in_executor(
            None,
            partial(open_storage, directory, segment_bytes=settings.wal_segment_bytes, files=files, random=random),
        )
        try:
            storage, recovered = await shield(opening)
        except asyncio.CancelledError:
            # The thread continues, and would leave the directory locked.
            with suppress(StorageError, OSError):
                (await opening)[0].close(seal=False)
            raise
        try:
            stored = StoredGroup(directory, recovered)
            machine = group.machine(stored)
            assert machine.known in (FIRST_VERSION, self._options.known), "`HostOptions.known` must match"
            assert machine.floor <= self._options.floor, "the transport must refuse the peers below the floor"
            admission = load_admission(directory, recovered, files=files, random=random)
            if group.check is not None:
                await group.check(stored)
            disk = DiskQueue(
                storage,
                on_fatal=lambda error: node.fail(error),
                on_full=lambda full: node.disk_full(full),
                on_batch=self._options.metrics.raft_fsync_seconds.labels(name).observe,
                threads=environment.threads,
            )
            node: RaftNode[StateMachineT] = RaftNode(
                node_config(settings, name, group.leases),
                machine=machine,
                storage=storage,
                disk=disk,
                recovered=recovered,
                transport=HttpTransport(name, peers),
                clock_ms=environment.clock_ms,
                timing=self._timing(name),
                attach=group.attach or _attach_nothing,
                on_fatal=self.tasks.fail,
                admitted=not is_empty(recovered),
                admission=admission,
                random=random,
            )
        except BaseException:
            storage.close(seal=False)
            raise
        return node

    def _timing(self, name: str) -> Timing:
        metrics = self._options.metrics
        return Timing(
            stopwatch_s=self._environment.stopwatch_s,
            observe_apply_seconds=metrics.raft_apply_seconds.labels(name).observe,
            observe_propose_seconds=metrics.raft_propose_seconds.labels(name).observe,
            on_slow_entry=partial(self._on_slow_entry, name),
            on_pause=self._options.on_pause or UNTIMED.on_pause,
        )

    def _on_slow_entry(self, name: str, entry: Entry, seconds: float) -> None:
        """Skips the replay at startup. No client is delayed then, and large entries would flood the output."""
        report = self._groups[name].on_slow_entry
        if report is not None and not self._nodes[name].condition.is_loading:
            report(entry, seconds)

    def _on_duplicate_id(self, problem: str) -> None:
        self.state.duplicate_id_problem = problem

    async def _listen(self, peers: Peers) -> None:
        """Opens the peer port. A node without a cluster secret has no peers, and opens no port."""
        settings, options = self._settings, self._options
        app = PeerListener(self._nodes, peers, *settings.cluster_secrets.values()).application()
        # One IP address may use all connections, because peers may share a machine.
        limits = Limits(connections_max=options.connections_max, connections_per_address_max=options.connections_max)
        runner = counted_runner(app, "peers", limits, options.metrics, shutdown_timeout=PEER_SHUTDOWN_TIMEOUT_S)
        await runner.setup()
        self._connections.push_async_callback(runner.cleanup)
        if settings.cluster_secret:
            await listen(
                runner,
                settings.peer_listen_host,
                settings.peer_port,
                backlog=options.backlog,
                tls=options.tls,
                is_plain_served=settings.tls_optional,
            )

    def _create_monitor(self, peers: Peers) -> Monitor:
        environment = self._environment
        return Monitor(
            peers,
            self.state.verdict,
            self.state.wall_clock,
            margin_ms=self._settings.sick_delay_ms,
            transfers=self._settings.sick_leader_transfer,
            processor=Processor(
                environment.cpu_s, lambda: environment.scheduler_counts().run_queue_ms, environment.cpu_limit_ms
            ),
        )

    def _create_joining(self, node: RaftNode, peers: Peers, client: JoinClient) -> Joining:
        return Joining(
            join_settings(self._settings, node.group, has_shared_folder=bool(self.state.shared_cluster_id)),
            group=node.group,
            core=node.core,
            condition=node.condition,
            machine=node.machine,
            responder=node.join_responder,
            now_ms=node.now_ms,
            admit=node.admit,
            directory=self._data_dir / node.group,
            files=self._environment.files,
            ask=partial(client.ask, node.group),
            is_connected=peers.has_stream_from,
            announce=partial(peers.announce, node.group),
            wall_us=self._environment.wall_us,
            random=self._environment.random,
        )


def _attach_nothing(replica: FullReplica) -> ServiceHooks:
    return ServiceHooks(count_waiting=lambda: 0)
