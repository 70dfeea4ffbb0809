"""A measurement that has several parts, each of which may be run alone."""

import argparse
from collections.abc import Awaitable, Callable

from bench.host import StolenTime
from bench.systems.mufakat import Mufakat
from bench.users import Address
from mufakat_server.common.runtime import run

#: Prints what it finds at the nodes of a cluster. The number: seconds for each of its loads.
Part = Callable[[tuple[Address, ...], float], Awaitable[None]]


def measure_parts(text: str, *parts: Part, seconds: float) -> int:
    """Run all parts, or the one that the command line names, on three nodes with all three services.

    Args:
        text: its first line says what is measured.
        seconds: unless the command line says otherwise.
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
