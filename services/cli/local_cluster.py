"""The entry points through which the client commands (`mufakat_cli.connection`) use the launcher's resolver."""

import os
from collections.abc import Mapping, Sequence

from mufakat_cli.connection import ConnectionInfo
from mufakat_server.common.hosts import is_loopback, split_authority
from mufakat_server.common.settings.parsers import parse_list
from mufakat_server.services.tools.launcher.access import access
from mufakat_server.services.tools.launcher.backends.shortcut import keep_shortcut
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import NoCluster
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.node_client import fetch_statuses
from mufakat_server.services.tools.launcher.resolver import authority_of, node_addresses, note_choice


def find_here() -> ConnectionInfo | None:
    """Returns the addresses and credentials of the cluster that `mufakat up` started, or None if it is down.

    Only nodes that report this cluster's id are included, so that no other server receives the token.
    """
    context = LauncherContext.from_environ()
    if context.home.record() is None:
        return None
    backend = context.require_backend()
    keep_shortcut(context.home, backend)
    # Skip frozen nodes, whose probes would time out. Do not ask Docker: it is slow, and this user may lack access.
    processes = backend.processes() if backend.mode == "local" else {}
    frozen = {node_id for node_id, process in processes.items() if process.is_frozen}
    clients = {node.id: backend.client(node) for node in backend.topology.nodes if node.id not in frozen}
    addresses = [str(clients[id]) for id, status in fetch_statuses(clients).items() if not isinstance(status, str)]
    if not addresses:
        home = context.home.root
        raise NoCluster(f"The cluster in {home} is up, but none of its nodes responds. `mufakat status` shows why.")
    return _with_credentials(addresses, backend.cluster.settings)


def find_of_node(given: Sequence[str]) -> ConnectionInfo | None:
    """Returns the cluster of the node whose settings are in the environment, as in a container.

    The result contains the admin token, which no other server may receive. So the result is None unless the settings
    name the host of each `given` address, or that host is loopback. It is also None if `mufakat up` has a cluster
    here.
    """
    if not (listed := node_addresses(Home.from_environ(os.environ), os.environ)):
        return None
    own = os.environ.get("MUFAKAT_JOIN_AS", "").strip()
    allowed = parse_list(os.environ.get("MUFAKAT_ALLOWED_HOSTS", ""))
    known = {split_authority(each)[0] for each in (*listed, own, *allowed) if each}
    if own and own not in listed:
        # An added node knows the present members. The initial ones may not know it.
        listed = [own]
    if not all(host in known or is_loopback(host) for host, _ in map(authority_of, given)):
        return None
    return _with_credentials(given or listed, os.environ)


def note_remote_choice() -> None:
    """Called by a client command that follows MUFAKAT_NODES while the local cluster is up."""
    note_choice(Home.from_environ(os.environ), os.environ, is_local=False)


def _with_credentials(addresses: Sequence[str], settings: Mapping[str, str]) -> ConnectionInfo:
    found = access(settings)
    scheme = "https://" if found.is_encrypted else ""
    urls = tuple(each if "://" in each else scheme + each for each in addresses)
    return ConnectionInfo(urls, found.token, found.ca or None)
