"""Builds the `ClusterView` of the local cluster from its processes and the nodes' reports.

The *topology* is the list of nodes that `mufakat up` starts. It can differ from the members of a group, because
members may have been added or removed later.
"""

from dataclasses import dataclass, replace
from pathlib import Path

from mufakat_cli.cluster_view import ClusterView, NodeView
from mufakat_cli.reports import GroupReport, NodeReport, Reason, latest_reports
from mufakat_server.common.settings.parsers import parse_address
from mufakat_server.services.server.process_file import probe_lock

from ..access import LOOPBACK_HOSTS
from ..backends.backend import Backend, NodeProcess
from ..node_client import PROBE_TIMEOUT_SECONDS, fetch_statuses
from ..topology import Node, Topology


@dataclass(frozen=True)
class LocalNode(NodeView):
    """A node of the local cluster, with the state of its process."""

    node: Node
    process: NodeProcess

    @property
    def fault(self) -> str:
        return "frozen" if self.process.is_frozen else super().fault

    @property
    def absence(self) -> str:
        return self.process.state if self.process.state in ("stopped", "dead") else self.fault

    def reasons(self) -> dict[str, Reason]:
        """Returns the reasons why the node is not ready, by group. Ignores groups from which it was removed.

        The key "" holds a reason that applies to the whole node, for example that the node does not respond.
        """
        if self.fault:
            return {"": Reason(self.fault, self.describe_absence())}
        if isinstance(self.status, str):
            return {"": Reason("no_report", self.status)}
        return {group: why for group, why in self.status.reasons.items() if self.memberships.get(group) != "none"}


#: The nodes of the topology come first.
LocalView = ClusterView[LocalNode]


def cluster_view_of(
    backend: Backend, group: str = "", *, timeout_seconds: float = PROBE_TIMEOUT_SECONDS
) -> LocalView:
    """Queries the running nodes for their status and membership. `group` limits this to one group's nodes."""
    processes = backend.processes()
    nodes = backend.topology.members(group) if group else backend.topology.nodes
    clients = {node.id: backend.client(node, timeout_seconds) for node in nodes}
    # A frozen node accepts the connection, so a request to it would fail only after the timeout.
    asked = {id: client for id, client in clients.items() if processes[id].state == "running"}
    reports: dict[str, NodeReport | str] = {
        node.id: "is frozen" if processes[node.id].is_frozen else "is not running" for node in nodes
    }
    reports.update(fetch_statuses(asked))
    responses = [report for report in reports.values() if not isinstance(report, str)]
    views = latest_reports(responses)
    unmanaged = _unmanaged_members(views, responses, backend.topology)
    reports.update(fetch_statuses({node.id: backend.client(node, timeout_seconds) for node in unmanaged}))
    unmanaged = [_located(node, reports[node.id]) for node in unmanaged]
    groups = backend.topology.groups()
    processes.update((node.id, backend.process_of(node)) for node in unmanaged)
    return ClusterView(
        tuple(
            LocalNode(node.id, reports[node.id], _memberships(node, groups, views), node, processes[node.id])
            for node in (*nodes, *unmanaged)
        )
    )


def _unmanaged_members(views: dict[str, GroupReport], reports: list[NodeReport], managed: Topology) -> list[Node]:
    """Returns the members that this launcher does not manage."""
    addresses = {node_id: address for each in reports for node_id, address in each.addresses.items() if address}
    found: dict[str, list[str]] = {}
    for group, view in views.items():
        for node_id in (*view.voters, *view.learners):
            if not managed.find(node_id):
                found.setdefault(node_id, []).append(group)
    nodes = []
    for node_id, groups in sorted(found.items()):
        try:
            host, port = parse_address(addresses.get(node_id, ""))
        except ValueError:
            host, port = "", 0
        nodes.append(Node(node_id, tuple(groups), port, host))
    return nodes


def _located(node: Node, report: NodeReport | str) -> Node:
    """Returns `node` with its data directory, if the node runs on this host and has locked that directory."""
    if isinstance(report, str) or node.host not in LOOPBACK_HOSTS or not report.data_dir:
        return node
    try:
        seen = probe_lock(Path(report.data_dir))
    except OSError:
        return node
    if not seen.is_held or seen.record is None or seen.record.pid != report.pid:
        return node
    return replace(node, data_dir=report.data_dir, groups=tuple(report.groups) or node.groups)


def _memberships(node: Node, groups: tuple[str, ...], views: dict[str, GroupReport]) -> dict[str, str]:
    hosted = (group for group in groups if group in node.groups)
    return {group: views[group].membership_of(node.id) if group in views else "" for group in hosted}
