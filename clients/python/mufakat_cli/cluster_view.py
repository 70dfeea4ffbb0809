"""The state of a cluster at one moment, and whether its groups keep their majority without some nodes.

The view sends no requests. `site` builds it through a gateway, and the server's launcher from direct requests. The
members of a group are taken from its most up-to-date node, so a member counts even if it does not respond.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from .reports import GroupReport, NodeReport, Reason, SickReport, describe_partition, describe_too_old, latest_reports

#: No response has arrived. That does not show that the node has stopped.
SILENT = Reason("silent", "does not respond")


@dataclass(frozen=True)
class NodeView:
    """One node. The launcher extends this with the node's process."""

    id: str
    #: The node's `/status`, or a text that explains why it is unavailable.
    status: NodeReport | str
    #: The node's membership in each group: "voter", "learner", "none" (not a member) or "" (unknown).
    memberships: dict[str, str]
    #: The code for the text in `status`, if `site` has asked the node.
    no_report_code: str = field(default="", kw_only=True)

    @property
    def report(self) -> NodeReport | None:
        return None if isinstance(self.status, str) else self.status

    @property
    def is_removed(self) -> bool:
        """True if the node was removed from all of its groups."""
        return set(self.memberships.values()) == {"none"}

    @property
    def fault(self) -> str:
        """Says why a node that is up cannot reach its peers, such as "partitioned". Otherwise empty."""
        return "partitioned" if self.report and self.report.partition and self.report.partition.active else ""

    @property
    def absence(self) -> str:
        """Says why the node certainly cannot vote. Empty if it is available, or may only be slow."""
        return self.fault

    def describe_absence(self) -> str:
        """Returns the `absence` and its remedy as the rest of a sentence about the node. Also describes a partition
        that waits for the next write or only delays messages. Returns "" if there is nothing to describe."""
        if self.fault == "frozen":
            return f"is frozen; `mufakat thaw {self.id}` resumes it"
        if self.report and (partition := describe_partition(self.report)):
            return f"{partition}; `mufakat heal` ends this"
        return f"is {self.absence}; `mufakat start {self.id}` starts it" if self.absence else ""

    def report_of(self, group: str) -> GroupReport | None:
        return self.report.groups.get(group) if self.report else None


@dataclass(frozen=True, slots=True)
class Replica:
    """One node in one Raft group.

    Attributes:
        state: `running` (ready for requests), `unready` (see `why`), `removed` (running, but no longer a member) or
            `away` (not responding).
        membership: `voter`, `learner` or `none`.
        known: the node's `/status` of the group; None if the node did not report it.
        code: the code of `why`.
    """

    node: str
    group: str
    state: str
    membership: str
    why: str
    known: GroupReport | None
    code: str


