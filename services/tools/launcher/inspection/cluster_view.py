"""Queries a running cluster for its nodes and their membership in each Raft group.

The *topology* is the list of nodes that `mufakat up` starts. It can differ from the members of a group, because
members may have been added or removed later. The member list of a group is taken from its leader or, if there is no
leader, from the most up-to-date node.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from pathlib import Path

from mufakat_cli.reports import GroupReport, NodeReport, describe_partition, describe_too_old, latest_reports
from mufakat_server.common.settings.parsers import parse_address
from mufakat_server.services.server.process_file import probe_any_release

from ..access import LOOPBACK_HOSTS
from ..backends.backend import Backend, NodeProcess
from ..node_client import PROBE_TIMEOUT_SECONDS, fetch_statuses
from ..topology import Node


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

    @property
    def fault(self) -> str:
        """Is "frozen" or "partitioned" if the node's process exists but cannot reach its peers, otherwise empty."""
        if self.process.is_frozen:
            return "frozen"
        return "partitioned" if self.report and self.report.partition and self.report.partition.active else ""

    @property
    def absence(self) -> str:
        """The `fault`, "stopped" or "dead". Empty if the node is available, or may only be slow."""
        return self.process.state if self.process.state in ("stopped", "dead") else self.fault

    def describe_absence(self) -> str:
        """Returns the `absence` and its remedy as the rest of a sentence about the node. Also describes a partition
        that waits for the next write. Returns "" if there is nothing to describe."""
        if self.process.is_frozen:
            return f"is frozen; `mufakat thaw {self.node.id}` resumes it"
        if self.report and (partition := describe_partition(self.report)):
            return f"{partition}; `mufakat heal` ends this"
        return f"is {self.absence}; `mufakat start {self.node.id}` starts it" if self.absence else ""

    def report_of(self, group: str) -> GroupReport | None:
        return self.report.groups.get(group) if self.report else None

    def reasons(self) -> dict[str, str]:
        """Returns the reasons why the node is not ready, by group. Ignores groups from which it was removed.

        The key "" holds a reason that applies to the whole node, for example that the node does not respond.
        """
        if self.fault:
            return {"": self.describe_absence()}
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

    def has_majority(self, group: str, *, without: Collection[str] = ()) -> bool:
        """Returns False if so many voters are absent, or named in `without`, that the group cannot elect a leader."""
        voters = self.voters(group)
        return sum(not each.absence and each.node.id not in without for each in voters) > len(voters) // 2

    def absences(self, *groups: str) -> list[str]:
        """Returns a sentence with advice for each absent voter of the groups."""
        voters = {each.node.id: each for group in groups for each in self.voters(group)}
        return [f"{node_id} {each.describe_absence()}." for node_id, each in voters.items() if each.absence]

    def find(self, node_id: str) -> ClusterMember | None:
        return next((member for member in self.nodes if member.node.id == node_id), None)

    def leaders(self, group: str) -> dict[str, GroupReport]:
        """Returns the members that claim to lead `group`, by id. Around an election there can be zero or two."""
        reports = {member.node.id: member.report_of(group) for member in self.members(group)}
        return {node_id: state for node_id, state in reports.items() if state and state.role == "leader"}

    def too_old(self, node_ids: Collection[str]) -> str:
        """Returns advice for each of `node_ids` that runs a release too old for its data, or "" if none does."""
        reports = {member.node.id: member.report for member in self.nodes if member.report}
        return " ".join(describe_too_old(reports, node_ids) or ())


def cluster_view_of(
    backend: Backend, group: str = "", *, timeout_seconds: float = PROBE_TIMEOUT_SECONDS
) -> ClusterView:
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
    views = latest_reports(report for report in reports.values() if not isinstance(report, str))
    unmanaged = _unmanaged_members(views, reports, {node.id for node in backend.topology.nodes})
    reports.update(fetch_statuses({node.id: backend.client(node, timeout_seconds) for node in unmanaged}))
    unmanaged = tuple(_located(node, reports[node.id]) for node in unmanaged)
    groups = backend.topology.groups()
    processes.update((node.id, backend.process_of(node)) for node in unmanaged)
    return ClusterView(
        tuple(
            ClusterMember(node, processes[node.id], reports[node.id], _memberships(node, groups, views))
            for node in (*nodes, *unmanaged)
        )
    )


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
    hosted = (group for group in groups if group in node.groups)
    return {group: views[group].membership_of(node.id) if group in views else "" for group in hosted}
