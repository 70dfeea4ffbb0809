"""The `mufakat partition` command, which cuts nodes off from their peers for a limited time."""

from collections.abc import Sequence

import click
from msgspec import convert, structs

from ..advice import suggest
from ..cluster_view import ClusterView, NodeView
from ..connection import Cluster, with_cluster_and_json
from ..errors import CommandFailed
from ..output import print_json, seconds, visible, warn
from ..reports import PartitionReport
from ..site import Site
from .nodes import check_known, check_release, raise_failures

#: These equal the default and the limit of `POST /admin/partition`.
PARTITION_SECONDS_DEFAULT = 60
PARTITION_SECONDS_MAX = 3_600


@click.command("partition")
@click.argument("node_ids", metavar="NODE...", nargs=-1, required=True)
@click.option(
    "--seconds",
    "length_seconds",
    type=click.IntRange(1, PARTITION_SECONDS_MAX),
    metavar="N",
    default=PARTITION_SECONDS_DEFAULT,
    show_default=True,
    help="The partition ends by itself this many seconds from now.",
)
@click.option("--at-next-write", is_flag=True, help="Begin only when the node next sends a write to a peer.")
@with_cluster_and_json
def command(cluster: Cluster, node_ids: tuple[str, ...], *, length_seconds: int, at_next_write: bool) -> None:
    """Cut each NODE off from all its peers, while clients still reach it.

    The nodes need the setting MUFAKAT_ALLOW_PARTITIONS. If authentication is on, this requires the role `admin`.
    """
    cluster.finish(_partition(cluster, [*dict.fromkeys(node_ids)], length_seconds, at_next_write=at_next_write))


async def _partition(cluster: Cluster, node_ids: Sequence[str], length_seconds: int, *, at_next_write: bool) -> None:
    async with Site(cluster.connection_info) as site:
        view = await site.fetch_view()
        _check(view, node_ids)
        body = {"seconds": length_seconds, "at_next_write": at_next_write}
        done, failed = await site.ask_each(node_ids, "admin.partition", body)
    partitions = {node: convert(response["partition"], PartitionReport) for node, response in done.items()}
    losing = view.lost_to_partitions(partitions) if partitions else {}
    document = {
        "ok": True,
        "partitions": {node: structs.asdict(each) for node, each in partitions.items()},
        "without_majority": [*losing],
    }
    if partitions and not cluster.is_json:
        for node, partition in partitions.items():
            when = "is cut off from its peers" if partition.active else "will be cut off at its next write to a peer"
            click.echo(visible(f"{node} {when}."))
        click.echo(visible(f"The partition ends in {seconds(length_seconds)}, or with {suggest('heal')}."))
    for group, cut in losing.items():
        warn(f"`{group}` has no majority without {', '.join(cut)}, so it rejects requests during the partition.")
    if failed:
        raise_failures(failed, document)
    if cluster.is_json:
        print_json(document)


def _check(view: ClusterView[NodeView], node_ids: Sequence[str]) -> None:
    """Raises `CommandFailed` unless every node can be cut off, so that a mistake changes nothing."""
    check_known(view, node_ids)
    for node in node_ids:
        check_release(view, node)
    if disabled := [node for node in node_ids if not view.reports[node].partitions_allowed]:
        raise CommandFailed(
            f"Partitions are disabled on {', '.join(disabled)}, so nothing was changed. On a test cluster, set "
            "MUFAKAT_ALLOW_PARTITIONS=true and restart the nodes."
        )
