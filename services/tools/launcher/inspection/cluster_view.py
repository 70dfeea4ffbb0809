"""Queries a running cluster for its nodes and their membership in each Raft group.

The *topology* is the list of nodes that `mufakat up` starts. It can differ from the members of a group, because
members may have been added or removed later. The member list of a group is taken from its leader or, if there is no
leader, from the most up-to-date node.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from pathlib import Path

from mufakat_cli.too_new import describe_too_new
from mufakat_server.common.settings.parsers import parse_address
from mufakat_server.services.server.process_file import probe_any_release

from ..access import LOOPBACK_HOSTS
from ..backends.backend import Backend, NodeProcess
from ..probe import PROBE_TIMEOUT_SECONDS, GroupReport, NodeReport
from ..topology import Node
from .calls import Calls


@dataclass(frozen=True, slots=True)
class ClusterMember:
    """One node of the cluster with its process state and reported status."""

    node: Node
    process: NodeProcess
    #: The node's `/status`, or a text that explains why it is unavailable.
    status: NodeReport | str
    #: The node's membership in each group: "voter", "learner", "none" (not a member) or "" (unknown).
    memberships: dict[str, str]

    @property
    def report(self) -> NodeReport | None:
        return None if isinstance(self.status, str) else self.status

    @property
    def is_removed(self) -> bool:
        """True if the node was removed from all of its groups."""
        return set(self.memberships.values()) == {"none"}

    def reasons(self) -> dict[str, str]:
        """Returns the reasons why the node is not ready, by group. Ignores groups from which it was removed.

        The key "" holds a reason that applies to the whole node, for example that the node does not respond.
        """
        if isinstance(self.status, str):
            return {"": self.status}
        return {group: why for group, why in self.status.not_ready.items() if self.memberships.get(group) != "none"}


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The nodes of a cluster at one moment. The nodes of the topology come first."""

    nodes: tuple[ClusterMember, ...]

    def members(self, group: str) -> list[ClusterMember]:
        """Returns the members of a group. If the membership is unknown, returns the nodes that host the group."""
        return [member for member in self.nodes if member.memberships.get(group, "none") != "none"]

    def voters(self, group: str) -> list[ClusterMember]:
        return [member for member in self.nodes if member.memberships.get(group) in ("voter", "")]

    def find(self, node_id: str) -> ClusterMember | None:
        return next((member for member in self.nodes if member.node.id == node_id), None)

    def leaders(self, group: str) -> dict[str, GroupReport]:
        """Returns the members that claim to lead `group`, by id. Around an election there can be zero or two."""
        reports = {member.node.id: member.report.groups.get(group) for member in self.members(group) if member.report}
        return {node_id: state for node_id, state in reports.items() if state and state.role == "leader"}

    def too_old(self, node_ids: Collection[str]) -> str:
        """Returns advice for each of `node_ids` that runs a release too old for its data, or "" if none does."""
        reports = {member.node.id: member.report for member in self.nodes if member.report}
        nodes = {id: needed for id, each in reports.items() if id in node_ids and (needed := each.needed_releases)}
        groups = {group for needed in nodes.values() for group in needed}
        working = (each.version for each in reports.values() if groups & {*each.groups} and not each.needed_releases)
        return " ".join(describe_too_new(nodes, working)) if nodes else ""


def cluster_view_of(
    backend: Backend, group: str = "", *, timeout_seconds: float = PROBE_TIMEOUT_SECONDS
) -> ClusterView:
    """Queries the running nodes for their status and membership. `group` limits this to one group's nodes."""
    calls = Calls(backend, timeout_seconds)
    processes = backend.processes()
    nodes = backend.topology.members(group) if group else backend.topology.nodes
    asked = tuple(node for node in nodes if processes[node.id].is_running)
    reports: dict[str, NodeReport | str] = {node.id: "is not running" for node in nodes}
    reports.update(calls.fetch_statuses(asked))
    views = _views(reports)
    unmanaged = _unmanaged_members(views, reports, {node.id for node in backend.topology.nodes})
    reports.update(calls.fetch_statuses(unmanaged))
    unmanaged = tuple(_located(node, reports[node.id]) for node in unmanaged)
    groups = backend.topology.groups()
    processes.update((node.id, backend.process_of(node)) for node in unmanaged)
    return ClusterView(
        tuple(
            ClusterMember(node, processes[node.id], reports[node.id], _memberships(node, groups, views))
            for node in (*nodes, *unmanaged)
        )
    )


def _views(reports: dict[str, NodeReport | str]) -> dict[str, GroupReport]:
    """Selects the best report for each group: prefers a leader, then a higher term, then a higher commit index."""
    best: dict[str, GroupReport] = {}
    for report in reports.values():
        for group, state in () if isinstance(report, str) else report.groups.items():
            if state.voters and (group not in best or _rank(state) > _rank(best[group])):
                best[group] = state
    return best


def _rank(state: GroupReport) -> tuple[bool, int, int]:
    return state.role == "leader", state.term, state.commit_index


def _unmanaged_members(
    views: dict[str, GroupReport], reports: dict[str, NodeReport | str], managed: set[str]
) -> tuple[Node, ...]:
    """Returns the members that this launcher does not manage."""
    addresses: dict[str, str] = {}
    for report in reports.values():
        if not isinstance(report, str):
            addresses.update({node_id: address for node_id, address in report.addresses.items() if address})
    found: dict[str, list[str]] = {}
    for group, view in views.items():
        for node_id in (*view.voters, *view.learners):
            if node_id not in managed:
                found.setdefault(node_id, []).append(group)
    nodes = []
    for node_id, groups in sorted(found.items()):
        try:
            host, port = parse_address(addresses.get(node_id, ""))
        except ValueError:
            host, port = "", 0
        nodes.append(Node(node_id, tuple(groups), port, host))
    return tuple(nodes)


def _located(node: Node, report: NodeReport | str) -> Node:
    """Returns `node` with its data directory, if the node runs on this host and has locked that directory."""
    if isinstance(report, str) or node.host not in LOOPBACK_HOSTS or not report.data_dir:
        return node
    try:
        seen = probe_any_release(Path(report.data_dir))
    except OSError:
        return node
    if not seen.is_held or seen.record is None or seen.record.pid != report.pid:
        return node
    return replace(node, data_dir=report.data_dir, groups=tuple(report.groups) or node.groups)


def _memberships(node: Node, groups: tuple[str, ...], views: dict[str, GroupReport]) -> dict[str, str]:
    found = {}
    for group in groups:
        if group not in node.groups:
            continue
        view = views.get(group)
        if view is None:
            found[group] = ""
        elif node.id in view.voters:
            found[group] = "voter"
        else:
            found[group] = "learner" if node.id in view.learners else "none"
    return found
