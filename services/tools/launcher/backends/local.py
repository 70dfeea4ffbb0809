"""Implements local mode, which runs each node as a detached process on this host.

There is no supervisor, so a killed node is not restarted. A node's process locks the file PROCESS in its data
directory and writes its pid there (`services.server.process_file`). Commands use that lock to find the node, even if
the command that started it crashed. The "home" is the folder with the cluster's description and data.
"""

import contextlib
import os
import signal
import sys
from collections.abc import Generator, Iterable, Mapping, Sequence
from pathlib import Path

from mufakat_server.common.hosts import LOOPBACK
from mufakat_server.common.settings.config import AUDIT_SUFFIX
from mufakat_server.common.settings.variable_names import COMPOSE_NAMES, SINGLE_HOST_VARIABLE, VARIABLE_PREFIX
from mufakat_server.common.system.start_mark import start_mark
from mufakat_server.raft.storage.errors import DataDirectoryInUse, StorageError
from mufakat_server.raft.storage.incarnation import GROUP_ID_NAME
from mufakat_server.raft.storage.reading import read_directory
from mufakat_server.services.server.last_run import SIGNAL_CODE_BASE, Run, save_run
from mufakat_server.services.server.process_file import probe_lock, reserve

from ..errors import ClusterError, Conflict, format_os_error
from ..home import Cluster, Home
from ..logs.exits import SEARCHED_LINES, Exit, process_exit
from ..logs.tail import LogTail
from ..printing import echo
from ..processes import Process, end_all, holder, is_frozen, kill_all, spawn
from ..redis_ports import REDIS_VARIABLE, redis_environ, redis_port
from ..settings import ID_VARIABLE, PEER_OFFSET_VARIABLE, SECRET_VARIABLE
from ..topology import Node
from .backend import STOP_GRACE_SECONDS, Backend, NodeProcess, check_ports
from .stop_script import ensure_stop_script
from .wiping import wipe_nodes

#: The command that starts a node. `-P` prevents imports from the working directory.
SERVE_COMMAND = (sys.executable, "-P", "-m", "mufakat_server.services.cli", "serve")


