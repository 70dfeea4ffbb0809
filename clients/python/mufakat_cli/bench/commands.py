"""The options of `mufakat bench`."""

from math import isfinite
from secrets import token_hex

import click

from ..connection import Cluster, with_cluster_and_json
from ..output import in_bytes
from ..values import Seconds

SERVICES = ("lock", "queue", "cache")
CLIENTS_MAX = 256
#: A payload begins with a number of 16 digits. A message has at most 1 MiB.
SIZE_BYTES_MIN, SIZE_BYTES_MAX = 16, 1_000_000
#: The limit of `--clients` times `--size`, which is about what the benchmark keeps in each service.
WORKING_SET_BYTES_MAX = 16 << 20
RATE_MIN, RATE_MAX = 0.01, 1_000_000
#: A name has at most 256 bytes, and the benchmark appends to the prefix.
PREFIX_BYTES_MAX = 200


@click.command("bench")
@click.argument("services", nargs=-1, type=click.Choice(SERVICES))
@click.option("--seconds", type=Seconds(above=True), default=10, show_default=True, help="Duration of the load.")
@click.option(
    "--clients",
    type=click.IntRange(1, CLIENTS_MAX),
    default=8,
    show_default=True,
    help="Concurrent operations for each service.",
)
@click.option(
    "--rate",
    type=click.FloatRange(RATE_MIN, RATE_MAX),
    help="Operations per second for each service. Latencies then count from the planned start. Default: no limit.",
)
@click.option(
    "--size",
    type=click.IntRange(SIZE_BYTES_MIN, SIZE_BYTES_MAX),
    default=100,
    show_default=True,
    help="Bytes of a message or value.",
)
@click.option("--prefix", default="", help="Put this before all names, for a token that is limited to a prefix.")
@with_cluster_and_json
def command(
    cluster: Cluster,
    services: tuple[str, ...],
    seconds: float,
    clients: int,
    rate: float | None,
    size: int,
    prefix: str,
) -> None:
    """Load the cluster, and verify that it loses no acknowledged write.

    Loads the given services at the same time, by default all three. One operation acquires and releases a lock; or
    sends, receives and acknowledges a message; or writes and reads a value. Failed requests count as errors.

    The run uses its own names and removes them, also after Ctrl-C. It does not load a cache that is nearly full.
    The exit code is 1 if a write was lost. With --json, prints a document every second, and then a summary.
    """
    if rate is not None and not isfinite(rate):
        raise click.BadParameter(f"{rate} is not a number.", param_hint="--rate")
    if not prefix.isprintable() or prefix.startswith((" ", "-")) or len(prefix.encode()) > PREFIX_BYTES_MAX:
        rule = f"Use up to {PREFIX_BYTES_MAX} bytes of printable text that does not begin with a space or `-`."
        raise click.BadParameter(rule, param_hint="--prefix")
    if clients * size > WORKING_SET_BYTES_MAX:
        raise click.UsageError(f"--clients times --size must be at most {in_bytes(WORKING_SET_BYTES_MAX)}.")
    # Imported late, so that `--help` stays fast.
    from .run import run_benchmark
    from .workloads.workload import Plan

    plan = Plan(
        services=tuple(each for each in SERVICES if each in services or not services),
        prefix=f"{prefix}bench-{token_hex(6)}-",
        seconds=seconds,
        clients=clients,
        rate=rate,
        size=size,
    )
    from mufakat import Client

    # The load comes from the connections that programs use.
    cluster.client = cluster.connect(Client)
    click.get_current_context().exit(cluster.run(lambda client: run_benchmark(plan, client, is_json=cluster.is_json)))
