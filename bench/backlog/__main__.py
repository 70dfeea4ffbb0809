"""Checks the targets for a queue backlog and for a large cache on real local nodes.

    python -m bench.backlog [PART...] [--mib 100]     (`make bench-backlog PART=large MIB=100`)

The exit status is 1 if a target is missed or cannot be measured.
"""

import argparse
import traceback

from bench.backlog import cache, drained, large, million, rates, table
from bench.backlog.figures import Figures
from bench.program import run_program

PARTS = {
    "table": table.measure,
    "large": large.measure,
    "million": million.measure,
    "cycle": rates.measure,
    "cache": cache.measure,
    "drained": drained.measure,
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.backlog", description=__doc__.splitlines()[0])
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)}; default: table")
    parser.add_argument("--mib", type=int, help="size of the data; the targets are meant for the default sizes")
    options = parser.parse_args()
    if unknown := [name for name in options.parts if name not in PARTS]:
        parser.error(f"`{unknown[0]}` is no part. Choose from {', '.join(PARTS)}.")
    if options.mib is not None and options.mib < 1:
        parser.error("--mib must be at least 1.")
    is_any_missed = False
    for name in options.parts or ["table"]:
        figures = Figures()
        try:
            PARTS[name](figures, options.mib)
        except Exception as error:
            # A run takes minutes, so the figures before the failure are still shown.
            traceback.print_exc()
            figures.check("the part runs to its end", repr(error), "yes", is_reached=False)
        size = f", with MIB={options.mib}" if options.mib else ""
        print(f"\nPart `{name}`{size}:\n\n{figures.table()}\n", flush=True)
        is_any_missed |= figures.is_any_missed
    return int(is_any_missed)


if __name__ == "__main__":
    run_program(main)
