"""Defines the topologies of a local cluster.

A topology is a named list of nodes. Each node has an id, the Raft groups that it hosts and a client port. All other
addresses are derived from these. To add a topology, add it to `TOPOLOGIES`.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from mufakat_server.common.net.ports import at_risk
from mufakat_server.common.settings.config import PEER_PORT_OFFSET

from .errors import UsageError

PORT_MAX = 65_535

#: The default Redis port of the first node that hosts the cache, in every topology.
REDIS_PORT = 6380

#: Candidates for the offset in "peer port = client port + offset", best first. Clusters on one host may have
#: client ports 1000 apart. The fallbacks are not multiples of 1000, so peer ports miss the other clusters' ports.
PEER_PORT_OFFSETS = (PEER_PORT_OFFSET, -9_500, -19_450, -29_425)
#: The client ports of all topologies, with room for added nodes.
CLIENT_PORTS = range(8000, 8225)


@dataclass(frozen=True, slots=True)
class Node:
    id: str
    #: The groups that the node hosts: any of "lock", "queue" and "cache".
    groups: tuple[str, ...]
    client_port: int
    #: Empty if the node is reached at the default host of the cluster (`Backend.host`).
    host: str = ""
    #: The data directory of a node that was started manually on this host. Empty for all other nodes.
    data_dir: str = ""


@dataclass(frozen=True, slots=True)
class Topology:
    name: str
    #: The initial nodes, followed by the added nodes.
    nodes: tuple[Node, ...]
    #: Ids of the nodes that were added later.
    added: frozenset[str] = frozenset()
    peer_port_offset: int = PEER_PORT_OFFSET

    def peer_port(self, node: Node) -> int:
        return node.client_port + self.peer_port_offset

    def find(self, node_id: str) -> Node | None:
        return next((node for node in self.nodes if node.id == node_id), None)

    def node(self, node_id: str) -> Node:
        if node := self.find(node_id):
            return node
        raise UsageError(
            f"There is no node {node_id!r} in this cluster ({self.name}). Its nodes are "
            f"{', '.join(node.id for node in self.nodes)}."
        )

    def select(self, node_ids: Iterable[str]) -> list[Node]:
        """Returns the nodes with these ids, without duplicates."""
        return [self.node(node_id) for node_id in dict.fromkeys(node_ids)]

    def members(self, group: str) -> tuple[Node, ...]:
        """Returns the nodes that host `group`, in topology order."""
        found = tuple(node for node in self.nodes if group in node.groups)
        if not found:
            raise UsageError(
                f"No node of the {self.name} topology hosts the group {group!r}. Its groups are "
                f"{', '.join(self.groups())}."
            )
        return found

    def groups(self) -> tuple[str, ...]:
        """Returns all groups, in order of first appearance."""
        return tuple(dict.fromkeys(group for node in self.nodes for group in node.groups))

    def companions(self, node: Node) -> tuple[Node, ...]:
        """Returns `node` and the initial members of its groups. They form the node's MUFAKAT_CLUSTER setting."""
        return tuple(
            other
            for other in self.nodes
            if other == node or (other.groups == node.groups and other.id not in self.added)
        )

    def site(self, address_of: Callable[[Node], str]) -> str:
        """Returns the value of `MUFAKAT_SITE`, which lists the client addresses of each group."""
        return ";".join(
            f"{group}={','.join(address_of(node) for node in self.members(group))}" for group in self.groups()
        )

    def with_added(self, added: tuple[Node, ...]) -> Topology:
        """Returns a copy with additional nodes. Ids that already exist are ignored."""
        new = tuple(node for node in added if not self.find(node.id))
        return replace(self, nodes=self.nodes + new, added=self.added | {node.id for node in new})

    def shifted(self, port_offset: int) -> Topology:
        """Returns a copy with `port_offset` added to the ports."""
        # A manually started node keeps the port from its own settings.
        nodes = tuple(
            node if node.data_dir else replace(node, client_port=node.client_port + port_offset)
            for node in self.nodes
        )
        if any(node.client_port < 1 or not 1 <= self.peer_port(node) <= PORT_MAX for node in nodes):
            raise UsageError(f"A port offset of {port_offset} moves a port out of the range 1 to {PORT_MAX}.")
        return replace(self, nodes=nodes)


def choose_peer_port_offset(port_offset: int) -> int:
    """Returns the first offset that keeps all peer ports out of the ephemeral port range, where an outgoing
    connection could occupy them. Returns the default offset if no candidate fits."""
    for offset in PEER_PORT_OFFSETS:
        ports = [port + port_offset + offset for port in CLIENT_PORTS]
        # Only root may listen on a port below 1024.
        if ports[0] >= 1024 and not at_risk(ports):
            return offset
    return PEER_PORT_OFFSET


def _trio(prefix: str, groups: tuple[str, ...], first_port: int) -> tuple[Node, ...]:
    return tuple(Node(f"{prefix}{number}", groups, first_port + number - 1) for number in (1, 2, 3))


#: Three nodes for each service.
SEPARATED = Topology(
    "separated",
    (*_trio("node", ("lock",), 8000), *_trio("queue", ("queue",), 8100), *_trio("cache", ("cache",), 8200)),
)

#: Three nodes that each host all three services.
COMBINED = Topology("combined", _trio("node", ("lock", "queue", "cache"), 8001))

#: The choices of `--topology`. The first is the default.
TOPOLOGIES: dict[str, Topology] = {topology.name: topology for topology in (SEPARATED, COMBINED)}
