"""The `mufakat heal` command, which ends requested partitions."""

from collections.abc import Sequence

import click

from ..connection import Cluster, with_cluster_and_json
from ..errors import NoCluster
from ..output import print_json, visible, warn
from .nodes import nodes_of, raise_failures


@click.command("heal")
@click.argument("node_ids", metavar="[NODE]...", nargs=-1)
@with_cluster_and_json
def command(cluster: Cluster, node_ids: tuple[str, ...]) -> None:
    """End the partition of each NODE, or of all nodes. This needs no majority.

    A node that does not respond is an error only if you name it. If authentication is on, this requires the role
    `admin`.
    """
    cluster.finish(_heal(cluster, [*dict.fromkeys(node_ids)]))


async def _heal(cluster: Cluster, named: Sequence[str]) -> None:
    async with nodes_of(cluster) as nodes:
        nodes.check_known(named)
        chosen = named or [*nodes.status]
        responding = [node for node in chosen if node in nodes.reports]
        # This also skips the nodes of older releases, which lack the operation.
        partitioned = [node for node in responding if nodes.reports[node].partition]
        done, failed = await nodes.ask_each(partitioned, "admin.heal", {})
    healed = [node for node, response in done.items() if response["healed"]]
    unreachable = [node for node in chosen if node in nodes.away]
    document = {"ok": True, "healed": healed, "unreachable": unreachable}
    if not cluster.is_json:
        for node in healed:
            click.echo(visible(f"The partition of {node} has ended."))
        if responding and not healed and not failed:
            click.echo(visible(f"There is no partition on {', '.join(responding)}."))
    for node in unreachable:
        problem = f"{nodes.away[node]}. If it has a partition, that ends by itself or with a restart."
        if named:
            failed[node] = NoCluster(f"The node {problem}")
        else:
            warn(f"{node} {problem}")
    if failed:
        raise_failures(failed, document)
    if cluster.is_json:
        print_json(document)
