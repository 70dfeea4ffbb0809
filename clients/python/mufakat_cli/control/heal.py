"""The `mufakat heal` command, which ends requested partitions."""

from collections.abc import Sequence

import click

from ..connection import Cluster, with_cluster_and_json
from ..errors import NoCluster
from ..output import print_json, visible
from ..site import Site
from .nodes import check_known, raise_failures


@click.command("heal")
@click.argument("node_ids", metavar="[NODE]...", nargs=-1)
@with_cluster_and_json
def command(cluster: Cluster, node_ids: tuple[str, ...]) -> None:
    """End the partition or the delay of each NODE, or of all nodes. This needs no majority.

    If a node does not respond, the others are healed, and the exit code is 4. If authentication is on, this requires
    the role `admin`.
    """
    cluster.finish(_heal(cluster, [*dict.fromkeys(node_ids)]))


async def _heal(cluster: Cluster, named: Sequence[str]) -> None:
    async with Site(cluster.connection_info) as site:
        view = await site.fetch_view()
        check_known(view, named)
        chosen = named or [each.id for each in view.nodes]
        responding = [node for node in chosen if node in view.reports]
        partitioned = [node for node in responding if view.reports[node].partition]
        done, failed = await site.ask_each(partitioned, "admin.heal", {})
    healed = [node for node, response in done.items() if response["healed"]]
    unreachable = [node for node in chosen if node in view.away]
    document = {"ok": True, "healed": healed, "unreachable": unreachable}
    if not cluster.is_json:
        for node in healed:
            fault = "delay" if view.reports[node].is_slowed else "partition"
            click.echo(visible(f"The {fault} of {node} has ended."))
        if responding and not healed and not failed:
            click.echo(visible(f"There is no partition on {', '.join(responding)}."))
    for node in unreachable:
        remedy = "If it has a partition, that ends by itself or with a restart. To heal only other nodes, name them."
        failed[node] = NoCluster(f"The node {view.away[node]}. {remedy}")
    if failed:
        raise_failures(failed, document)
    if cluster.is_json:
        print_json(document)
