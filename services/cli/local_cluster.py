"""Finds the local cluster for the client commands of the CLI (`mufakat_cli.connection`)."""

from mufakat_cli.connection import ConnectionInfo
from mufakat_cli.reports import NodeReport
from mufakat_server.common.settings.parsers import join_address
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.errors import NoCluster
from mufakat_server.services.tools.launcher.home import DOWN
from mufakat_server.services.tools.launcher.inspection.calls import Calls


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
