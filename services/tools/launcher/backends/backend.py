"""Defines the common interface of the two backends that run nodes: `local` (processes) and `containers`."""

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from mufakat_server.common.net.ports import CONNECTIONS, occupant
from mufakat_server.common.settings.parsers import Address, join_address
from mufakat_server.common.settings.placeholders import weakness_of

from ..access import access
from ..errors import Conflict, UsageError
from ..home import Cluster, Home
from ..logs.exits import Exit
from ..logs.view import LogView, by_time
from ..node_client import PROBE_TIMEOUT_SECONDS, NodeClient, of_cluster
from ..processes import is_port_free
from ..topology import PORT_MAX, Node

#: Time that a node has to stop gracefully before it is killed.
STOP_GRACE_SECONDS = 15.0

#: Polling interval of `logs --follow`.
FOLLOW_SECONDS = 0.25

#: The distances by which a cluster with a busy port is advised to move, best first.
MOVES = range(1_000, 10_000, 1_000)


@dataclass(frozen=True, slots=True)
class NodeProcess:
    """The state of a node's process."""

    #: Process id on this host. None if no process runs, or if a new process has not recorded its id yet.
    pid: int | None
    #: One of "running", "frozen", "stopped" (on request), "dead" (killed or crashed), "elsewhere" (not started by
    #: this launcher) and "unknown" (the data directory cannot be read).
    state: str
    #: The reason for the state "unknown".
    problem: str = ""

    @property
    def is_running(self) -> bool:
        """True if the process exists, even if it is frozen."""
        return self.state in ("running", "frozen")

    @property
    def is_frozen(self) -> bool:
        return self.state == "frozen"


