"""Implements `mufakat up` and `mufakat down`, and selects the backend (processes or containers) of a cluster.

The "home" is the folder with the cluster's description and data. A "topology" is a named set of nodes.
"""

import contextlib
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from mufakat_server.common.net.ports import RESERVE_ADVICE, at_risk, outgoing_range
from mufakat_server.common.settings.config import PEER_PORT_OFFSET
from mufakat_server.services.server import process_file

from ..backends.backend import Backend
from ..backends.containers import DockerBackend
from ..backends.docker_engine import Engine, ImageNotBuilt, detect_engine
from ..backends.local import SERVE_COMMAND, LocalBackend
from ..backends.shortcut import keep_shortcut
from ..backends.wiping import holds_anything, wipe_nodes
from ..errors import ClusterError, Conflict
from ..home import DOWN, STARTING, UP, Cluster, Home, Record, new_cluster
from ..inspection.local_view import cluster_view_of
from ..inspection.waiting import wait_for_shutdown, wait_ready
from ..journals import begin_wipe, check_finished, end_wipe, is_wiping, remove_journal, restores_into
from ..printing import echo
from ..redis_ports import redis_port, with_free_redis_ports
from ..settings import PEER_OFFSET_VARIABLE, settle
from ..topology import TOPOLOGIES, choose_peer_port_offset


@dataclass(frozen=True, slots=True)
class UpOptions:
    """The options of `up`. None selects the value of the last run."""

    #: For a new cluster, the default is the first of `TOPOLOGIES`.
    topology: str | None = None
    #: "local" or "docker". For a new cluster, the default is Docker if it is available.
    mode: str | None = None
    port_offset: int | None = None

    def record(self, last: Record | None, mode: str, *, stored: str = "") -> Record:
        """Combines these options with the options of the last run.

        Args:
            stored: the only topology that has data on disk, or "". It is the default if there was no last run.
        """
        topology = self.topology or (last.topology if last else stored or next(iter(TOPOLOGIES)))
        offset = self.port_offset if self.port_offset is not None else last.port_offset if last else 0
        # With the same port offset, keep the peer ports too. Nodes that were started by hand rely on them.
        if last and last.port_offset == offset:
            return replace(last, mode=mode, topology=topology)
        return Record(mode, topology, offset, choose_peer_port_offset(offset))


@dataclass(frozen=True, slots=True)
class LauncherContext:
    """The external dependencies of the commands. Tests replace them."""

    home: Home
    environ: Mapping[str, str]
    detect: Callable[[], Engine | str] = detect_engine
    #: The command that starts a node's process in local mode.
    serve_command: tuple[str, ...] = SERVE_COMMAND
    #: The value of `--timeout`. With None, a command waits for nodes as long as they make progress.
    timeout_seconds: float | None = None

    @classmethod
    def from_environ(cls, timeout_seconds: float | None = None) -> LauncherContext:
        return cls(Home.from_environ(os.environ), os.environ, timeout_seconds=timeout_seconds)

    def backend(self, cluster: Cluster) -> Backend:
        """Returns the backend for the mode of the cluster's current or last run."""
        record = cluster.record
        assert record is not None
        if record.mode == "local":
            return LocalBackend(self.home, cluster, environ=self.environ, command=self.serve_command)
        engine = self.detect()
        if isinstance(engine, str):
            raise ClusterError(f"The cluster runs in containers, but {engine}.")
        return DockerBackend(self.home, cluster, engine, environ=self.environ)

    def require_backend(self) -> Backend:
        """Returns the backend of the running cluster. Raises NoCluster if no cluster is up."""
        return self.backend(self.home.require_cluster())

    def settled(self, cluster: Cluster) -> Cluster:
        """Prepares the cluster for starting nodes: returns it with its id and settings, and creates a missing secret.

        Fails if a restore or a wipe is unfinished, or if the environment contradicts the stored settings.
        """
        check_finished(self.home.root)
        settled = settle(cluster, self.environ, self.home.cluster_path)
        if not settled.id:
            settled = replace(settled, id=self.home.begin().id)
        if not cluster.id:
            self.home.keep(settled)
        if cluster.state != DOWN and not self.home.stored_secret() and self.backend(cluster).is_running():
            raise ClusterError(
                f"The secret of this cluster is missing from {self.home.root}, but running nodes still use it. "
                "Restore `cluster_secret`, or run `mufakat down` and `mufakat up` to create a new secret."
            )
        self.home.cluster_secret(self.environ)
        return settled


