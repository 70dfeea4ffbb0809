"""Command-line runner for a benchmark with several parts that can also run separately."""

import argparse
from collections.abc import Awaitable, Callable

from bench.steal_time import StolenTime
from bench.systems.mufakat import Mufakat
from bench.users import Address
from mufakat_server.common.runtime import run

#: A part takes the node addresses and the duration of each load in seconds, and prints its results.
Part = Callable[[tuple[Address, ...], float], Awaitable[None]]


def measure_parts(text: str, *parts: Part, seconds: float) -> int:
    """Runs all parts, or the part selected with `--only`, against three nodes with all services.

    Args:
        text: The benchmark's docstring. Its first line becomes the `--help` description.
        seconds: The default of `--seconds`.
    """
    by_name = {part.__name__: part for part in parts}
    parser = argparse.ArgumentParser(description=text.splitlines()[0])
    parser.add_argument("--only", default="", choices=by_name)
    parser.add_argument("--seconds", type=float, default=seconds)
    options = parser.parse_args()

    async def measure(nodes: tuple[Address, ...]) -> None:
        stolen = StolenTime()
        for name, part in by_name.items():
            if options.only in ("", name):
                await part(nodes, options.seconds)
        print(stolen.sentence())

    with Mufakat().running(3) as nodes:
        run(measure(nodes))
    return 0
