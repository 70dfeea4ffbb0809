"""Manages the home folder, which stores the description and the data of a local cluster.

    MUFAKAT_HOME (default .mufakat)      mode 0700
        cluster.json                     id, settings, mode and topology of the cluster; mode 0600
        up                               exists while the nodes should run; not part of cluster.json, because on
                                         a full disk `mufakat down` can delete a file but cannot rewrite one
        shortcut.json                    lets client commands find the nodes while they are up; mode 0600
        cluster_secret                   authenticates the nodes to each other; mode 0600
        lock                             held while a command starts or stops processes
        restoring.json, wiping           exist while a restore or a wipe is unfinished (`journals`)
        stop-nodes.sh                    stops local nodes without this package (`backends.stop_script`)
        separated/node1/                 one folder per topology (a named set of nodes) and node
            node.log                     output of the process
            data/                        Raft logs and snapshots
                PROCESS                  locked by the node's process; contains its pid (`server.process_file`)
                LAST_RUN                 how the last process ended (`services.server.last_run`)
                ELECTIONS                a summary of the recent elections (`services.server.election_file`)
                RELEASE                  the newest release that ran here (`services.base.node.damaged`)

`down` keeps the data and the settings. `down --wipe` deletes both, and the next `up` creates a new cluster.
"""

import contextlib
import os
import secrets
import time
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

import msgspec

from mufakat_cli.advice import is_kubernetes, kubectl
from mufakat_cli.shortcut import FILE_NAME
from mufakat_server.common.settings.config import CLUSTER_SECRET_LENGTH_MIN, PEER_PORT_OFFSET
from mufakat_server.common.settings.parsers import SettingsError, parse_folder
from mufakat_server.common.settings.placeholders import check_secrets
from mufakat_server.raft.storage.cluster import load_cluster_id
from mufakat_server.raft.storage.files import sync_descriptor
from mufakat_server.services.server.process_file import probe_lock

from .errors import ClusterError, Conflict, NoCluster, UsageError, as_usage_error
from .topology import TOPOLOGIES, Node, Topology

try:
    import fcntl
except ImportError:  # Windows. Only Docker mode runs there, and Docker serializes commands, so no lock is needed.
    fcntl = None  # type: ignore[assignment]  # mypy expects a module

#: The home folder if MUFAKAT_HOME is not set, relative to the working directory.
HOME_DEFAULT = ".mufakat"

#: Format version of cluster.json.
FORMAT = 2

#: Cluster states. STARTING means that `up` has begun, but may not have started all nodes yet.
DOWN, STARTING, UP = "down", "starting", "up"


@dataclass(frozen=True, slots=True)
class Record:
    """The options of the current or last run of a cluster."""

    #: "local" or "docker".
    mode: str
    topology: str
    #: Added to every port of the topology.
    port_offset: int = 0
    #: Added to a client port to get the peer port in local mode. Older releases store none and use the default.
    peer_port_offset: int = PEER_PORT_OFFSET

    def __str__(self) -> str:
        offset = f", ports moved by {self.port_offset}" if self.port_offset else ""
        return f"{self.topology}, {self.mode} mode{offset}"


@dataclass(frozen=True, slots=True)
class Cluster:
    """The stored description of a cluster."""

    #: A random id that every node reports. The release of log version 0 stored no id or settings. For a
    #: cluster of that release, the id is empty until a newer release starts a node.
    id: str
    #: Environment variables for all nodes. Settings that are not listed have their defaults.
    settings: Mapping[str, str] = field(default_factory=dict)
    #: Set when the cluster runs for the first time.
    record: Record | None = None
    state: str = DOWN
    #: Nodes that were added on this host, by topology name. `Record.port_offset` must still be added to their ports.
    #: The exception is a node that the user started manually: its port is stored as it is.
    added: Mapping[str, tuple[Node, ...]] = field(default_factory=dict)
    #: The Redis ports that were in use when the cluster started (`services.tools.launcher.redis_ports`).
    busy_redis_ports: tuple[int, ...] = ()
    #: True if an older release found a busy Redis port. It turned off all of them, and did not store the busy one.
    is_without_redis: bool = False
    #: True from a start in Docker mode until its volumes are wiped. Local mode cannot ask Docker, which may be off.
    has_volumes: bool = False

    def nodes(self) -> Topology:
        """Returns the topology with the added nodes and the port offset. The cluster must have run before."""
        assert self.record is not None
        topology = replace(TOPOLOGIES[self.record.topology], peer_port_offset=self.record.peer_port_offset)
        return topology.with_added(self.added_here()).shifted(self.record.port_offset)

    def added_here(self) -> tuple[Node, ...]:
        return self.added.get(self.record.topology, ()) if self.record else ()

    def with_added_here(self, added: tuple[Node, ...]) -> Cluster:
        """Returns a copy in which `added` replaces the added nodes of the current topology."""
        assert self.record is not None
        return replace(self, added={**self.added, self.record.topology: added})