def choose_mode(context: LauncherContext, asked: str | None, last: str | None = None) -> str:
    """Selects Docker or local mode, and prints the choice with its reason.

    Args:
        asked: the value of `--mode`.
        last: the mode of the last run. The existing data is visible only in that mode.
    """
    wanted, why = asked or last, "as asked" if asked else "as before"
    if wanted == "local":
        check_processes_possible()
        echo(f"Mode: local, {why}.")
        return "local"
    engine = context.detect()
    if not isinstance(engine, str):
        echo(f"Mode: docker, {why if wanted else 'because ' + engine.describe()}.")
        return "docker"
    if wanted == "docker":
        raise ClusterError(
            f"Docker mode cannot be used: {engine}. Local mode needs no Docker: `mufakat up --mode local`."
        )
    check_processes_possible()
    echo(f"Mode: local, because {engine}.")
    return "local"


def check_processes_possible() -> None:
    """Raises ClusterError if this operating system cannot run a node as a process."""
    if not process_file.is_possible():
        raise ClusterError(
            "Nodes run as processes on Linux and macOS only. On Windows, use Docker (`cd docker`, then "
            "`docker compose up --build`), or do all of this in WSL."
        )


def up(context: LauncherContext, options: UpOptions) -> Backend:
    """Starts the cluster and waits until all nodes are ready."""
    home = context.home
    with home.exclusive():
        cluster = context.settled(home.cluster() or home.begin())
        if cluster.record is None or cluster.state == DOWN:
            backend = _up_stopped(context, cluster, options)
        else:
            backend = _up_running(context, cluster, options)
        backend = context.backend(replace(backend.cluster, state=UP))
        keep_shortcut(home, backend)
    processes = backend.processes()
    nodes = [node for node in backend.topology.nodes if processes[node.id].is_running]
    seconds, found = wait_ready(backend, nodes, timeout_seconds=context.timeout_seconds)
    ids = {node.id for node in nodes}
    removed = [member.id for member in found.nodes if member.is_removed and member.id in ids]
    echo(f"All {len(nodes) - len(removed)} nodes are ready ({seconds:.1f} s).")
    if removed:
        echo(
            f"{', '.join(removed)}: no longer a member. `mufakat member add` adds a node again, and "
            "`mufakat stop` stops it."
        )
    return backend


def _up_stopped(context: LauncherContext, cluster: Cluster, options: UpOptions) -> Backend:
    mode = choose_mode(context, options.mode, cluster.record.mode if cluster.record else None)
    backend = _prepared(context, cluster, options, mode)
    _warn_of_other_data(context.home, cluster, backend)
    _warn_of_outgoing_range(backend)
    _tell_peer_ports(backend)
    _start(context.home, backend)
    return backend


def _prepared(context: LauncherContext, cluster: Cluster, options: UpOptions, mode: str) -> Backend:
    """Returns a backend that is ready to start.

    If the image build fails for a new cluster and `--mode` was not given, falls back to local mode.
    """
    record = options.record(cluster.record, mode, stored=context.home.stored_topology())
    wanted = replace(cluster, record=record, state=STARTING, has_volumes=cluster.has_volumes or mode == "docker")
    backend = context.backend(wanted)
    backend.end_leftovers()
    if mode != "local":
        end_unknown(context.home, context.environ)
    try:
        backend.prepare()
    except ImageNotBuilt as error:
        if options.mode or cluster.record:
            raise
        echo(f"{error}\nMode: falling back to local, because the image could not be built.")
        return _prepared(context, cluster, replace(options, mode="local"), "local")
    backend.cluster = with_free_redis_ports(backend.cluster, backend.host)
    return backend


