"""The two ways of running a cluster's nodes, as far as they are one: `local` (processes) and `containers`."""

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Generator, Mapping, Sequence
from dataclasses import dataclass

from mufakat_server.services.launcher.errors import Conflict
from mufakat_server.services.launcher.home import Cluster, Home
from mufakat_server.services.launcher.log_view import LogView, by_time
from mufakat_server.services.launcher.probe import ask_health, of_cluster
from mufakat_server.services.launcher.processes import is_port_free
from mufakat_server.services.launcher.topology import Node

#: How long a node may take to stop by itself before it is killed.
STOP_GRACE_SECONDS = 15.0

#: How often logs are looked at that are followed.
FOLLOW_SECONDS = 0.25


@dataclass(frozen=True, slots=True)
class NodeProcess:
    """Whether a node's process runs."""

    #: Process id on this machine; None if none runs, or if one was only just started.
    pid: int | None
    #: "running"; "stopped" (somebody stopped it); "dead" (it was killed or ended by itself); "elsewhere" (it was not
    #: started from here, and nothing is known about its process); "unknown" (its data directory cannot be read).
    state: str
    #: Why it is unknown.
    problem: str = ""

    @property
    def is_running(self) -> bool:
        return self.state == "running"


class Backend(ABC):
    """The nodes of one cluster. What is said to be done to "every node" is also done to nodes of another topology."""

    #: "local" or "docker".
    mode: str
    #: The host at which this machine reaches the nodes' client ports.
    host: str

    def __init__(self, home: Home, cluster: Cluster, environ: Mapping[str, str] = os.environ) -> None:
        self.cluster = cluster
        #: The nodes that the commands manage: the topology's, and those that were added on this machine.
        self.topology = cluster.nodes()
        self._home = home
        self._environ = environ

    @abstractmethod
    def prepare(self) -> None:
        """Everything that must happen before the first node can start; may take minutes."""

    @abstractmethod
    def start_all(self) -> None:
        """Start the nodes that do not run; returns before they are ready."""

    @abstractmethod
    def is_running(self) -> bool:
        """Whether any node runs."""

    @abstractmethod
    def end_leftovers(self) -> list[str]:
        """Stop nodes that run although the cluster is down; returns which."""

    @abstractmethod
    def end_all(self) -> None:
        """Stop every node."""

    @abstractmethod
    def wipe(self) -> None:
        """Delete what the nodes of this topology stored. None may run. What is left is an error."""

    @abstractmethod
    def has_data(self) -> bool:
        """Whether the nodes of any topology still store anything."""

    @abstractmethod
    def processes(self) -> dict[str, NodeProcess]:
        """The state of each node's process, by node id in the topology's order."""

    @abstractmethod
    def process_of(self, node: Node) -> NodeProcess:
        """The state of the process of one node, which may be outside the topology."""

    @abstractmethod
    def start(self, node: Node) -> None:
        """Start one node that does not run; returns before it is ready."""

    @abstractmethod
    def stop(self, *nodes: Node) -> set[str]:
        """Stop nodes in good order, all at the same time; returns those that had to be killed in the end."""

    @abstractmethod
    def kill(self, node: Node) -> None:
        """End one node at once, as a power cut would."""

    @abstractmethod
    def dismiss(self, node: Node) -> None:
        """Stop a node that was added and is no member any more. What it stored is kept."""

    @abstractmethod
    def address_among_nodes(self, node: Node) -> str:
        """host:port of a node's clients as the other nodes know it, which is how a group names its members."""

    @abstractmethod
    def is_own(self, node: Node, data_dir: str) -> bool:
        """Whether the process that answers as `node`, from that data directory, is the one that is managed here."""

    @abstractmethod
    def says_cluster(self, node: Node) -> bool:
        """Whether the node, which runs, is of a release whose nodes say of which cluster they are."""

    @abstractmethod
    def log_tail(self, node: Node, lines: int) -> list[str]:
        """The last lines that the node wrote."""

    @abstractmethod
    def followed(self, node: Node, lines: int) -> Generator[list[str], None, None]:
        """The last lines that the node wrote, and each time those that it wrote since. Close it when done."""

    def show_logs(self, nodes: Sequence[Node], *, follow: bool, lines: int, view: LogView) -> None:
        """Show the last lines of each node as one log; with `follow`, continue until interrupted."""
        if not follow:
            view.show(by_time({node.id: self.log_tail(node, lines) for node in nodes}))
            return
        logs = {node.id: self.followed(node, lines) for node in nodes}
        try:
            while logs:
                new = {node_id: next(log, None) for node_id, log in logs.items()}
                view.show(by_time({node_id: found for node_id, found in new.items() if found}))
                logs = {node_id: log for node_id, log in logs.items() if new[node_id] is not None}
                time.sleep(FOLLOW_SECONDS)
        finally:
            for log in logs.values():
                log.close()


def check_ports(host: str, wanted: Sequence[tuple[int, Node]]) -> None:
    """Check that no other program listens on these ports of these nodes."""
    taken = {port: node for port, node in wanted if not is_port_free(host, port)}
    if taken:
        some = "Port" if len(taken) == 1 else "Ports"
        named = ", ".join(f"{port} ({node.id})" for port, node in taken.items())
        raise Conflict(
            f"{some} {named} on {host}: taken by {_who_listens(host, [*taken])}. End it, or move the whole cluster "
            "to other ports with `--port-offset 1000`."
        )


def _who_listens(host: str, ports: Sequence[int]) -> str:
    """Who listens on these ports, from the first that says it: for example a node of another cluster."""
    for port in ports:
        known = ask_health(host, port)
        if not isinstance(known, str):
            node, cluster = known
            return f"{node} of {of_cluster(cluster)}"
    return "another program"
