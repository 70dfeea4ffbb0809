"""The `mufakat partition` command, which cuts nodes off from their peers or slows them down for a limited time."""

from collections.abc import Sequence

import click
from msgspec import convert

from ..advice import suggest
from ..cluster_view import ClusterView, NodeView
from ..connection import Cluster, with_cluster_and_json
from ..errors import CommandFailed
from ..output import print_json, seconds, visible, warn
from ..reports import PartitionReport
from ..site import Site
from ..values import Seconds
from .nodes import check_known, raise_failures, report_of

#: These equal the default and the limits of `POST /admin/partition`.
PARTITION_SECONDS_DEFAULT = 60
PARTITION_SECONDS_MAX = 3_600
DELAY_MS_MAX = 2_000


@click.command("partition")
@click.argument("node_ids", metavar="NODE...", nargs=-1, required=True)
@click.option(
    "--seconds",
    "length_seconds",
    type=Seconds(above=True, most=PARTITION_SECONDS_MAX),
    default=PARTITION_SECONDS_DEFAULT,
    show_default=True,
    help="The partition ends by itself after this time, such as 90 or 5m.",
)
@click.option("--at-next-write", is_flag=True, help="Begin only when the node next sends a write to a peer.")
@click.option(
    "--delay",
    type=Seconds(above=True, most=DELAY_MS_MAX / 1000),
    help="Drop nothing, but add this time to each round trip to a peer, such as 0.15.",
)
@with_cluster_and_json
def command(
    cluster: Cluster, node_ids: tuple[str, ...], *, length_seconds: float, at_next_write: bool, delay: float | None
) -> None:
    """Cut each NODE off from all its peers, while clients still reach it. With --delay, only slow it down.

    The nodes need the setting MUFAKAT_ALLOW_PARTITIONS. If authentication is on, this requires the role `admin`.
    """
    if delay and at_next_write:
        raise click.UsageError("A delay begins at once. Give either --delay or --at-next-write.")
    named, delay_ms = [*dict.fromkeys(node_ids)], max(1, round(1000 * delay)) if delay else 0
    cluster.finish(_partition(cluster, named, length_seconds, at_next_write=at_next_write, delay_ms=delay_ms))


async def _partition(
    cluster: Cluster, node_ids: Sequence[str], length_seconds: float, *, at_next_write: bool, delay_ms: int
) -> None:
    async with Site(cluster.connection_info) as site:
        view = await site.fetch_view()
        _check(view, node_ids)
        body = {"seconds": length_seconds, "at_next_write": at_next_write, "delay_ms": delay_ms}
        done, failed = await site.ask_each(node_ids, "admin.partition", body)
    partitions = {node: convert(response["partition"], PartitionReport) for node, response in done.items()}
    losing = view.lost_to_partitions(partitions) if partitions and not delay_ms else {}
    document = {
        "ok": True,
        "partitions": {node: response["partition"] for node, response in done.items()},
        "without_majority": [*losing],
    }
    if partitions and not cluster.is_json:
        for node, partition in partitions.items():
            when = "is cut off from its peers" if partition.active else "will be cut off at its next write to a peer"
            if delay_ms:
                when = f"needs {delay_ms} ms longer for each round trip to a peer"
            click.echo(visible(f"{node} {when}."))
        fault = "delay" if delay_ms else "partition"
        click.echo(visible(f"The {fault} ends in {seconds(length_seconds)}, or with {suggest('heal')}."))
    for group, cut in losing.items():
        warn(f"`{group}` has no majority without {', '.join(cut)}, so it rejects requests during the partition.")
    if failed:
        raise_failures(failed, document)
    if cluster.is_json:
        print_json(document)


def _check(view: ClusterView[NodeView], node_ids: Sequence[str]) -> None:
    """Raises `CommandFailed` unless every node can be cut off, so that a mistake changes nothing."""
    check_known(view, node_ids)
    if disabled := [node for node in node_ids if not report_of(view, node).partitions_allowed]:
        raise CommandFailed(
            f"Partitions are disabled on {', '.join(disabled)}, so nothing was changed. On a test cluster, set "
            "MUFAKAT_ALLOW_PARTITIONS=true and restart the nodes."
        )