def _start(home: Home, backend: Backend) -> None:
    """Starts the nodes that are not running.

    Saves the state STARTING first. If this call is interrupted, `down` can then stop the nodes, and `up` can resume.
    """
    home.keep(replace(backend.cluster, state=STARTING))
    echo(f"Starting {len(backend.topology.nodes)} nodes ({backend.topology.name} topology).")
    backend.start_all()
    home.keep(replace(backend.cluster, state=UP))


def _warn_of_other_data(home: Home, cluster: Cluster, backend: Backend) -> None:
    """Warns if the cluster has data from the other mode (Docker or local), because this mode cannot see it."""
    folder = home.root / backend.topology.name
    if backend.mode == "docker" and any(folder.glob("*/data/*/")):
        echo(
            f"Note: the containers cannot see the data of local mode in {folder}. To use it: `mufakat down`, "
            f"then `mufakat up --mode local --topology {backend.topology.name}`."
        )
    last = cluster.record
    if backend.mode == "local" and last and last.mode == "docker" and last.topology == backend.topology.name:
        echo(
            "Note: this cluster ran in containers before, and local mode cannot see that data. To use it: "
            f"`mufakat down`, then `mufakat up --mode docker --topology {backend.topology.name}`."
        )


def _warn_of_outgoing_range(backend: Backend) -> None:
    """Warns if a port of the cluster is in the ephemeral range, where an outgoing connection could occupy it."""
    nodes, outgoing = backend.topology.nodes, outgoing_range()
    ports = {
        "client": [node.client_port for node in nodes],
        "Redis": [redis_port(backend.cluster, node) for node in nodes],
        "peer": [backend.topology.peer_port(node) for node in nodes if backend.mode == "local"],
    }
    risky = {kind: found for kind, each in ports.items() if (found := at_risk(each))}
    if risky:
        named = " and ".join(f"the {kind} ports {', '.join(map(str, found))}" for kind, found in risky.items())
        echo(
            f"Note: {named} are in the range that this system uses for outgoing connections ({outgoing[0]} to "
            f"{outgoing[-1]}). If a connection takes the port of a node that is down, the node cannot start. Choose "
            f"other ports (`--port-offset`, `mufakat config set redis-port=...`), or {RESERVE_ADVICE}."
        )


def _tell_peer_ports(backend: Backend) -> None:
    offset = backend.topology.peer_port_offset
    if backend.mode == "local" and offset != PEER_PORT_OFFSET:
        echo(
            "Note: this cluster does not use the default peer ports, because outgoing connections could take them. "
            f"A node that you start by hand needs {PEER_OFFSET_VARIABLE}={offset}."
        )


def _up_running(context: LauncherContext, cluster: Cluster, options: UpOptions) -> Backend:
    """Handles `up` for a cluster that is already up. Raises Conflict if the requested options differ."""
    record = cluster.record
    assert record is not None
    wanted = options.record(record, options.mode or record.mode)
    if wanted != record:
        raise Conflict(
            f"A cluster is already up: {record}; you asked for {wanted}. Stop it first with `mufakat down`."
        )
    backend = context.backend(cluster)
    wait_for_shutdown(backend, backend.topology.nodes, timeout_seconds=context.timeout_seconds)
    processes = backend.processes()
    missing = [node_id for node_id, process in processes.items() if not process.is_running]
    if not missing:
        echo(f"The cluster is already up ({record}).")
        if cluster.state != UP:
            context.home.keep(replace(cluster, state=UP))
    elif cluster.state == STARTING or len(missing) == len(processes):
        if cluster.state == STARTING:
            echo(f"The last `up` did not finish ({record}). Resuming it.")
        else:
            echo(f"The cluster was up before ({record}) but no node is running. Starting all nodes.")
        if backend.mode == "local":
            backend.prepare()
        if len(missing) == len(processes):
            backend.cluster = with_free_redis_ports(backend.cluster, backend.host)
        _start(context.home, backend)
    elif set(missing) <= (removed := {each.id for each in cluster_view_of(backend).nodes if each.is_removed}):
        echo(f"The cluster is already up ({record}). {', '.join(sorted(removed))} is no longer a member.")
    else:
        states = ", ".join(f"{node_id} ({processes[node_id].state})" for node_id in missing)
        raise Conflict(
            f"Only some nodes are running ({record}): {states}. `mufakat start {' '.join(missing)}` starts the "
            "missing nodes, and `mufakat down` stops the cluster."
        )
    return backend


