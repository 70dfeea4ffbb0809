"""Queries a running cluster for its nodes and their membership in each group.

The topology lists the nodes that `up` starts, but the membership may have changed since. An added node outside the
topology counts in quorums and may be the leader; a removed node does neither. The member list of a group is taken
from its leader or, if there is no leader, from the most up-to-date node.
"""

from dataclasses import dataclass, replace
from pathlib import Path

from mufakat_server.common.parsers import parse_address
from mufakat_server.services.launcher.access import LOOPBACK_HOSTS
from mufakat_server.services.launcher.backend import Backend, NodeProcess
from mufakat_server.services.launcher.calls import Calls
from mufakat_server.services.launcher.probe import GroupReport, NodeReport
from mufakat_server.services.launcher.topology import Node
from mufakat_server.services.process_file import look_any_release


@dataclass(frozen=True, slots=True)
class ClusterMember:
    """One node of the cluster with its process state and reported status."""

    node: Node
    process: NodeProcess
    #: The node's `/status`, or a text that explains why it is unavailable.
    told: NodeReport | str
    #: The node's membership in each group: "voter", "learner", "none" (not a member) or "" (unknown).
    memberships: dict[str, str]

    @property
    def answer(self) -> NodeReport | None:
        return None if isinstance(self.told, str) else self.told

    @property
    def is_removed(self) -> bool:
        """True if the node was removed from all of its groups."""
        return set(self.memberships.values()) == {"none"}

    def reasons(self) -> dict[str, str]:
        """Returns the reasons why the node is not ready, by group. Ignores groups that it was removed from.

        The key "" holds a reason that applies to the whole node, for example that the node does not respond.
        """
        if isinstance(self.told, str):
            return {"": self.told}
        return {group: why for group, why in self.told.not_ready.items() if self.memberships.get(group) != "none"}


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The nodes of a cluster at one moment. The nodes of the topology come first."""

    seats: tuple[ClusterMember, ...]

    def members(self, group: str) -> list[ClusterMember]:
        """Returns the members of a group. If the membership is unknown, returns the nodes that host the group."""
        return [seat for seat in self.seats if seat.memberships.get(group, "none") != "none"]

    def voters(self, group: str) -> list[ClusterMember]:
        return [seat for seat in self.seats if seat.memberships.get(group) in ("voter", "")]

    def seat(self, node_id: str) -> ClusterMember | None:
        return next((seat for seat in self.seats if seat.node.id == node_id), None)

    def leaders(self, group: str) -> dict[str, GroupReport]:
        """Returns the members that claim to lead `group`, by id. Around an election there can be zero or two."""
        told = {seat.node.id: seat.answer.groups.get(group) for seat in self.members(group) if seat.answer}
        return {node_id: known for node_id, known in told.items() if known and known.role == "leader"}


def cluster_view_of(backend: Backend, group: str = "") -> ClusterView:
    """Queries the running nodes for their status and membership. If `group` is set, queries only its nodes."""
    calls = Calls(backend)
    processes = backend.processes()
    nodes = backend.topology.members(group) if group else backend.topology.nodes
    asked = tuple(node for node in nodes if processes[node.id].is_running)
    told: dict[str, NodeReport | str] = {node.id: "does not run" for node in nodes}
    told.update(calls.told_by_all(asked))
    views = _views(told)
    beyond = _beyond(views, told, {node.id for node in backend.topology.nodes})
    told.update(calls.told_by_all(beyond))
    beyond = tuple(_located(node, told[node.id]) for node in beyond)
    groups = backend.topology.groups()
    processes.update((node.id, backend.process_of(node)) for node in beyond)
    return ClusterView(
        tuple(
            ClusterMember(node, processes[node.id], told[node.id], _memberships(node, groups, views))
            for node in (*nodes, *beyond)
        )
    )


def _views(told: dict[str, NodeReport | str]) -> dict[str, GroupReport]:
    """Selects the best report for each group: prefers a leader, then a higher term, then a higher commit index."""
    best: dict[str, GroupReport] = {}
    for answer in told.values():
        for group, known in () if isinstance(answer, str) else answer.groups.items():
            if known.voters and (group not in best or _rank(known) > _rank(best[group])):
                best[group] = known
    return best


def _rank(known: GroupReport) -> tuple[bool, int, int]:
    return known.role == "leader", known.term, known.commit_index


def _beyond(views: dict[str, GroupReport], told: dict[str, NodeReport | str], known: set[str]) -> tuple[Node, ...]:
    """Returns the members that this launcher does not manage."""
    addresses: dict[str, str] = {}
    for answer in told.values():
        if not isinstance(answer, str):
            addresses.update({member: address for member, address in answer.addresses.items() if address})
    found: dict[str, list[str]] = {}
    for group, view in views.items():
        for member in (*view.voters, *view.learners):
            if member not in known:
                found.setdefault(member, []).append(group)
    nodes = []
    for member, groups in sorted(found.items()):
        try:
            host, port = parse_address(addresses.get(member, ""))
        except ValueError:
            host, port = "", 0
        nodes.append(Node(member, tuple(groups), port, host))
    return tuple(nodes)


def _located(node: Node, told: NodeReport | str) -> Node:
    """Adds the data directory to `node` if the node runs on this host and its process holds that directory."""
    if isinstance(told, str) or node.host not in LOOPBACK_HOSTS or not told.data_dir:
        return node
    try:
        seen = look_any_release(Path(told.data_dir))
    except OSError:
        return node
    if not seen.is_held or seen.record is None or seen.record.pid != told.pid:
        return node
    return replace(node, data_dir=told.data_dir, groups=tuple(told.groups) or node.groups)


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
