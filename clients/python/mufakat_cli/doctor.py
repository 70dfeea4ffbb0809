"""The `mufakat doctor` command, which checks a cluster or a data directory and suggests fixes.

The cluster checks are in `mufakat_cli.findings`. The data directory checks are in the server package.
"""

import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from . import COMMANDS
from .advice import advice
from .connection import Cluster, has_server, server_hook, with_cluster_and_json
from .errors import SERVER_HINT, CommandFailed
from .output import visible

if TYPE_CHECKING:
    from .findings.finding import Finding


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
    from .findings import findings_in
    from .findings.survey import survey_of

    survey = survey_of(cluster)
    ready = {member.node for member in survey.view.replicas if member.state == "running"}
    return findings_in(survey), f"Nothing is wrong: {len(ready)} nodes respond and are ready."
