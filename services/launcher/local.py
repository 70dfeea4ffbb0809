"""Local mode: one detached process for each node, on this machine.

There is no supervisor process. A command that needs to know whether a node runs looks at its data directory, which
the process holds as long as it lives (`services.process_file`). So nothing restarts a node that was killed,
there is no supervisor that could crash, and commands find a node by its data, whatever happened to the command that
started it.
"""

import contextlib
import os
import sys
from collections.abc import Generator, Iterable, Mapping, Sequence
from pathlib import Path

from mufakat_server.common.config import VARIABLE_PREFIX
from mufakat_server.common.start_mark import start_mark
from mufakat_server.raft.storage.errors import DataDirectoryInUse
from mufakat_server.services.launcher.backend import STOP_GRACE_SECONDS, Backend, NodeProcess, check_ports
from mufakat_server.services.launcher.errors import ClusterError, Conflict, in_words
from mufakat_server.services.launcher.home import Cluster, Home
from mufakat_server.services.launcher.log_tail import LogTail
from mufakat_server.services.launcher.printing import echo
from mufakat_server.services.launcher.processes import Process, end_all, holder, kill_all, spawn
from mufakat_server.services.launcher.redis_ports import REDIS_VARIABLE, redis_port, redis_site
from mufakat_server.services.launcher.settings import ID_VARIABLE, SECRET_VARIABLE
from mufakat_server.services.launcher.topology import TOPOLOGIES, Node
from mufakat_server.services.launcher.wiping import holds_anything, wipe_nodes
from mufakat_server.services.process_file import ProcessFile, look_any_release, reserve, runs_version0
from mufakat_server.services.version0 import pid_files

#: The nodes of a local cluster listen here and nowhere else.
LOCAL_HOST = "127.0.0.1"

#: The command that starts a node's process. What lies in the folder where it is called is not imported.
SERVE_COMMAND = (sys.executable, "-P", "-m", "mufakat_server.services.cli", "serve")


