"""The `mufakat doctor` command, which checks a cluster or a data directory and suggests fixes.

The cluster checks are in `mufakat_cli.findings`. The data directory checks are in the server package.
"""

import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from . import COMMANDS
from .advice import advice
from .connection import Cluster, has_server, server_hook, with_cluster_and_json
from .errors import SERVER_HINT, CommandFailed
from .output import visible

if TYPE_CHECKING:
    from .findings import Finding

#: Maximum number of queues and of schedules that are checked. No cluster can have more.
QUEUES_MAX = SCHEDULES_MAX = 100_000


@click.command("doctor")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    help="Check this data directory instead. Its node may be stopped. Requires the package mufakat-server.",
)
@with_cluster_and_json
def command(cluster: Cluster, data_dir: Path | None) -> None:
    """Find problems in a cluster and suggest fixes. The exit code is 1 if there is a problem."""
    if data_dir is None:
        found, well = _check_cluster(cluster)
    elif examine := server_hook("examine"):
        found, well = examine.load()(data_dir), f"Nothing is wrong with {data_dir}."
    else:
        raise CommandFailed(f"Checking a data directory requires {SERVER_HINT}")
    document = {"ok": not found, "findings": [{"what": each.what, "advice": each.advice} for each in found]}

    def show() -> None:
        for each in found:
            click.echo(visible(f"- {advice(each.what, each.names)}"))
            if each.advice:
                click.echo(visible(f"  {advice(each.advice, each.names)}"))
        advised = {name for each in found for name in re.findall(r"`mufakat ([a-z-]+)", each.advice)}
        if not has_server() and (missing := sorted(advised - COMMANDS.keys())):
            click.echo(f"Run these commands on the nodes' host, which has the server package: {', '.join(missing)}.")
        if not found:
            click.echo(visible(well))

    cluster.print_response(document, show)
    sys.exit(1 if found else 0)


def _check_cluster(cluster: Cluster) -> tuple[list[Finding], str]:
    """Returns the problems of the cluster, and the message to print if there are no problems."""
    # Imported late, so that `--help` stays fast.
    from .findings import findings_of, is_cache_ready
    from .queue.schedules import PAGE_MAX as SCHEDULES_PAGE_MAX
    from .site import NodeResponses, Site, view_of

    async def ask() -> tuple[list[NodeResponses], tuple[str, ...]]:
        async with Site(cluster.connection_info) as site:
            status, elections = await site.ask_all("node.status", "node.elections")
            limits: NodeResponses = {}
            # Only an admin may read the limits.
            with suppress(CommandFailed):
                (limits,) = await site.ask_all("admin.limits")
            eviction: NodeResponses = {}
            if is_cache_ready(status):
                with suppress(CommandFailed):
                    (eviction,) = await site.ask_all("cache.eviction")
            return [status, elections, limits, eviction], site.groups

    (status, elections, limits, eviction), groups = cluster.finish(ask())
    queues: list[Mapping[str, Any]] = []
    schedules: list[Mapping[str, Any]] = []
    # If the queue group is unavailable, skip its checks. The other findings explain the cause.
    with suppress(CommandFailed):
        queues = cluster.read_pages("queue.list", "queues", QUEUES_MAX)["queues"]
        if any(queue.get("skipped_runs_total") for queue in queues):
            listed = cluster.read_pages("queue.schedules", "schedules", SCHEDULES_MAX, page_max=SCHEDULES_PAGE_MAX)
            schedules = listed["schedules"]
    addresses = cluster.connection_info.addresses
    found = findings_of(status, elections, queues, addresses, groups, limits, schedules, eviction)
    ready = {member.node for member in view_of(status).replicas if member.state == "running"}
    return found, f"Nothing is wrong: {len(ready)} nodes respond and are ready."
