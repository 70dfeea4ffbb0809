"""Searches the model of the cache's read leases with Spin. tests/lease_model/README.md describes the searches."""

import argparse
import os
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from bench.program import interrupt_on_signals

from . import spin
from .searches import BOUNDS, SEARCHES, Search
from .spin import Outcome, Result, SearchFailed


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser("python -m tests.lease_model", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"the searches to run (all): {', '.join(SEARCHES)}")
    parser.add_argument(
        "--trail", action="store_true", help="also print the steps to each expected stale read or goal"
    )
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.names if name not in SEARCHES]:
        parser.error(f"there is no search `{unknown[0]}`; --help lists the searches")
    if missing := " ".join(spin.missing_tools()):
        parser.error(f"these programs are missing: {missing}. On Debian or Ubuntu, run `apt-get install {missing}`.")

    names = list(dict.fromkeys(options.names or SEARCHES))
    started_s, states, failed = _cpu_seconds(), 0, []
    for number, name in enumerate(names, 1):
        print(f"[{number:2}/{len(names)}] {SEARCHES[name].title:54}", end="", flush=True)
        result = _check(SEARCHES[name], shows_trail=options.trail)
        if result is None:
            failed.append(name)
        elif name in BOUNDS:
            states += result.states
    if states:
        print(f"The complete searches with all rules have {states:,} states in total.")
    verdict = f"FAILED: {' '.join(failed)}" if failed else "All results are as expected"
    print(f"{verdict} ({_cpu_seconds() - started_s:.0f} s of CPU time).")
    return 1 if failed else 0


def _check(search: Search, *, shows_trail: bool) -> Result | None:
    """Runs a search and prints its result. Returns None unless the result is the expected one."""
    started_s = _cpu_seconds()
    with tempfile.TemporaryDirectory(prefix="lease_model_") as folder:
        try:
            result = spin.search(Path(folder), search.macros)
            print(f"{result.outcome.value:14}{result.states:11,} states {_cpu_seconds() - started_s:4.0f} s")
            is_expected = result.outcome is search.expected
            if not is_expected:
                print(f"FAILED: the expected result is `{search.expected.value}`.")
            if result.outcome is not Outcome.COMPLETE and (shows_trail or not is_expected):
                print(*(f"    {event}" for event in spin.trail(Path(folder))), sep="\n")
        except SearchFailed as error:
            print(f"FAILED: {error}")
            return None
    return result if is_expected else None


def _cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


if __name__ == "__main__":
    interrupt_on_signals()
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
