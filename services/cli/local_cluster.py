"""Finds a cluster for the client commands of the CLI (`mufakat_cli.connection`)."""

import os
from collections.abc import Sequence

from mufakat_cli.connection import ConnectionInfo
from mufakat_cli.reports import NodeReport
from mufakat_server.common.hosts import is_loopback, split_authority
from mufakat_server.common.settings.parsers import join_address, parse_list
from mufakat_server.services.tools.launcher.access import access
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import NoCluster
from mufakat_server.services.tools.launcher.home import DOWN
from mufakat_server.services.tools.launcher.inspection.calls import Calls
from mufakat_server.services.tools.launcher.remote import node_addresses


def find_here() -> ConnectionInfo | None:
    """Returns the addresses and credentials of the cluster that `mufakat up` started, or None if it is down.

    Only nodes that report this cluster's id are included, so that no other server receives the token.
    """
    context = LauncherContext.from_environ()
    cluster = context.home.cluster()
    if cluster is None or cluster.state == DOWN or cluster.record is None:
        return None
    backend = context.backend(cluster)
    calls = Calls(backend)
    # Skip frozen nodes, whose probes would time out. Do not ask Docker: it is slow, and this user may lack access.
    processes = backend.processes() if cluster.record.mode == "local" else {}
    frozen = {node_id for node_id, process in processes.items() if process.is_frozen}
    nodes = [node for node in backend.topology.nodes if node.id not in frozen]
    reports = calls.fetch_statuses(nodes)
    addresses = [calls.address(node) for node in nodes if isinstance(reports[node.id], NodeReport)]
    if not addresses:
        home = context.home.root
        raise NoCluster(f"The cluster in {home} is up, but none of its nodes responds. `mufakat status` shows why.")
    access = calls.access
    scheme = "https://" if access.is_encrypted else ""
    return ConnectionInfo(tuple(scheme + join_address(*each) for each in addresses), access.token, access.ca or None)


def find_of_node(given: Sequence[str]) -> ConnectionInfo | None:
    """Returns the cluster of the node whose settings are in the environment, as in a container.

    The result contains the admin token, which no other server may receive. So the result is None unless the settings
    name the host of each `given` address, or that host is loopback. It is also None if `mufakat up` has a cluster
    here.
    """
    if LauncherContext.from_environ().home.cluster() is not None:
        return None
    listed, own = node_addresses(os.environ), os.environ.get("MUFAKAT_JOIN_AS", "").strip()
    allowed = parse_list(os.environ.get("MUFAKAT_ALLOWED_HOSTS", ""))
    known = {split_authority(each)[0] for each in (*listed, own, *allowed) if each}
    if own and own not in listed:
        # An added node knows the present members. The initial ones may not know it.
        listed = [own]
    hosts = (split_authority(each.rpartition("://")[2].rstrip("/"))[0] for each in given)
    if not all(host in known or is_loopback(host) for host in hosts):
        return None
    found = access(os.environ)
    scheme = "https://" if found.is_encrypted else ""
    addresses = tuple(each if "://" in each else scheme + each for each in given or listed)
    return ConnectionInfo(addresses, found.token, found.ca or None)
