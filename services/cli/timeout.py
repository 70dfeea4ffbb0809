"""Declares the option `--timeout` of the commands that wait for nodes."""

from math import inf

import click


def _check(context: click.Context, parameter: click.Parameter, seconds: float | None) -> float | None:
    # `click.FloatRange` would accept "nan".
    if seconds is not None and not 0 < seconds < inf:
        raise click.BadParameter("give a number of seconds above 0.")
    return seconds


TIMEOUT = click.option(
    "--timeout",
    "timeout_seconds",
    type=float,
    metavar="SECONDS",
    callback=_check,
    help="Time limit for each wait for started nodes. Default: wait as long as they make progress; for `restore`, "
    "90 s plus time to load the backup.",
)
