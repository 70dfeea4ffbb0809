"""Assigns the Redis ports of a local cluster.

Every node that hosts the cache has a Redis port. The first node uses the configured port, and the other Redis ports
are spaced like the client ports: client ports 8200, 8201 and 8202 give 6380, 6381 and 6382. A node keeps its client
port when members change, so it also keeps its Redis port. If another program uses one of the ports, only that
node starts without a Redis port. The other nodes do not get its address, so they direct no client to that program.
"""

from collections.abc import Callable
from dataclasses import replace

from mufakat_server.common.settings.parsers import parse_int

from .errors import UsageError
from .home import Cluster
from .processes import is_port_free
from .topology import PORT_MAX, REDIS_PORT, Node

#: Sets the Redis port of the first node. 0 disables all Redis ports.
REDIS_VARIABLE = "MUFAKAT_REDIS_PORT"
#: Tells a node that its port is in use, because a container cannot see the ports of its host.
BUSY_VARIABLE = "MUFAKAT_REDIS_PORT_BUSY"


def redis_port(cluster: Cluster, node: Node) -> int:
    """Returns the Redis port of an existing or new node, or 0 if it has none."""
    port = _assigned_port(cluster, node)
    return 0 if cluster.is_without_redis or port in cluster.busy_redis_ports else port


def redis_environ(cluster: Cluster, node: Node, host: str) -> dict[str, str]:
    """Returns the variables that give a node all Redis addresses, and that close its own port if that is in use."""
    port = _assigned_port(cluster, node)
    closed = {REDIS_VARIABLE: "0", BUSY_VARIABLE: str(port)} if port in cluster.busy_redis_ports else {}
    return {"MUFAKAT_REDIS_SITE": redis_site(cluster, lambda _, each: f"{host}:{each}"), **closed}


def _assigned_port(cluster: Cluster, node: Node) -> int:
    assert cluster.record is not None
    text = cluster.settings.get(REDIS_VARIABLE)
    first = parse_int(text) if text else REDIS_PORT + cluster.record.port_offset
    # A manually started node (one with `data_dir`) takes the port from its own settings.
    if not first or "cache" not in node.groups or node.data_dir:
        return 0
    return first + node.client_port - cluster.nodes().members("cache")[0].client_port


def redis_site(cluster: Cluster, address_of: Callable[[Node, int], str]) -> str:
    """Returns `MUFAKAT_REDIS_SITE`, the Redis address of each node. `address_of` formats a node and its port."""
    ports = [(node, redis_port(cluster, node)) for node in cluster.nodes().nodes]
    return ",".join(f"{node.id}={address_of(node, port)}" for node, port in ports if port)


def with_free_redis_ports(cluster: Cluster, host: str) -> Cluster:
    """Returns the cluster, without the Redis ports that are in use. Call this only while no node runs.

    Raises:
        UsageError: a configured port is out of range, or collides with a client or peer port.
    """
    topology = cluster.nodes()
    nodes = topology.nodes
    ports = [port for node in nodes if (port := _assigned_port(cluster, node))]
    others = {port: node.id for node in nodes for port in (node.client_port, topology.peer_port(node))}
    for port in ports:
        if port in others or not 1 <= port <= PORT_MAX:
            why = f"is already a port of {others[port]}" if port in others else f"is not from 1 to {PORT_MAX}"
            raise UsageError(
                f"{REDIS_VARIABLE}: {port} {why}. This setting is the Redis port of the first node, and the other "
                "nodes' ports are derived from it. Example: `mufakat config set redis-port=7000`."
            )
    busy = tuple(port for port in ports if not is_port_free(host, port))
    return replace(cluster, busy_redis_ports=busy, is_without_redis=False)