class _Content(msgspec.Struct):
    """The schema of cluster.json."""

    format: int
    id: str
    #: The path of the home folder when the file was written.
    home: str
    settings: dict[str, str]
    record: Record | None
    added: dict[str, tuple[Node, ...]]
    busy_redis_ports: tuple[int, ...] = ()
    is_without_redis: bool = False
    has_volumes: bool = False


def new_cluster() -> Cluster:
    return Cluster(secrets.token_hex(8))


def temporary_file_of(path: Path) -> Path:
    return path.with_name(f"{path.name}.new")


def write_file(path: Path, text: str, *, mode: int = 0o644) -> None:
    """Replaces a small file atomically. Neither a concurrent read nor a power failure exposes a partial file.

    Raises:
        OSError: the write failed and the old file is unchanged. The error names `path`.
    """
    temporary = temporary_file_of(path)
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            sync_descriptor(file.fileno())
        os.replace(temporary, path)
    except OSError as error:
        with contextlib.suppress(OSError):
            temporary.unlink(missing_ok=True)
        raise OSError(error.errno, error.strerror, str(path)) from error


class Home:
    """The home folder of one cluster."""

    def __init__(self, root: Path) -> None:
        self.root = root.absolute()
        self.cluster_path = self.root / "cluster.json"
        self.stop_script_path = self.root / "stop-nodes.sh"
        self.shortcut_path = self.root / FILE_NAME
        self._state_path = self.root / "up"
        self._secret_path = self.root / "cluster_secret"

    @classmethod
    def from_environ(cls, environ: Mapping[str, str]) -> Home:
        return cls(Path(parse_folder(environ.get("MUFAKAT_HOME", "")) or HOME_DEFAULT))

    def create(self) -> None:
        """Creates the folder if it is missing, with access for the owner only."""
        if self.root.exists() and not self.root.is_dir():
            raise UsageError(f"{self.root} is not a folder. Set MUFAKAT_HOME to the folder for the cluster.")
        self.root.mkdir(parents=True, exist_ok=True, mode=0o700)

    def is_private(self) -> bool:
        """Returns True if only the owner can enter the folder, which must exist."""
        return not self.root.stat().st_mode & 0o011

    def node_folder(self, topology: Topology, node: Node) -> Path:
        """Returns the folder that contains a node's log file and data directory."""
        return self.root / topology.name / node.id

    def data_folders(self) -> list[Path]:
        """Returns the existing data directories of all nodes in all topologies."""
        return sorted(path for name in TOPOLOGIES for path in self.root.glob(f"{name}/*/data"))

    def stored_topology(self) -> str:
        """Returns the name of the only topology that has data, or "" if none or several have data."""
        stored = {folder.parents[1].name for folder in self.data_folders() if any(folder.glob("*/*"))}
        return stored.pop() if len(stored) == 1 else ""

    def cluster(self) -> Cluster | None:
        """Reads the cluster's description. Returns None if there is no cluster.json."""
        try:
            text = self.cluster_path.read_bytes()
        except FileNotFoundError, NotADirectoryError:
            return None
        try:
            return self._decode(text)
        except (ValueError, msgspec.DecodeError, KeyError, RecursionError) as error:
            raise ClusterError(
                f"{self.cluster_path} cannot be read: it is damaged, or from another version of mufakat (use that "
                "version to stop its nodes). `mufakat down` stops the nodes that run here. Then delete the file: "
                "the cluster's settings are lost, but the nodes' data is kept."
            ) from error

    def begin(self) -> Cluster:
        """Returns a new `Cluster`. Reuses the id from the data directories, if all that have an id agree on it."""
        ids = {id for folder in self.data_folders() if (id := load_cluster_id(folder))}
        return Cluster(ids.pop()) if len(ids) == 1 else new_cluster()

    def keep(self, cluster: Cluster) -> None:
        """Saves the cluster's description and state. Raises OSError."""
        self.create()
        content = msgspec.convert({**asdict(cluster), "format": FORMAT, "home": str(self.root)}, _Content)
        text = msgspec.json.format(msgspec.json.encode(content)).decode() + "\n"
        if not self.cluster_path.exists() or self.cluster_path.read_text(encoding="utf-8", errors="replace") != text:
            write_file(self.cluster_path, text, mode=0o600)
        if cluster.state == DOWN:
            self.mark_down()
        elif cluster.state != self._state():
            write_file(self._state_path, cluster.state + "\n")

    def mark_down(self) -> None:
        """Records that the cluster is down. Works on a full disk. Raises OSError."""
        self.shortcut_path.unlink(missing_ok=True)
        self._state_path.unlink(missing_ok=True)

    def _decode(self, text: bytes) -> Cluster:
        fields = msgspec.json.decode(text)
        if isinstance(fields, dict) and "format" not in fields:
            # The format of the release of log version 0, which kept the file only while the cluster was up.
            cluster = Cluster("", record=msgspec.convert(fields, Record), state=UP)
        else:
            content = msgspec.convert(fields, _Content)
            if content.format != FORMAT:
                raise ValueError("another format")
            added = content.added
            if content.home != str(self.root):
                # The folder was copied or moved. Forget manually started nodes, which may serve the original cluster.
                added = {name: tuple(node for node in nodes if not node.data_dir) for name, nodes in added.items()}
            cluster = Cluster(
                content.id,
                content.settings,
                content.record,
                self._state(),
                added,
                content.busy_redis_ports,
                content.is_without_redis,
                content.has_volumes,
            )
        if cluster.record is not None:
            # Validate the topology name: this call raises KeyError if the name is unknown.
            cluster.nodes()
            if "has_volumes" not in fields:
                # Older releases stored only the mode of the last run.
                cluster = replace(cluster, has_volumes=cluster.record.mode == "docker")
        return cluster

    def _state(self) -> str:
        try:
            text = self._state_path.read_text(encoding="utf-8", errors="replace").strip()
        except FileNotFoundError:
            return DOWN
        # Treat invalid content as STARTING, which assumes that only some nodes are running.
        return text if text in (STARTING, UP) else STARTING

    def forget(self) -> None:
        """Deletes the cluster's id, settings, secret and stop script."""
        self.mark_down()
        self.cluster_path.unlink(missing_ok=True)
        self._secret_path.unlink(missing_ok=True)
        self.stop_script_path.unlink(missing_ok=True)

    def record(self) -> Record | None:
        """Returns the run options of the cluster, if it is up."""
        cluster = self.cluster()
        return cluster.record if cluster is not None and cluster.state != DOWN else None

    def require_cluster(self) -> Cluster:
        """Returns the cluster. Raises NoCluster if it is not up."""
        cluster = self.cluster()
        if cluster is None or cluster.state == DOWN or cluster.record is None:
            raise NoCluster(self._no_cluster_message())
        return cluster

    def _no_cluster_message(self) -> str:
        running = [folder.parent for folder in self.data_folders() if probe_lock(folder).is_held]
        if running:
            named = ", ".join(str(folder.relative_to(self.root)) for folder in running)
            return (
                f"No cluster is recorded as up in {self.root}, but nodes are running there ({named}). `mufakat down` "
                "stops them, and `mufakat up` starts them again."
            )
        if is_kubernetes():
            return (
                f"This command is for a cluster on one host. Manage pods with Helm or kubectl: {kubectl('get pods')} "
                f"lists them, {kubectl('logs POD')} shows a log, and {kubectl('delete pod POD')} restarts one."
            )
        return (
            f"No cluster is up in {self.root}. Start one with `mufakat up`. If your cluster is in another place, set "
            "MUFAKAT_HOME to its folder."
        )

    def stored_secret(self) -> str:
        """Returns the stored cluster secret, or "" if there is none yet."""
        try:
            return self._secret_path.read_text(encoding="utf-8").strip()
        except FileNotFoundError, NotADirectoryError:
            return ""
        except UnicodeDecodeError as error:
            raise ClusterError(
                f"{self._secret_path} is damaged. If nodes are running, restore it; otherwise delete it."
            ) from error

    def secret_age_seconds(self) -> float:
        """Returns the time since the last `save_secret`."""
        return time.time() - self._secret_path.stat().st_mtime

    def cluster_secret(self, environ: Mapping[str, str]) -> str:
        """Returns the cluster secret. The first call takes it from `environ` or generates it, and stores it."""
        kept, given = self.stored_secret(), environ.get("MUFAKAT_CLUSTER_SECRET", "").strip()
        if not given or given == kept:
            return kept or self.save_secret(secrets.token_urlsafe(32))
        if kept:
            raise Conflict(
                "MUFAKAT_CLUSTER_SECRET in this shell's environment is not the secret that this cluster uses (in "
                f"{self._secret_path}). Unset it, or change the cluster's secret (docs/operate/security.md)."
            )
        return self.save_secret(given)

    def save_secret(self, secret: str) -> str:
        """Validates, stores and returns the secret."""
        if len(secret) < CLUSTER_SECRET_LENGTH_MIN:
            raise UsageError(
                f"MUFAKAT_CLUSTER_SECRET is {len(secret)} characters long; at least {CLUSTER_SECRET_LENGTH_MIN} are "
                "needed."
            )
        with as_usage_error(SettingsError):
            check_secrets((), {"MUFAKAT_CLUSTER_SECRET": secret})
        write_file(self._secret_path, secret + "\n", mode=0o600)
        return secret

    @contextlib.contextmanager
    def exclusive(self) -> Iterator[None]:
        """Locks the home folder, so that only one command at a time starts or stops nodes."""
        self.create()
        if fcntl is None:
            yield
            return
        with open(self.root / "lock", "a", encoding="utf-8") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Conflict(
                    f"Another mufakat command is starting or stopping nodes in {self.root}. Try again "
                    "when it has finished."
                ) from None
            yield