class LocalBackend(Backend):
    """Runs the nodes of one cluster as processes, with all their files in the home folder."""

    mode = "local"
    #: The nodes of a local cluster listen only on this address.
    host = LOOPBACK

    def __init__(
        self,
        home: Home,
        cluster: Cluster,
        *,
        environ: Mapping[str, str] = os.environ,
        command: Sequence[str] = SERVE_COMMAND,
    ) -> None:
        super().__init__(home, cluster, environ)
        self._command = tuple(command)

    def _folder(self, node: Node) -> Path:
        return self._home.node_folder(self.topology, node)

    def data_dir(self, node: Node) -> Path:
        return Path(node.data_dir) if node.data_dir else self._folder(node) / "data"

    def log_path(self, node: Node) -> Path:
        """Returns the node's log file, which also receives its stdout and stderr."""
        return self._folder(node) / "node.log"

    def prepare(self) -> None:
        self.check_access()
        peer_port = self.topology.peer_port
        wanted = [(port, node) for node in self._not_running() for port in (node.client_port, peer_port(node))]
        check_ports(LOOPBACK, wanted, self.moving_advice)

    def node_environ(self, node: Node) -> dict[str, str]:
        """Returns the environment of a node's process.

        The cluster's settings replace all MUFAKAT_ variables of the caller (`services.tools.launcher.settings`).
        """
        companions, peer_offset = self.topology.companions(node), self.topology.peer_port_offset
        inherited = {name: text for name, text in self._environ.items() if not name.startswith(VARIABLE_PREFIX)}
        return {
            **inherited,
            **self.cluster.settings,
            ID_VARIABLE: self.cluster.id,
            SECRET_VARIABLE: self._home.cluster_secret(self._environ),
            SINGLE_HOST_VARIABLE: LOOPBACK,
            # The leaders list their members next to this file, where the lists outlive the nodes' disks.
            COMPOSE_NAMES["MUFAKAT_CLUSTER_ID_FILE"]: os.path.abspath(self._folder(node).parent / "cluster-id"),
            "MUFAKAT_NODE_ID": node.id,
            "MUFAKAT_GROUPS": ",".join(node.groups),
            "MUFAKAT_CLUSTER": _addresses(companions),
            "MUFAKAT_SITE": self.topology.site(self.member_address),
            "MUFAKAT_SITE_NODES": _addresses(each for each in self.topology.nodes if each not in companions),
            "MUFAKAT_DATA_DIR": str(self.data_dir(node)),
            "MUFAKAT_LOG_FILE": str(self.log_path(node)),
            REDIS_VARIABLE: str(redis_port(self.cluster, node)),
            **redis_environ(self.cluster, node, LOOPBACK),
            **({"MUFAKAT_JOIN": "true"} if self._joins(node) else {}),
            PEER_OFFSET_VARIABLE: str(peer_offset),
        }

    def _joins(self, node: Node) -> bool:
        """Returns True if the node must join its groups instead of bootstrapping them.

        A node joins if it was added later, or if its disk is empty while its peers have data. The second rule
        protects that data also with MUFAKAT_BOOTSTRAP=majority, and if only added nodes have it.
        """
        if node.id in self.topology.added:
            return True
        others = [other for other in self.topology.nodes if other.groups == node.groups and other != node]
        # A first entry alone is no data: the first start may have been interrupted before that entry was committed.
        return any(
            not self._has_entry(node, group, 1) and any(self._has_entry(other, group, 2) for other in others)
            for group in node.groups
        )

    def _has_entry(self, node: Node, group: str, index: int) -> bool:
        """Returns True if the node's log reaches `index`, or has a committed group identity."""
        directory = self.data_dir(node) / group
        if not any(directory.glob("*.wal")):
            return False
        try:
            return (directory / GROUP_ID_NAME).exists() or read_directory(directory).last_index >= index
        except StorageError, OSError:
            # A running node may be writing the log. It tells its peers itself whether it has data.
            return not self.process_of(node).is_running

    def start_all(self) -> None:
        for node in self._not_running():
            self.start(node)

    def _not_running(self) -> list[Node]:
        return [node for node in self.topology.nodes if not self.process_of(node).is_running]

    def start(self, node: Node) -> None:
        folder = self._folder(node)
        try:
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            # Lock the data directory now. The node inherits the lock, and keeps it even if this command is killed.
            with contextlib.closing(reserve(self.data_dir(node))) as lock:
                ensure_stop_script(self._home)
                environ = self.node_environ(node)
                spawn(self._command, environ=environ, folder=folder, log_path=self.log_path(node), lock=lock)
        except DataDirectoryInUse as error:
            raise Conflict(
                f"{node.id} is already running: {self.data_dir(node)} is locked by its process or by another command."
            ) from error
        except OSError as error:
            raise ClusterError(f"{node.id} cannot be started: {format_os_error(error)}") from error

    def processes(self) -> dict[str, NodeProcess]:
        return {node.id: self.process_of(node) for node in self.topology.nodes}

    def process_of(self, node: Node) -> NodeProcess:
        if node not in self.topology.nodes and not node.data_dir:
            return NodeProcess(None, "elsewhere")
        try:
            seen = probe_lock(self.data_dir(node))
        except OSError as error:
            return NodeProcess(None, "unknown", format_os_error(error))
        if seen.is_held:
            # Report the pid only if that process still runs, because the PROCESS file may be stale.
            is_current = seen.record is not None and start_mark(seen.record.pid) == seen.record.started
            pid = seen.record.pid if seen.record and is_current else None
            return NodeProcess(pid, "frozen" if pid and is_frozen(pid) else "running")
        return NodeProcess(None, "dead" if seen.is_left_behind else "stopped")

    def exit_of(self, node: Node) -> Exit | None:
        log: list[str] = []
        with contextlib.suppress(OSError):
            # A node that was started by hand has its log elsewhere.
            log = [] if node.data_dir else self.log_tail(node, SEARCHED_LINES)
        return process_exit(self.data_dir(node), probe_lock(self.data_dir(node)), log)

    def member_address(self, node: Node) -> str:
        return f"{LOOPBACK}:{node.client_port}"

    def is_own(self, node: Node, data_dir: str) -> bool:
        # A node started from a copy of the home has our cluster id and ports. Only `data_dir` tells it from ours.
        return node not in self.topology.nodes or data_dir == os.path.abspath(self.data_dir(node))

    def stop(self, *nodes: Node) -> set[str]:
        processes = {node.id: process for node in nodes if (process := self._holder(node)) is not None}
        killed = _end(processes)
        for node in nodes:
            self._note_stopped(node)
        return killed

    def kill(self, node: Node) -> None:
        process = self._holder(node)
        if process is not None:
            # Do not record a clean stop, so that `status` shows the node as dead instead of stopped.
            kill_all([process])
            _note_killed(process, "the command `kill` or `kill-leader` sent SIGKILL")

    def restart(self, *nodes: Node) -> set[str]:
        killed = self.stop(*nodes)
        for node in nodes:
            self.start(node)
        return killed

    def freeze(self, node: Node) -> None:
        if process := self._holder(node):
            process.freeze()

    def thaw(self, node: Node) -> None:
        if process := self._holder(node):
            process.send(signal.SIGCONT)

    def end_all(self) -> None:
        # Stop the nodes concurrently. Stopping them one by one would cause needless elections.
        found, problems = self._running()
        for name in sorted(_end(found)):
            echo(f"{name} did not stop within {STOP_GRACE_SECONDS:.0f} s and was killed.")
        for node in self.topology.nodes:
            self._note_stopped(node)
        if problems:
            raise ClusterError(f"Some nodes could not be checked; all others are stopped: {' '.join(problems)}")

    def is_running(self) -> bool:
        found, problems = self._running()
        return bool(found or problems)

    def end_leftovers(self) -> list[str]:
        names = sorted(self._running()[0])
        if names:
            self.end_all()
        for name in names:
            echo(f"{name} was still running and was stopped.")
        return names

    def _running(self) -> tuple[dict[str, Process], list[str]]:
        """Returns the running processes by node name, and an error text for each unreadable data directory.

        The home may also hold nodes of another topology (cluster layout). They have names like `combined/node1`.
        """
        found, problems = {}, []
        for folder, name in self._data_dirs().items():
            try:
                process = holder(folder)
            except TimeoutError:
                raise
            except OSError as error:
                problems.append(format_os_error(error))
                continue
            if process is not None:
                found[name] = process
        return found, problems

    def _data_dirs(self) -> dict[Path, str]:
        """Maps data directories to node names. Covers the folders found in the home, and each current node."""
        others = {folder: f"{folder.parent.parent.name}/{folder.parent.name}" for folder in self._home.data_folders()}
        return others | {self.data_dir(node): node.id for node in self.topology.nodes}

    def wipe(self) -> None:
        wipe_nodes(self._home.root / self.topology.name)

    def has_volumes(self) -> bool:
        return self.cluster.has_volumes

    def _holder(self, node: Node) -> Process | None:
        if node not in self.topology.nodes and not node.data_dir:
            raise ClusterError(
                f"{node.id} was not started from here, so its process is unknown. Stop it on its own host."
            )
        return holder(self.data_dir(node))

    def _note_stopped(self, node: Node) -> None:
        """Records a clean stop if the node exited without recording one, so that it is not shown as dead."""
        data_dir = self.data_dir(node)
        # Do nothing if the write fails or the node was restarted meanwhile. `status` then shows its real state.
        with contextlib.suppress(OSError, DataDirectoryInUse):
            if (seen := probe_lock(data_dir)).is_left_behind:
                with contextlib.closing(reserve(data_dir)) as lock:
                    lock.leave(seen.started)

    def log_tail(self, node: Node, lines: int) -> list[str]:
        return _tail(self.log_path(node), lines)

    def audit_tail(self, node: Node, lines: int) -> list[str]:
        return _tail(Path(f"{self.log_path(node)}{AUDIT_SUFFIX}"), lines)

    def follow_log(self, node: Node, lines: int) -> Generator[list[str]]:
        with contextlib.closing(LogTail(self.log_path(node))) as tail:
            yield tail.last_lines(lines)
            while True:
                yield tail.new_lines()


def _tail(path: Path, lines: int) -> list[str]:
    with contextlib.closing(LogTail(path)) as tail:
        found = [*tail.last_lines(lines), *tail.rest()]
    return found[-lines:] if lines else []


def _end(processes: Mapping[str, Process]) -> set[str]:
    """Stops the processes, and returns the names of those that had to be killed."""
    killed = end_all(processes, grace_seconds=STOP_GRACE_SECONDS)
    for name in killed:
        _note_killed(processes[name], f"it did not stop within {STOP_GRACE_SECONDS:.0f} s and was killed")
    return killed


def _note_killed(process: Process, reason: str) -> None:
    """Records why the process was killed. A process that gets SIGKILL cannot record the reason itself."""
    save_run(process.data_dir, Run(started=process.started).ended(SIGNAL_CODE_BASE + signal.SIGKILL, reason))


def _addresses(nodes: Iterable[Node]) -> str:
    """Formats nodes as in MUFAKAT_CLUSTER: `node1=127.0.0.1:8000,...`."""
    return ",".join(f"{node.id}={LOOPBACK}:{node.client_port}" for node in nodes)
