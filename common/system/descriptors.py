"""Raises the limit of open files and divides the file descriptors among clients, peers and the node itself.

A node without free descriptors cannot create a file or reach a peer. So descriptors for these purposes are reserved
first, and clients get only the descriptors that remain.
"""

from dataclasses import dataclass

try:
    import resource
except ImportError:  # Windows has no such limit
    resource = None  # type: ignore[assignment]  # mypy expects a module here

#: Reserved for the node: the files of three Raft groups, one outgoing and one incoming snapshot, listeners, the
#: event loop, and outgoing connections to peers.
OWN_DESCRIPTORS = 64
#: Maximum number of incoming connections from peers.
PEER_CONNECTIONS_MAX = 128
#: Extra client connections above the limit, only for health checks and metric scrapes.
SPARE_CONNECTIONS = 16
#: Maximum number of client WebSockets that this node relays to other nodes. Each also uses an outgoing connection.
RELAYS_MAX = 1_000
#: Maximum listen backlog. The event loop may accept this many connections in one go, and each takes a descriptor.
BACKLOG_MAX = 128
#: The highest limit that the node requests.
DESCRIPTORS_MAX = 1 << 20
#: Fallback for a system that reports "unlimited" but rejects a high limit (macOS).
DESCRIPTORS_FALLBACK = 10_240


@dataclass(frozen=True, slots=True)
class ConnectionQuotas:
    """Connection quotas. Together with `OWN_DESCRIPTORS`, they fit in the limit of open files."""

    #: Connections per client port.
    clients: int
    spare: int
    peers: int
    #: Connections to other nodes for relayed WebSockets.
    relays: int
    #: Listen backlog of each listener.
    backlog: int


def raise_limit() -> int:
    """Raises the soft limit of open files as far as possible, and returns the resulting limit."""
    if resource is None:
        return DESCRIPTORS_MAX
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (DESCRIPTORS_MAX, DESCRIPTORS_FALLBACK):
        wanted = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        if soft == resource.RLIM_INFINITY or soft >= wanted:
            break
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
        except ValueError, OSError:
            continue
        soft = wanted
    return DESCRIPTORS_MAX if soft == resource.RLIM_INFINITY else soft


def divide_limit(limit: int, clients_wanted: int, ports: int = 1) -> ConnectionQuotas:
    """Divides `limit` descriptors for a node with `ports` client ports. Clients get at least one connection."""
    peers = min(PEER_CONNECTIONS_MAX, limit // 8)
    spare = min(SPARE_CONNECTIONS, max(1, limit // 16))
    relays = min(RELAYS_MAX, max(1, limit // 16))
    backlog = min(BACKLOG_MAX, max(1, limit // 4))
    left = limit - OWN_DESCRIPTORS - peers - spare - relays - ports * backlog
    clients = max(1, min(clients_wanted, left // ports))
    return ConnectionQuotas(clients=clients, spare=spare, peers=peers, relays=relays, backlog=backlog)