class LocalBackend(Backend):
    """The nodes of one cluster as processes, with all their files under one home folder."""

    mode = "local"
    host = LOCAL_HOST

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
        """Where the node keeps its log and snapshots."""
        return Path(node.data_dir) if node.data_dir else self._folder(node) / "data"

    def log_path(self, node: Node) -> Path:
        """The file that the node logs to; it also gets everything else that the node writes to its output."""
        return self._folder(node) / "node.log"

    def prepare(self) -> None:
        processes = self.processes()
        missing = [node for node in self.topology.nodes if not processes[node.id].is_running]
        check_ports(LOCAL_HOST, [(port, node) for node in missing for port in (node.client_port, node.peer_port)])

    def node_environ(self, node: Node) -> dict[str, str]:
        """The environment of a node's process: the caller's, the settings of the cluster, and who the node is. No
        setting of the caller reaches it (`services.launcher.settings`)."""
        companions = self.topology.companions(node)
        of_the_caller = {name: text for name, text in self._environ.items() if not name.startswith(VARIABLE_PREFIX)}
        return {
            **of_the_caller,
            **self.cluster.settings,
            ID_VARIABLE: self.cluster.id,
            SECRET_VARIABLE: self._home.cluster_secret(self._environ),
            "MUFAKAT_NODE_ID": node.id,
            "MUFAKAT_GROUPS": ",".join(node.groups),
            "MUFAKAT_CLUSTER": _addresses(companions),
            "MUFAKAT_SITE": self.topology.site(lambda other: f"{LOCAL_HOST}:{other.client_port}"),
            "MUFAKAT_SITE_NODES": _addresses(each for each in self.topology.nodes if each not in companions),
            "MUFAKAT_DATA_DIR": str(self.data_dir(node)),
            "MUFAKAT_LOG_FILE": str(self.log_path(node)),
            REDIS_VARIABLE: str(redis_port(self.cluster, node)),
            "MUFAKAT_REDIS_SITE": redis_site(self.cluster, lambda _, port: f"{LOCAL_HOST}:{port}"),
            **({"MUFAKAT_JOIN": "true"} if self._joins(node) else {}),
        }

    def _joins(self, node: Node) -> bool:
        """Whether the node must not begin a group: it was added to one, or its disk is empty and another one here is
        not. Two nodes that have lost their disks would be a majority, and would begin without the data that the third
        still holds."""
        if node.id in self.topology.added:
            return True
        others = [other for other in self.topology.nodes if other.groups == node.groups and other != node]
        return any(
            not self._has_log(node, group) and any(self._has_log(other, group) for other in others)
            for group in node.groups
        )

    def _has_log(self, node: Node, group: str) -> bool:
        return any((self.data_dir(node) / group).glob("*.wal"))

    def start_all(self) -> None:
        processes = self.processes()
        for node in self.topology.nodes:
            if not processes[node.id].is_running:
                self.start(node)

    def start(self, node: Node) -> None:
        folder = self._folder(node)
        try:
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            # From here on somebody holds the data directory: we, then the process, even if we are killed in between.
            lock = _reserved(self.data_dir(node))
        except DataDirectoryInUse as error:
            raise Conflict(
                f"{node.id} runs already: {self.data_dir(node)} is held by its process or by a command at work on it."
            ) from error
        except OSError as error:
            raise ClusterError(f"{node.id} cannot be started: {in_words(error)}") from error
        try:
            environ = self.node_environ(node)
            spawn(self._command, environ=environ, folder=folder, log_path=self.log_path(node), lock=lock)
        except OSError as error:
            raise ClusterError(f"{node.id} cannot be started: {in_words(error)}") from error
        finally:
            lock.close()

    def processes(self) -> dict[str, NodeProcess]:
        return {node.id: self.process_of(node) for node in self.topology.nodes}

    def process_of(self, node: Node) -> NodeProcess:
        if node not in self.topology.nodes and not node.data_dir:
            return NodeProcess(None, "elsewhere")
        try:
            seen = look_any_release(self.data_dir(node))
        except OSError as error:
            return NodeProcess(None, "unknown", in_words(error))
        if seen.is_held:
            # The note may name another process than the one that holds the directory.
            is_its = seen.record is not None and start_mark(seen.record.pid) == seen.record.started
            return NodeProcess(seen.record.pid if seen.record and is_its else None, "running")
        return NodeProcess(None, "dead" if seen.is_left_behind else "stopped")

    def dismiss(self, node: Node) -> None:
        self.stop(node)

    def address_among_nodes(self, node: Node) -> str:
        return f"{LOCAL_HOST}:{node.client_port}"

    def is_own(self, node: Node, data_dir: str) -> bool:
        # A copy of this home has the same id, and may have been started on the same ports.
        is_here = node not in self.topology.nodes or data_dir == os.path.abspath(self.data_dir(node))
        return is_here or not self.says_cluster(node)

    def says_cluster(self, node: Node) -> bool:
        return not runs_version0(self.data_dir(node))

    def stop(self, *nodes: Node) -> set[str]:
        processes = {node.id: process for node in nodes if (process := self._holder(node)) is not None}
        killed = end_all(processes, grace_seconds=STOP_GRACE_SECONDS)
        for node in nodes:
            self._note_stopped(node)
        return killed

    def kill(self, node: Node) -> None:
        process = self._holder(node)
        if process is not None:
            # Its note stays, so that the node is shown as dead, not as stopped.
            kill_all([process])

    def end_all(self) -> None:
        # All at the same time: if they stopped one after the other, they would elect leaders and lose them again.
        found, problems = self._running()
        for name in sorted(end_all(found, grace_seconds=STOP_GRACE_SECONDS)):
            echo(f"{name} did not stop within {STOP_GRACE_SECONDS:.0f} s and was killed.")
        for node in self.topology.nodes:
            self._note_stopped(node)
        if problems:
            raise ClusterError(f"All others are ended; whether a node runs there is not known: {' '.join(problems)}")

    def is_running(self) -> bool:
        found, problems = self._running()
        return bool(found or problems)

    def end_leftovers(self) -> list[str]:
        names = sorted(self._running()[0])
        if names:
            self.end_all()
        return names

    def _running(self) -> tuple[dict[str, Process], list[str]]:
        """Every process that holds a data directory of this home or of an added node, by the node's id, or by its
        topology and id if the topology is another one; and why some directories cannot be read."""
        found, problems = {}, []
        for folder, name in self._data_dirs().items():
            try:
                process = holder(folder)
            except TimeoutError:
                raise
            except OSError as error:
                problems.append(in_words(error))
                continue
            if process is not None:
                found[name] = process
        return found, problems

    def _data_dirs(self) -> dict[Path, str]:
        """Every data directory that exists, and the name of its node."""
        others = {
            folder: f"{folder.parent.parent.name}/{folder.parent.name}" for folder in self._home.data_folders()
        }
        return others | {self.data_dir(node): node.id for node in self.topology.nodes}

    def wipe(self) -> None:
        wipe_nodes(self._home.root / self.topology.name)

    def has_data(self) -> bool:
        return any(holds_anything(self._home.root / name) for name in TOPOLOGIES)

    def _holder(self, node: Node) -> Process | None:
        if node not in self.topology.nodes and not node.data_dir:
            raise ClusterError(
                f"{node.id} was not started from here, and nothing is known of its process. End it where it runs."
            )
        return holder(self.data_dir(node))

    def _note_stopped(self, node: Node) -> None:
        """Note that the node was stopped, so that it is not shown as dead, if it could not note that itself."""
        data_dir = self.data_dir(node)
        # If this cannot be written, or somebody has started the node meanwhile, its real state is shown.
        with contextlib.suppress(OSError, DataDirectoryInUse):
            if look_any_release(data_dir).is_left_behind:
                lock = _reserved(data_dir)
                try:
                    lock.leave()
                finally:
                    lock.close()

    def log_tail(self, node: Node, lines: int) -> list[str]:
        with contextlib.closing(LogTail(self.log_path(node))) as tail:
            found = [*tail.last_lines(lines), *tail.rest()]
        return found[-lines:] if lines else []

    def followed(self, node: Node, lines: int) -> Generator[list[str], None, None]:
        with contextlib.closing(LogTail(self.log_path(node))) as tail:
            yield tail.last_lines(lines)
            while True:
                yield tail.new_lines()


def _reserved(data_dir: Path) -> ProcessFile:
    """The lock of a node that does not run, and no note about its last process. Raises as `reserve`."""
    lock = reserve(data_dir)
    pid_files.forget(data_dir)
    return lock


def _addresses(nodes: Iterable[Node]) -> str:
    """As the settings name nodes: `node1=127.0.0.1:8000,...`."""
    return ",".join(f"{node.id}={LOCAL_HOST}:{node.client_port}" for node in nodes)