@dataclass(frozen=True)
class ClusterView[Node: NodeView]:
    nodes: tuple[Node, ...]
    #: By group: the voters that are not in `nodes`, because they were not asked.
    unasked: Mapping[str, Collection[str]] = field(default_factory=dict)

    @staticmethod
    def of(statuses: Mapping[str, NodeReport | Reason | str]) -> ClusterView[NodeView]:
        """Builds a view from the report of each node id, or from the reason why there is none."""
        groups = latest_reports(each for each in statuses.values() if isinstance(each, NodeReport))
        nodes = []
        for id, status in statuses.items():
            memberships = {group: state.membership_of(id) for group, state in groups.items()}
            if isinstance(status, Reason):
                nodes.append(NodeView(id, status.text, memberships, no_report_code=status.code))
            else:
                nodes.append(NodeView(id, status, memberships))
        return ClusterView(tuple(nodes), {group: {*state.voters} - {*statuses} for group, state in groups.items()})

    @cached_property
    def reports(self) -> dict[str, NodeReport]:
        return {each.id: each.report for each in self.nodes if each.report}

    @cached_property
    def away(self) -> dict[str, str]:
        """Why a node has no report, by node id."""
        found = {each.id: each.status for each in self.nodes if isinstance(each.status, str)}
        return found | {id: f"{SILENT.text}, but {peer} is connected to it" for id, peer in self.witnesses.items()}

    @cached_property
    def witnesses(self) -> dict[str, str]:
        """For each silent node that still runs: a node that has a peer connection to it, preferably a leader."""
        known = [(id, state) for id, report in self.reports.items() for state in report.groups.values()]
        known.sort(key=lambda each: each[1].role == "leader")
        silent = {each.id for each in self.nodes if each.no_report_code == SILENT.code}
        return {peer: id for id, state in known for peer in state.connected if peer in silent}

    @cached_property
    def isolated(self) -> list[str]:
        """The nodes whose partition has begun."""
        return [each.id for each in self.nodes if each.fault == "partitioned"]

    @cached_property
    def sick(self) -> dict[str, SickReport]:
        """The nodes that any node finds sick, because a crashed node cannot report itself. A node's own report is
        preferred. A sickness is omitted if a requested partition, a full disk or a refusal explains it."""
        found = {id: sick for report in self.reports.values() for id, sick in report.sick.items()}
        found |= {id: report.sick[id] for id, report in self.reports.items() if id in report.sick}
        explained = {(id, cause) for id in self.isolated for cause in ("unstable_connection", "slow_network")}
        explained |= {(id, "stuck_disk") for id, report in self.reports.items() if report.is_disk_full}
        explained |= {(id, "unstable_connection") for pair in self.refusals for id in pair}
        return {id: found[id] for id in sorted(found) if (id, found[id].cause) not in explained}

    @cached_property
    def refusals(self) -> dict[tuple[str, str], str]:
        """Why the cluster secret, TLS or an old release keeps a node from connecting to a peer, by (node, peer)."""
        return {
            (id, peer): why
            for id, report in self.reports.items()
            for peer, why in sorted(report.peer_refusals.items())
            if peer not in self.isolated
        }

    def describe_refusals(self) -> list[str]:
        """Returns one sentence for each cause."""
        pairs: dict[str, list[str]] = {}
        for (id, peer), why in self.refusals.items():
            pairs.setdefault(why, []).append(f"{id} to {peer}")
        return [f"Connections fail from {', '.join(named)}: {why}." for why, named in pairs.items()]

    def sick_with(self, cause: str) -> list[str]:
        return [id for id, sick in self.sick.items() if sick.cause == cause]

    def shown_state(self, node_id: str, state: str) -> str:
        """Returns the state for a table. In JSON, a sick node stays "running", because scripts wait for that."""
        return "sick" if state == "running" and node_id in self.sick else state

    def describe_sick(self) -> list[str]:
        return [f"{each.problem}. {each.evidence}" for each in self.sick.values()]

    def is_own_verdict(self, node_id: str, code: str) -> bool:
        """Returns True if the reason with this code only repeats the node's entry in `sick`."""
        return code == "stuck_disk" and node_id in self.sick_with("stuck_disk")

    @cached_property
    def groups(self) -> list[str]:
        return [*dict.fromkeys(group for each in self.nodes for group in each.memberships)]

    @cached_property
    def replicas(self) -> list[Replica]:
        """Each node in each group that it has started or cannot read, ordered by group and then by node."""
        opened = {id: (*each.groups, *each.refused, *each.too_new) for id, each in self.reports.items()}
        replicas = []
        for group in dict.fromkeys(group for groups in opened.values() for group in groups):
            for node in self.nodes:
                membership = node.memberships.get(group, "none")
                if isinstance(node.status, str):
                    if membership != "none":
                        why, code = self.away[node.id], node.no_report_code
                        replicas.append(Replica(node.id, group, "away", membership, why, None, code))
                elif group in opened[node.id]:
                    reason = node.status.reasons.get(group)
                    why, code = (reason.text, reason.code) if reason else ("", "")
                    state = "removed" if node.memberships.get(group) == "none" else "unready" if why else "running"
                    replicas.append(Replica(node.id, group, state, membership, why, node.report_of(group), code))
        return replicas

    def find(self, node_id: str) -> Node | None:
        return next((member for member in self.nodes if member.id == node_id), None)

    def members(self, group: str) -> list[Node]:
        """Returns the members of a group. If the membership is unknown, returns the nodes that host the group."""
        return [member for member in self.nodes if member.memberships.get(group, "none") != "none"]

    def voters(self, group: str) -> list[Node]:
        return [member for member in self.nodes if member.memberships.get(group) in ("voter", "")]

    def ready(self, group: str) -> list[Node]:
        """Returns the members that serve requests of the group."""
        return [each for each in self.members(group) if (state := each.report_of(group)) and state.ready]

    def leaders(self, group: str) -> dict[str, GroupReport]:
        """Returns the members that claim to lead `group`, by id. Around an election there can be zero or two."""
        reports = {member.id: member.report_of(group) for member in self.members(group)}
        return {node_id: state for node_id, state in reports.items() if state and state.role == "leader"}

    def leader_of(self, group: str) -> str | None:
        """Returns the leader of the group's latest term, or None if there is no leader or it does not respond."""
        known = [state for each in self.nodes if (state := each.report_of(group))]
        latest = max((each.term for each in known), default=0)
        leaders = {each.leader for each in known if each.term == latest and each.leader}
        running = {each.node for each in self.replicas if each.group == group and each.state != "away"}
        return min(leaders & running, default=None)

    def too_old(self, node_ids: Collection[str]) -> str:
        """Returns advice for each of `node_ids` that runs a release too old for its data, or "" if none does."""
        return " ".join(describe_too_old(self.reports, node_ids) or ())

    # Majorities

    def majority(self, group: str) -> int:
        return (len(self.voters(group)) + len(self.unasked.get(group, ()))) // 2 + 1

    def has_majority(self, group: str, *, without: Collection[str] = ()) -> bool:
        """Returns False if so many voters are absent, or named in `without`, that the group cannot elect a leader."""
        return sum(not each.absence and each.id not in without for each in self.voters(group)) >= self.majority(group)

    def ready_voters(self, group: str, *, without: str) -> list[Node]:
        """Returns the other voters that are ready. If they are a majority, they have every acknowledged write."""
        return [each for each in self.ready(group) if each.memberships[group] != "learner" and each.id != without]

    def lost_without(self, node_ids: Collection[str], groups: Collection[str]) -> list[str]:
        """Returns those of the groups that have a majority only with these nodes."""
        return [each for each in groups if self.has_majority(each) and not self.has_majority(each, without=node_ids)]

    def lost_to_partitions(self, more: Collection[str] = ()) -> dict[str, list[str]]:
        """Returns the groups in which a majority responds, but not without the isolated nodes and `more`. The values
        are the voters that are cut off."""
        lost = {}
        for group in self.groups:
            responding = [each.id for each in self.voters(group) if each.report]
            cut = [id for id in responding if id in self.isolated or id in more]
            # A group with one voter needs no peer.
            if (needed := self.majority(group)) > 1 and len(responding) - len(cut) < needed <= len(responding):
                lost[group] = cut
        return lost

    def outages(self, node_ids: Collection[str]) -> list[str]:
        """Returns warnings for the groups that have a majority now, but too few ready voters without these nodes."""
        found: dict[str, list[str]] = {}
        for group in self.groups:
            voters, needed = self.voters(group), self.majority(group)
            running = {each.id: state for each in voters if not each.fault and (state := each.report_of(group))}
            # During an election no voter is ready. In that case, count every running voter as working.
            working = [node_id for node_id, state in running.items() if state.ready] or list(running)
            ending = [node_id for node_id in running if node_id in node_ids]
            left = len({*working} - {*ending})
            if ending and left < needed <= len(running):
                missing = [self._why_missing(each) for each in voters if each.id not in working]
                few = f"only {left}" if left else "none"
                why = f"without {', '.join(ending)}, {few} of {len(voters)} voters would be available"
                found.setdefault(f"{why} ({', '.join(missing)})" if missing else why, []).append(f"`{group}`")
        return [f"{', '.join(groups)} will reject all requests: {why}." for why, groups in found.items()]

    def absences(self, *groups: str) -> list[str]:
        """Returns a sentence with advice for each absent voter of the groups."""
        voters = {each.id: each for group in groups for each in self.voters(group)}
        return [f"{node_id} {each.describe_absence()}." for node_id, each in voters.items() if each.absence]

    def _why_missing(self, member: Node) -> str:
        if member.absence:
            return f"{member.id} is {member.absence}"
        if member.id in self.sick_with("stuck_disk"):
            return self.sick[member.id].problem
        return f"{member.id} {'is not ready' if member.report else 'does not respond'}"