def down(context: LauncherContext, *, wipe: bool) -> None:
    """Stops all nodes. With `wipe`, also deletes the cluster's data, even if the cluster is already down."""
    home = context.home
    if not home.root.is_dir():
        home.require_cluster()
    with home.exclusive():
        try:
            cluster = home.cluster()
        except ClusterError as error:
            end_unknown(home, context.environ)
            raise ClusterError(
                f"No node is running here now, but {home.cluster_path} cannot be read: it is damaged, or from "
                "another version of mufakat. Delete it: the cluster's settings are lost, but the data is kept."
            ) from error
        if cluster is None or cluster.record is None:
            _down_unrecorded(context, wipe=wipe, is_known=cluster is not None)
            return
        backend = context.backend(cluster)
        was_down = cluster.state == DOWN and not backend.is_running()
        if was_down and not wipe:
            home.require_cluster()
        backend.end_all()
        if backend.mode != "local":
            end_unknown(home, context.environ)
        home.mark_down()
        if not cluster.id:
            # A cluster.json without an id is from the release of log version 0. Its format cannot say "down", so
            # rewrite it in the new format. If the disk is full, the old file stays, and the next `up` restarts the
            # nodes.
            with contextlib.suppress(OSError):
                home.keep(replace(cluster, state=DOWN))
        if wipe:
            begin_wipe(home.root)
            backend.wipe()
            _forget(home, cluster, backend)
            end_wipe(home.root)
    state = "was already down" if was_down else "is down"
    echo(f"The cluster {state} ({cluster.record}). Its data is {'deleted' if wipe else 'kept'}.")
    for node in cluster.added_here() if wipe else ():
        if node.data_dir and Path(node.data_dir).exists():
            echo(f"The data of {node.id} in {node.data_dir} is kept: the node was not started by this command.")


def _down_unrecorded(context: LauncherContext, *, wipe: bool, is_known: bool) -> None:
    """Handles `down` when cluster.json describes no run. Finds the running nodes through their data directories.

    `is_known` is True if cluster.json exists. That file holds settings, so `wipe` has work even if no node has data.
    """
    home = context.home
    ended = end_unknown(home, context.environ)
    stored = [name for name in TOPOLOGIES if (home.root / name).exists()]
    if not ended and not (wipe and (stored or is_known or is_wiping(home.root))):
        home.require_cluster()
    if wipe:
        begin_wipe(home.root)
        for name in stored:
            wipe_nodes(home.root / name)
        remove_journal(home.root)
        home.forget()
        end_wipe(home.root)
    echo(f"Its data is {'deleted' if wipe else 'kept'}.")


def end_unknown(home: Home, environ: Mapping[str, str]) -> list[str]:
    """Stops every node that runs on a data directory in this home, and returns their names."""
    cluster = replace(new_cluster(), record=Record("local", next(iter(TOPOLOGIES))))
    return LocalBackend(home, cluster, environ=environ).end_leftovers()


def _forget(home: Home, cluster: Cluster, backend: Backend) -> None:
    """Deletes the description of a wiped cluster, unless another topology or mode still has data."""
    if restores_into(home.root, backend.topology.name):
        remove_journal(home.root)
    has_volumes = backend.has_volumes()
    if has_volumes or any(holds_anything(home.root / name) for name in TOPOLOGIES):
        home.keep(replace(cluster, state=DOWN, has_volumes=has_volumes).with_added_here(()))
        echo("The settings and tokens are kept for the data of another topology or mode.")
    else:
        home.forget()
