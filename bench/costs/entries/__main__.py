"""Prints the CPU time of the most expensive log entries. The package docstring describes the cases."""

import argparse
import gc
import sys

from bench.costs.entries import CASES

#: Time limit for one entry on the reference host that the docs describe.
SECONDS_MAX = 0.025


def main() -> int:
    """Returns exit status 1 if an entry exceeds the time limit."""
    parser = argparse.ArgumentParser(description="CPU time of the most expensive log entry of each command")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only cases that contain this text")
    only = parser.parse_args().only
    print(f"{'CPU ms':>8} {'following':>9} {'work':>7}  entry")
    is_slow = False
    for case in CASES:
        if only not in case.what:
            continue
        cost = case.measure()
        gc.unfreeze()
        is_slow = is_slow or cost.seconds > SECONDS_MAX
        print(f"{cost.seconds * 1000:8.1f} {cost.following:9,} {cost.work:7,}  {case.what}", flush=True)
    return int(is_slow)


if __name__ == "__main__":
    sys.exit(main())
