"""`mufakat doctor`: asks a site, or looks at a data directory, and says what is wrong and what to do.

What counts as wrong is in `mufakat_cli.findings`. Data directories are the server's: where it is installed, it looks
at them.
"""

import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from mufakat_cli.asking import GROUP, Cluster, asks
from mufakat_cli.errors import CommandFailed
from mufakat_cli.showing import visible

if TYPE_CHECKING:
    from mufakat_cli.findings import Finding

#: Queues that are looked at.
QUEUES_MAX = 10_000


@click.command("doctor")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    help="Look at this data directory instead, whose node need not run. This needs the server's distribution.",
)
@asks
def command(cluster: Cluster, data_dir: Path | None) -> None:
    """Say what is wrong with a cluster, and what to do about it. The exit code is 1 if something is."""
    if data_dir is not None:
        found, well = _examine()(data_dir), f"Nothing is wrong with {data_dir}."
    else:
        found, well = _look(cluster)
    document = {"ok": not found, "findings": [{"what": each.what, "advice": each.advice} for each in found]}

    def show() -> None:
        for each in found:
            click.echo(visible(f"- {each.what}"))
            if each.advice:
                click.echo(visible(f"  {each.advice}"))
        if not found:
            click.echo(visible(well))

    cluster.tell(document, show)
    sys.exit(1 if found else 0)


def _look(cluster: Cluster) -> "tuple[list[Finding], str]":
    """What is wrong with a site, and what to say where nothing is."""
    # Imported here: it takes a moment, and help needs none of it.
    from mufakat_cli.findings import findings_of
    from mufakat_cli.site import Site, Told

    async def ask() -> tuple[list[Told], tuple[str, ...]]:
        async with Site(cluster.where) as site:
            return await site.ask_all("node.status", "node.elections"), site.groups

    (status, elections), groups = cluster.finish(ask())
    try:
        queues: list[Mapping[str, Any]] = cluster.listed("queue.list", "queues", QUEUES_MAX)["queues"]
    except CommandFailed:
        # Why nobody answers for the queues is among the findings.
        queues = []
    found = findings_of(status, elections, queues, cluster.where.addresses, groups)
    return found, f"Nothing is wrong: {len(status)} nodes answer and are ready."


def _examine() -> "Callable[[Path], list[Finding]]":
    """What looks at data directories. Raises: Ended: it is not installed."""
    from importlib.metadata import entry_points

    for each in entry_points(group=GROUP, name="examine"):
        found: Callable[[Path], list[Finding]] = each.load()
        return found
    raise CommandFailed("Data directories are the server's. To look at one: pip install mufakat-server")