class Backend(ABC):
    """Manages the nodes of one cluster in its current topology (a named set of nodes, such as `combined`).

    `is_running`, `end_all` and `has_volumes` also cover nodes of other topologies that the cluster has used before.
    """

    #: "local" or "docker".
    mode: str
    #: The host name or IP address at which the CLI reaches the client ports.
    host: str

    def __init__(self, home: Home, cluster: Cluster, environ: Mapping[str, str] = os.environ) -> None:
        self.cluster = cluster
        #: The managed nodes: the initial nodes of the topology, and the nodes that were added on this host.
        self.topology = cluster.nodes()
        self._home = home
        self._environ = environ

    @abstractmethod
    def prepare(self) -> None:
        """Runs the checks and builds that must precede the start of the first node. May take minutes."""

    @abstractmethod
    def start_all(self) -> None:
        """Starts all nodes that are not running. Does not wait until they are ready."""

    @abstractmethod
    def is_running(self) -> bool:
        """Returns True if any node is running."""

    @abstractmethod
    def end_leftovers(self) -> list[str]:
        """Stops and reports nodes that still run although the cluster is recorded as down. Returns their names."""

    @abstractmethod
    def end_all(self) -> None:
        """Stops every node."""

    @abstractmethod
    def wipe(self) -> None:
        """Deletes the data of this topology's nodes, which must be stopped. Raises an error if any data remains."""

    @abstractmethod
    def has_volumes(self) -> bool:
        """Returns True if Docker volumes may still hold data of the cluster."""

    @abstractmethod
    def processes(self) -> dict[str, NodeProcess]:
        """Returns the process state of each node, by node id and in topology order."""

    @abstractmethod
    def process_of(self, node: Node) -> NodeProcess:
        """Returns the process state of one node, which may be outside the topology."""

    @abstractmethod
    def exit_of(self, node: Node) -> Exit | None:
        """Explains why a stopped or dead node has ended. Returns None if there is nothing to explain."""

    @abstractmethod
    def start(self, node: Node) -> None:
        """Starts a node that is not running. Does not wait until it is ready."""

    @abstractmethod
    def stop(self, *nodes: Node) -> set[str]:
        """Stops nodes gracefully and concurrently. Returns the ids of the nodes that had to be killed."""

    @abstractmethod
    def kill(self, node: Node) -> None:
        """Kills a node with SIGKILL."""

    def check_access(self) -> None:
        """Raises UsageError if the nodes would refuse to start, because strangers could get access."""
        if weakness := weakness_of(self._home.stored_secret()):
            raise UsageError(
                f"The cluster's secret {weakness}: run `mufakat down`, `mufakat config set cluster-secret=SECRET` "
                "and `mufakat up`."
            )

    def check_restart(self) -> None:
        """Raises ClusterError if it is already known that stopped nodes could not start again."""
        self.check_access()

    @abstractmethod
    def restart(self, *nodes: Node) -> set[str]:
        """Stops the nodes that run, and starts all of them with the stored settings. Does not wait until they are
        ready. Returns the ids of the nodes that had to be killed."""

    @abstractmethod
    def freeze(self, node: Node) -> None:
        """Pauses a running node. Its connections stay open, but it does not respond."""

    @abstractmethod
    def thaw(self, node: Node) -> None:
        """Resumes a frozen node."""

    def dismiss(self, node: Node) -> None:
        """Stops a node that was added to the cluster and later removed from it. Its data is kept."""
        self.stop(node)

    @abstractmethod
    def member_address(self, node: Node) -> str:
        """Returns the node's client address (host:port) as it appears in the Raft configuration."""

    @abstractmethod
    def is_own(self, node: Node, data_dir: str) -> bool:
        """Returns False if `data_dir`, from the node's `/status`, shows that it runs on a copy of our files."""

    @abstractmethod
    def log_tail(self, node: Node, lines: int) -> list[str]:
        """Returns the last lines of the node's log."""

    @abstractmethod
    def audit_tail(self, node: Node, lines: int) -> list[str]:
        """Returns the last lines of the node's audit log."""

    @abstractmethod
    def follow_log(self, node: Node, lines: int) -> Generator[list[str]]:
        """Yields the last lines of the log, then the new lines on each iteration. The caller must close it."""

    def address(self, node: Node) -> Address:
        """Returns the node's client address as seen from this host."""
        return node.host or self.host, node.client_port

    def client(self, node: Node, probe_seconds: float = PROBE_TIMEOUT_SECONDS) -> NodeClient:
        """Returns a client that has the cluster's credentials, and accepts only this node."""
        check = partial(self._check_identity, node)
        return NodeClient(self.address(node), access(self.cluster.settings), probe_seconds, node.id, check)

    def _check_identity(self, node: Node, id: str, cluster: str | None, data_dir: str | None) -> None:
        address, ours = join_address(*self.address(node)), self.cluster.id
        if cluster != ours or id != node.id:
            raise Conflict(
                f"{address} is {id or 'a node'} of {of_cluster(cluster)}, not {node.id} of this cluster "
                f"({ours or 'without an id'}). Stop it, or move this cluster: {self.moving_advice()}."
            )
        if data_dir is not None and not self.is_own(node, data_dir):
            raise Conflict(
                f"{address} is a copy of {node.id} that uses {data_dir}. It does not belong to this MUFAKAT_HOME. "
                "Stop it, or move one of the two clusters with `--port-offset`."
            )

    def moving_advice(self) -> str:
        """Returns the commands that start this cluster on other ports, which are free if possible."""
        record, topology = self.cluster.record, self.topology
        assert record is not None
        ports = [port for node in topology.nodes for port in (node.client_port, topology.peer_port(node))]
        moves = (move for move in MOVES if max(ports) + move <= PORT_MAX)
        move = next((move for move in moves if all(is_port_free(self.host, port + move) for port in ports)), MOVES[0])
        # Repeat all options, because a failed `up` does not store them.
        up = f"`mufakat up --topology {topology.name} --mode {self.mode} --port-offset {record.port_offset + move}`"
        return f"`mufakat down`, then {up}" if self._home.record() else up

    def show_logs(self, nodes: Sequence[Node], *, follow: bool, lines: int, view: LogView) -> None:
        """Prints the last lines of the nodes' logs, merged by time. With `follow`, continues until interrupted."""
        if not follow:
            view.show(by_time({node.id: self.log_tail(node, lines) for node in nodes}))
            return
        logs = {node.id: self.follow_log(node, lines) for node in nodes}
        try:
            while logs:
                new = {node_id: next(log, None) for node_id, log in logs.items()}
                view.show(by_time({node_id: found for node_id, found in new.items() if found}))
                logs = {node_id: log for node_id, log in logs.items() if new[node_id] is not None}
                time.sleep(FOLLOW_SECONDS)
        finally:
            for log in logs.values():
                log.close()


def check_ports(host: str, wanted: Sequence[tuple[int, Node]], moving_advice: Callable[[], str]) -> None:
    """Raises Conflict if one of the ports is in use."""
    taken = {port: node for port, node in wanted if not is_port_free(host, port)}
    if not taken:
        return
    occupants = {port: occupant(port) for port in taken}
    lines = []
    for kind in dict.fromkeys(occupants.values()):
        ports = [port for port in taken if occupants[port] == kind]
        named = ", ".join(f"{port} ({taken[port].id})" for port in ports)
        if kind in CONNECTIONS:
            cause = f"{CONNECTIONS[kind]}. No program listens there. Try again later"
        else:
            cause = f"{_describe_listener(host, ports)}. Stop it"
        lines.append(
            f"{'Port' if len(ports) == 1 else 'Ports'} {named} on {host}: taken by {cause}, or move the whole "
            f"cluster to other ports: {moving_advice()}."
        )
    raise Conflict("\n".join(lines))


def _describe_listener(host: str, ports: Sequence[int]) -> str:
    """Describes the first node that responds on one of the ports, or returns "another program"."""
    for port in ports:
        known = NodeClient((host, port)).fetch_identity()
        if not isinstance(known, str):
            node, cluster = known
            return f"{node} of {of_cluster(cluster)}"
    return "another program"
