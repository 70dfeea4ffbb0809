"""Implements `mufakat member set`, which a deployment runs before it restarts, starts or stops nodes.

    all voters that stay are ready? ──no──> fail, and change nothing
      └──> add the missing nodes as learners, or remove the others

A learner counts for no majority, so a node can be added before it starts.
"""

from collections.abc import Iterator, Mapping, Sequence

from mufakat_cli.cluster_view import ClusterView, NodeView
from mufakat_cli.reports import latest_reports
from mufakat_server.common.hosts import ip_address, is_localhost
from mufakat_server.common.settings.parsers import join_address, parse_cluster

from ..errors import ClusterError, UsageError, as_usage_error
from ..inspection.waiting import SLOW_POLL_SECONDS, poll
from ..node_client import Denial, NodeClient, fetch_statuses, first_response
from ..printing import echo
from ..resolver import clients_at

#: Time that the members get to become ready. It covers an election.
READY_SECONDS_MAX = 10.0
#: The same while a host name does not lead to its member. The DNS of Kubernetes caches the old address of a replaced
#: pod for 30 s, and each request to that address may last until its timeout.
LOOKUP_SECONDS_MAX = 60.0


def set_members(lists: Sequence[str], environ: Mapping[str, str], *, is_forced: bool) -> None:
    """Makes each list of nodes the members of the groups that these nodes host."""
    with as_usage_error(ValueError):
        wanted = [parse_cluster(each) for each in lists]
    if not all(wanted):
        raise UsageError("A list of nodes is empty. Write it as node1=HOST:PORT,node2=HOST:PORT.")
    clients = [{id: clients_at(join_address(*at), environ)[0] for id, at in each.items()} for each in wanted]
    for waited in poll(LOOKUP_SECONDS_MAX, pause_seconds=SLOW_POLL_SECONDS):
        views = [_fetch_view(each) for each in clients]
        if any(len({one.hosted for one in each.reports.values()}) > 1 for each in views):
            raise UsageError("The nodes of a list host different groups. Give each kind of node its own list.")
        problems = [problem for each in views for problem in _problems(each)]
        may_be_stale = not is_forced and any(map(_has_silent_name, views, clients, strict=True))
        if not problems or any(map(_is_denied, views)) or (waited >= READY_SECONDS_MAX and not may_be_stale):
            break
    if problems and not is_forced:
        raise ClusterError(
            "\n".join(problems) + "\nNothing was changed, because a group could lose its majority if another node "
            "stops now. `--force` goes on for a repair (in the Helm chart: `--set repair=true`)."
        )
    for each in views:
        if len({action for action, _, _ in _changes(each)}) > 1:
            raise UsageError(
                "Nothing was changed: the list both adds and removes members, but a new node does not vote at first. "
                "Change them in two steps."
            )
    for problem in problems:
        echo(f"Ignored: {problem}")
    for view, nodes in zip(views, clients, strict=True):
        _apply(view, nodes)


def _fetch_view(wanted: Mapping[str, NodeClient]) -> ClusterView[NodeView]:
    statuses = fetch_statuses(wanted)
    for id, status in statuses.items():
        if not isinstance(status, str) and status.id != id:
            statuses[id] = f"is not at its address: {status.id} is there"
    return ClusterView.of(statuses)


def _needed(view: ClusterView[NodeView]) -> Iterator[NodeView]:
    """Yields the voters and the initial members. An added learner may not have started yet."""
    initial = {id for report in view.reports.values() for id in report.initial_members}
    for node in view.nodes:
        if not node.memberships or "voter" in node.memberships.values() or node.id in initial:
            yield node


def _has_silent_name(view: ClusterView[NodeView], wanted: Mapping[str, NodeClient]) -> bool:
    """Returns True if a needed node has sent no status, and its address comes from DNS."""
    hosts = [wanted[node.id].address[0] for node in _needed(view) if not node.report]
    return any(ip_address(host) is None and not is_localhost(host) for host in hosts)


def _is_denied(view: ClusterView[NodeView]) -> bool:
    """Returns True if all responding nodes reject the credentials. A single rejection proves nothing, because an old
    address may lead to another cluster."""
    return not view.reports and any(isinstance(node.status, Denial) for node in view.nodes)


def _problems(view: ClusterView[NodeView]) -> Iterator[str]:
    """Yields why a needed node is not ready."""
    for node in _needed(view):
        if isinstance(node.status, str):
            yield f"{node.id} {node.status}."
        elif node.status.not_ready:
            group, why = next(iter(node.status.not_ready.items()))
            yield f"{node.id} is not ready for `{group}`: {why}."


def _changes(view: ClusterView[NodeView]) -> Iterator[tuple[str, str, str]]:
    """Yields the action, node id and group of each change that makes the view's nodes the members."""
    for name, group in latest_reports(view.reports.values()).items():
        members = sorted((*group.voters, *group.learners), reverse=True)
        yield from (("add", node.id, name) for node in view.nodes if node.id not in members)
        yield from (("remove", id, name) for id in members if not view.find(id))


def _apply(view: ClusterView[NodeView], wanted: Mapping[str, NodeClient]) -> None:
    if not view.groups:
        echo(f"The members were not checked, because none of {', '.join(wanted)} knows them.")
        return
    clients = [wanted[each.id] for each in sorted(view.reports.values(), key=lambda each: bool(each.not_ready))]
    for action, id, group in _changes(view):
        body = {"id": id, "group": group} | ({"address": str(wanted[id])} if action == "add" else {})
        first_response(clients, "/admin/members", {action: body})
        echo(f"{id} was {'added to' if action == 'add' else 'removed from'} `{group}`.")
    echo(f"The members of {', '.join(view.groups)} are {', '.join(wanted)}.")
