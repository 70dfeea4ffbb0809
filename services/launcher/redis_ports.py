"""The ports at which the nodes of a cluster serve Redis's clients.

Each node with the cache has one: the first node that of the settings, and every other node as much more as its client
port is higher. So a node keeps its port, whoever is added or removed. The rule of the file: no such port keeps a
cluster from starting. If another program has one, the cluster runs without all of them: a client that the others sent
there would find that program.
"""

from collections.abc import Callable
from dataclasses import replace

from mufakat_server.common.parsers import parse_int
from mufakat_server.services.launcher.errors import UsageError
from mufakat_server.services.launcher.home import Cluster
from mufakat_server.services.launcher.printing import echo
from mufakat_server.services.launcher.processes import is_port_free
from mufakat_server.services.launcher.topology import PORT_MAX, REDIS_PORT, Node

#: The setting with the first node's port; 0 closes all.
REDIS_VARIABLE = "MUFAKAT_REDIS_PORT"


def redis_port(cluster: Cluster, node: Node) -> int:
    """The port of a node of this cluster, or of one that shall be added to it; 0 if it has none."""
    assert cluster.record is not None
    text = cluster.settings.get(REDIS_VARIABLE)
    first = parse_int(text) if text else REDIS_PORT + cluster.record.port_offset
    # The port of a node that was started by hand is in its own settings.
    if cluster.is_without_redis or not first or "cache" not in node.groups or node.data_dir:
        return 0
    return first + node.client_port - cluster.nodes().members("cache")[0].client_port


def redis_site(cluster: Cluster, address_of: Callable[[Node, int], str]) -> str:
    """The value of `MUFAKAT_REDIS_SITE`, from where clients reach a node's port."""
    ports = [(node, redis_port(cluster, node)) for node in cluster.nodes().nodes]
    return ",".join(f"{node.id}={address_of(node, port)}" for node, port in ports if port)


def with_free_redis_ports(cluster: Cluster, host: str) -> Cluster:
    """The cluster, of which no node runs, as it can start on this host: without these ports if one is taken.

    Raises:
        UsageError: the settings name a port that cannot be right.
    """
    cluster = replace(cluster, is_without_redis=False)
    nodes = cluster.nodes().nodes
    ports = [port for node in nodes if (port := redis_port(cluster, node))]
    others = {port: node.id for node in nodes for port in (node.client_port, node.peer_port)}
    for port in ports:
        if port in others or not 1 <= port <= PORT_MAX:
            why = f"is a port of {others[port]} already" if port in others else f"is not from 1 to {PORT_MAX}"
            raise UsageError(
                f"{REDIS_VARIABLE}: {port} {why}. It names the first node's port for Redis's clients, and the "
                "others' follow: `mufakat config set redis-port=7000`."
            )
    taken = [str(port) for port in ports if not is_port_free(host, port)]
    if taken:
        echo(
            f"Note: another program has port {', '.join(taken)} on {host}, so this cluster starts without ports for "
            "Redis's clients. `mufakat config set redis-port=7000` gives it others, and 0 none."
        )
    return replace(cluster, is_without_redis=bool(taken))
