"""The `mufakat status` command, which shows the state of a cluster as seen through its API.

For the cluster of `mufakat up`, the server's `status` command runs instead, because it also knows the local
processes. Both commands print the same rows and the same JSON document.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import click

from .advice import advice
from .cluster_view import ClusterView, NodeView, Replica
from .connection import Cluster, find_of_node, with_cluster_and_json
from .live import repeat, watch_option
from .output import print_table, visible
from .reports import describe_partition, heal_advice, status_cells, status_of_node
from .site import Site
from .version import differing

HEADINGS = ("NODE", "GROUP", "STATE", "ROLE", "MEMBER", "TERM", "LEADER", "LAG", "LOG")


@click.command("status")
@watch_option
@click.pass_obj
@with_cluster_and_json
def command(cluster: Cluster, find_server: Callable[[], click.Group | None], *, watch: bool) -> None:
    """Show the state and the role of every node, and why a node is not ready.

    If neither --node nor MUFAKAT_NODES is set, show the cluster on this host, with its processes.
    """
    if not cluster.has_addresses and find_of_node() is None and (server := find_server()) is not None:
        given = ["--watch"] * watch + ["--json"] * cluster.is_json
        server.main(["status", *given], prog_name="mufakat")
    repeat(
        lambda: cluster.finish(_fetch_view(cluster)),
        lambda view: cluster.print_response(document(view), partial(_print, view)),
        watch=watch,
    )


async def _fetch_view(cluster: Cluster) -> ClusterView[NodeView]:
    async with Site(cluster.connection_info) as site:
        return await site.fetch_view()


def _print(view: ClusterView[NodeView]) -> None:
    members, reports = view.replicas, view.reports
    rows = []
    for each in members:
        state = "partitioned" if each.node in view.isolated else view.shown_state(each.node, each.state)
        rows.append((each.node, each.group, state, *status_cells(each.membership, each.known)))
    print_table(HEADINGS, rows)
    for problem in (*view.describe_refusals(), *view.describe_sick()):
        click.echo(visible(problem))
    for node, report in reports.items():
        if partition := describe_partition(report):
            click.echo(visible(advice(f"{node} {partition}. {heal_advice(report)}")))
    reasons = (f"{_label(it)}: {it.why}" for it in members if it.why and not view.is_own_verdict(it.node, it.code))
    for reason in dict.fromkeys(reasons):
        click.echo(visible(advice(reason)))
    for node, report in reports.items():
        if report.redis_problem:
            click.echo(visible(advice(f"Warning: {report.redis_problem}.")))
        if report.token_file_problem:
            click.echo(visible(f"Warning: {node} has an unusable token file: {report.token_file_problem}."))
    if versions := differing({node: report.version for node, report in reports.items()}):
        click.echo(visible(versions))


def _label(member: Replica) -> str:
    """Returns the prefix for a node's problem message. It omits the group if the node does not respond at all."""
    return member.node if member.state == "away" else f"{member.node}, {member.group}"


def document(view: ClusterView[NodeView]) -> dict[str, Any]:
    """Returns the JSON document of `mufakat status`. Fields that the API does not report, like `mode`, are null."""
    reports = view.reports
    return {
        "mode": None,
        "topology": None,
        "nodes": [_node(view, node) for node in view.nodes],
        "cluster": next((report.cluster for report in reports.values() if report.cluster), None),
        "port_offset": None,
        "authentication": any(report.authentication for report in reports.values()),
    }


def _node(view: ClusterView[NodeView], node: NodeView) -> dict[str, Any]:
    report, members = node.report, [each for each in view.replicas if each.node == node.id]
    states = {node.fault} if node.fault else {member.state for member in members}
    return status_of_node(
        node.id,
        report,
        {member.group: member.membership for member in members},
        address=report.addresses.get(node.id) if report else None,
        pid=report.pid if report else None,
        state="away" if report is None else "unready" if "unready" in states else (states or {"running"}).pop(),
        reasons={member.group: member.why for member in members if member.why},
        sick=view.sick.get(node.id),
    )
