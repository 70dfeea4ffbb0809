"""Waits for the end of a job or a batch, and shows its progress in a terminal."""

import shutil
import sys
import time
from collections.abc import Callable
from typing import Any

import click

from ..connection import Cluster
from ..output import visible
from ..values import Seconds

#: Maximum time that the cluster lets one request wait.
WAIT_SECONDS_MAX = 3600.0
#: Time between two updates of the progress.
PROGRESS_SECONDS = 1.0

WAIT_OPTION = click.option("--wait", type=Seconds(), help="Time to wait for the end, such as 30 or 2h.")

Status = dict[str, Any]


def wait_for_end(
    cluster: Cluster, operation: str, status: Status, wait: float, describe: Callable[[Status], str], **query: Any
) -> Status:
    """Repeats a query until its subject has ended or is gone, or the time is over. Returns the last response.

    Args:
        status: the response to the query without a wait.
        describe: returns the line that shows the progress.
    """
    give_up, is_shown = time.monotonic() + wait, sys.stderr.isatty()
    step, line = PROGRESS_SECONDS if is_shown else WAIT_SECONDS_MAX, ""
    try:
        while status["ok"] and not status["ended"] and (left := give_up - time.monotonic()) > 0:
            if is_shown:
                # A line that wraps could not be overwritten.
                line = visible(describe(status))[: shutil.get_terminal_size().columns - 1].ljust(len(line))
                click.echo(f"\r{line}", nl=False, err=True)
            status = cluster.read(operation, wait=min(left, step), **query)
    finally:
        if line:
            click.echo(f"\r{' ' * len(line)}\r", nl=False, err=True)
    return status
