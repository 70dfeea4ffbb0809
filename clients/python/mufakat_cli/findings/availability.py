"""Finds groups that reject requests, and nodes that are down or cut off."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from ..advice import is_kubernetes, kubectl
from ..cluster_view import ClusterView, NodeView, Replica
from ..reports import Reports, describe_partition, describe_too_old
from .finding import Finding
from .health import overloaded

#: The reasons of empty nodes that explain why a group is not created.
_NOT_CREATED = frozenset({"all_needed", "waits_for_backup", "join_forbids"})
#: The reasons of empty nodes that know of an earlier group.
_LOST = frozenset({"group_exists", "group_may_exist"})
#: Silence does not show that a node has stopped.
_IF_RUNNING = "If a node runs, check the network, and whether it is frozen."
#: Advice for a group that has lost a majority of its disks.
_IF_LOST = "If most disks are lost, first use `mufakat recover` (docs/operate/storage.md)."
_RECOVER = (
    "Reattach a lost disk if you can. Otherwise use `mufakat recover` with a remaining disk, or `mufakat restore` "
    "with a backup."
)


def partitions(responses: Reports, stopped: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    cut = {node: report for node, report in responses.items() if report.partition and not report.is_slowed}
    sentences = [f"{node} {describe_partition(report)}." for node, report in cut.items()]
    for group, missing in stopped.items():
        sentences.append(f"`{group}` rejects all requests: it has no majority without {', '.join(missing)}.")
    if sentences:
        yield Finding(" ".join(sentences), "`mufakat heal` ends the partition.")


def groups_down(members: Sequence[Replica], groups: Iterable[str]) -> Iterator[Finding]:
    for group in groups:
        if all(member.group != group for member in members):
            yield Finding(
                f"`{group}` cannot be reached: none of its nodes responds.", f"Start the stopped ones. {_IF_RUNNING}"
            )


def split_groups(members: Sequence[Replica]) -> Iterator[Finding]:
    serving: dict[str, dict[str, str]] = {}
    for member in members:
        if member.known and member.known.ready and member.known.life:
            serving.setdefault(member.group, {})[member.known.life] = member.node
    for group, nodes in serving.items():
        if len(nodes) > 1:
            what = f"`{group}` exists twice: {' and '.join(nodes.values())} serve different data."
            yield Finding(what, "Stop the nodes whose data you do not keep, and move their group folders away.")


def too_old(view: ClusterView[NodeView], groups: Iterable[str]) -> Iterator[Finding]:
    if described := describe_too_old(view.reports, view.reports.keys()):
        what, advice = described
        if down := [f"`{group}`" for group in groups if view.leader_of(group) is None]:
            what += f" All requests to {', '.join(down)} are rejected."
        yield Finding(what, advice)


def leaders(view: ClusterView[NodeView], skipped: Collection[str]) -> Iterator[Finding]:
    members = [member for member in view.replicas if member.group not in skipped]
    # Skip groups that have a ready node: a node is ready only if a majority is running. Counting the running nodes
    # could give a false alarm there, because a node that this program cannot reach appears to be down.
    ready = {member.group for member in members if member.state == "running"}
    for group in dict.fromkeys(member.group for member in members if member.group not in ready):
        hosts = [member for member in members if member.group == group]
        # If the data of all nodes is damaged, no node knows who votes.
        is_all_damaged = not any(member.known for member in hosts)
        voters = [member for member in hosts if member.membership == "voter" or is_all_damaged]
        away = [member.node for member in voters if member.state == "away" and not _is_running(view, member)]
        # A node has lost its data if the data is damaged, or if its log is empty while other logs are not. In a new
        # group, all logs are empty.
        has_begun = any(member.known and member.known.last_index for member in voters)
        here = [member for member in voters if member.state != "away"]
        lost = [member.node for member in here if not member.known or (has_begun and not member.known.last_index)]
        lost += [member.node for member in here if member.code == "reverted" and member.node not in lost]
        # If no running node has data, only the reasons tell a group that was lost from a new one.
        causes = _NOT_CREATED if has_begun else _NOT_CREATED | _LOST
        if waiting := next((member.why for member in hosts if member.code in causes), ""):
            yield Finding(f"`{group}` rejects all requests: {waiting}.")
        elif voters and 2 * (len(voters) - len(away) - len(lost)) <= len(voters):
            count = len(voters)
            why = f"{count - len(away)} of {count} nodes are known to run, but a majority is required"
            if lost:
                why = f"{', '.join(lost)} lost the stored data, but a majority of the {count} nodes must have it"
            advice = (
                f"Start the stopped nodes among {', '.join(away)}. {_IF_RUNNING} {_IF_LOST}" if away else _RECOVER
            )
            yield Finding(f"`{group}` rejects all requests: {why}.", advice)
        elif view.leader_of(group) is None:
            what = f"`{group}` has no leader, so it rejects requests."
            is_refused = any(member.node in pair for member in hosts for pair in view.refusals)
            advice = "Repair the connections." if is_refused else "An election takes about a second. Check again."
            yield Finding(what, advice)


def _is_running(view: ClusterView[NodeView], member: Replica) -> bool:
    """Returns True if there is evidence that a node without a report runs."""
    return member.node in view.witnesses or member.code in ("unqueried", "error")


def nodes_down(view: ClusterView[NodeView], groups: Collection[str]) -> Iterator[Finding]:
    members, responses = view.replicas, view.reports
    # The view may include a removed node, because the settings of other nodes still name it. So report only members.
    # But if some group has no leader, the member lists may be incomplete. Then report every node that is down.
    is_complete = all(view.leader_of(group) for group in groups)
    expected = {member.node for member in members} if is_complete else view.away.keys()
    learners = {member.node for member in members if member.membership == "learner"}
    codes = {each.id: each.no_report_code for each in view.nodes}
    for node, why in view.away.items():
        if codes[node] == "unqueried":
            yield Finding(f"{node} {why}.")
        elif codes[node] == "error":
            yield Finding(f"{node} {why.rstrip('.')}.", f"See `mufakat logs {node}`.")
        elif node in view.witnesses:
            advice = (
                "Its process runs. Check the firewall of its client port, and whether it is frozen or overloaded."
            )
            yield Finding(f"{node} {why}.", advice)
        elif node in expected:
            advice = f"If it has stopped, `mufakat start {node}` starts it, on the host that runs the cluster."
            advice += " Otherwise check the network."
            if node in learners:
                # A learner that does not respond may have been added with a wrong address, so mention that too.
                advice = f"If it has stopped, start it. {_address_advice(node, responses)}"
            if is_kubernetes():
                advice = (
                    f"{kubectl(f'describe pod {node}')} shows why. If scaling down has deleted the pod, it still "
                    f"counts for the majority: run `mufakat member remove {node}`."
                )
            if overloaded(responses):
                advice += " If it shares a host with an overloaded node, it may only be slow."
            yield Finding(f"{node} {why}.", advice)


def disconnected_from_leader(responses: Reports) -> Iterator[Finding]:
    """Finds members that respond to us but not to their leader, for an unknown reason such as a firewall."""
    leaders: dict[str, dict[str, str]] = {}
    for leader, response in responses.items():
        for group, known in response.groups.items():
            known_members = {*known.voters, *known.learners} if known.role == "leader" else set()
            for node in known_members & responses.keys() - {leader, *known.connected}:
                if node in response.peer_refusals or leader in responses[node].peer_refusals:
                    continue
                # Skip a node whose data for this group is damaged or too new. Such a node does not try to connect.
                if group not in (*responses[node].refused, *responses[node].too_new):
                    leaders.setdefault(node, {})[group] = leader
    for node, by_group in sorted(leaders.items()):
        what = f"{node} is not connected to the leader of {', '.join(f'`{group}`' for group in by_group)}."
        look = f"See `mufakat logs {min(by_group.values())}`, and check the firewall, the cluster secret and TLS."
        yield Finding(what, f"{look} {_address_advice(node, responses)}")


def _address_advice(node: str, responses: Reports) -> str:
    """Returns the advice for a member that was added with a wrong address."""
    address = next((found for response in responses.values() if (found := response.addresses.get(node))), "this")
    again = f"`mufakat member remove {node}`, then `mufakat member add {node} HOST:PORT`"
    return f"If {address} is not its address: {again}."


def single_voter(members: Sequence[Replica]) -> Iterator[Finding]:
    alone: dict[str, list[str]] = {}
    for group in dict.fromkeys(member.group for member in members):
        voters = [member.node for member in members if member.group == group and member.membership == "voter"]
        if len(voters) == 1:
            alone.setdefault(voters[0], []).append(f"`{group}`")
    for node, groups in alone.items():
        what = f"{node} is the only voter of {', '.join(groups)}: if its disk fails, all data is lost."
        yield Finding(what, "`mufakat member add` adds nodes. Three nodes survive the loss of one.")
