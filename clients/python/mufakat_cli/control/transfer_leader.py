"""The `mufakat transfer-leader` command, which moves the leadership of a group without stopping a node."""

from collections.abc import Mapping

import click

from ..advice import suggest
from ..cluster_view import ClusterView, NodeView
from ..connection import Cluster, with_cluster_and_json
from ..errors import BadUsage, CommandFailed, NoCluster
from ..output import visible
from ..site import Site
from .nodes import check_known, report_of

GROUPS = ("lock", "queue", "cache")


@click.command("transfer-leader")
@click.option("--group", type=click.Choice(GROUPS), help="Default: lock, or the group of the node in --to.")
@click.option("--to", metavar="NODE", help="The new leader. Default: the most up-to-date follower.")
@with_cluster_and_json
def command(cluster: Cluster, *, group: str | None, to: str | None) -> None:
    """Move the leadership of a group to another node. Writes wait during the transfer.

    If authentication is on, this requires the role `admin`.
    """
    response = cluster.finish(_transfer(cluster, group, to))
    leads = f"the leader of {response['group']} in term {response['term']}"
    if response["leader"] == response["previous"]:
        text = f"{response['leader']} is already {leads}."
    else:
        text = f"{response['leader']} is now {leads}, after {response['previous']}."
    cluster.print_response(response, lambda: click.echo(visible(text)))


async def _transfer(cluster: Cluster, group: str | None, to: str | None) -> Mapping[str, object]:
    async with Site(cluster.connection_info) as site:
        view = await site.fetch_view()
        group = (group or GROUPS[0]) if to is None else _group_of_successor(view, to, group)
        return await site.ask(_node_to_ask(view, group), "admin.transfer_leader", {"group": group, "to": to})


def _group_of_successor(view: ClusterView[NodeView], to: str, group: str | None) -> str:
    """Returns the group that `to` will lead. Raises `CommandFailed` if it cannot take over."""
    check_known(view, [to])
    report = report_of(view, to)
    if to in view.isolated:
        raise CommandFailed(f"{to} is partitioned, so it cannot lead. {suggest('heal')} ends the partition.")
    for each in GROUPS if group is None else (group,):
        if each in report.groups:
            return each
    wanted = "any group" if group is None else f"`{group}`"
    raise BadUsage(f"{to} does not serve {wanted}. {suggest('status')} shows the nodes of each group.")


def _node_to_ask(view: ClusterView[NodeView], group: str) -> str:
    """Returns the leader if it has contact with its peers, and otherwise a node that will hear of the next leader."""
    if missing := view.lost_to_partitions().get(group):
        advice = f"{suggest('heal')} ends the partition."
        raise NoCluster(f"`{group}` has no majority without {', '.join(missing)}. {advice}")
    usable = [each.id for each in view.voters(group) if each.report_of(group) and not each.fault]
    if not usable:
        raise NoCluster(f"No voter of `{group}` is available. See {suggest('status')}.")
    leader = view.leader_of(group)
    return leader if leader in usable else usable[0]
