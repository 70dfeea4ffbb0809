"""Prints the table of scaling laws, and exits with 1 if a law is violated."""

import argparse
import sys

from tests.simulation.scaling.dimensions import DIMENSIONS
from tests.simulation.scaling.meter import FACTOR, SIZE, Cost, measure


def cell(small: Cost, large: Cost) -> str:
    return " / ".join(f"{b / a:.2f}" if a else "-" if not b else "new" for a, b in zip(small, large, strict=True))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.scaling")
    parser.add_argument("--only", default="", help="only the dimensions whose name contains this text")
    parser.add_argument("--size", type=int, default=SIZE, help="the smaller size")
    arguments = parser.parse_args()
    sizes = f"from {arguments.size} to {arguments.size * FACTOR}"
    print(f"Growth of calls / log bytes / messages {sizes}; - means that both are 0.\n")
    print("| dimension | one operation | idle minute | exception |\n|---|---|---|---|")
    violations = []
    for dimension in (each for each in DIMENSIONS if arguments.only in each.name):
        growth = measure(dimension, arguments.size)
        print(
            f"| {dimension.name} | {cell(*growth.operation)} | {cell(*growth.idle)} | {dimension.reason} |",
            flush=True,
        )
        violations += [f"{dimension.name}: {each}" for each in growth.violations(dimension)]
    print("", *violations or ["All laws hold."], sep="\n")
    return bool(violations)


if __name__ == "__main__":
    sys.exit(main())
