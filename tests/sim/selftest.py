"""Self-test of the simulations: plants each bug and counts the seeds that are needed to catch it."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from functools import partial
from multiprocessing import get_context
from statistics import median

from tests.sim.campaign import SERIES, cores

SEEDS_MAX = 2_000
#: A worker process is replaced after this many searches, because they leave garbage behind.
HUNTS_PER_PROCESS = 5

#: Takes a bug name, a seed and `is_planted`. Returns the failure, or an empty string if the run is clean.
FailureOf = Callable[[str, int, bool], str]


def hunt(failure_of: FailureOf, name: str, series: int, seeds_max: int = SEEDS_MAX) -> tuple[int, str]:
    """Searches for a seed that fails only with the bug. Returns the number of seeds tried and the failure, or
    `(seeds_max + 1, "")` if no seed catches the bug. Each series uses different seeds."""
    first = 1_000_000 * (series + 1) + 1
    for count in range(1, seeds_max + 1):
        failure = failure_of(name, first + count - 1, True)
        if failure and not failure_of(name, first + count - 1, False):
            return count, failure
    return seeds_max + 1, ""


def _hunt(failure_of: FailureOf, seeds_max: int, job: tuple[str, int]) -> tuple[str, int, str]:
    return job[0], *hunt(failure_of, *job, seeds_max)


def run_selftest(
    failure_of: FailureOf, bugs: Mapping[str, str], *, series: int = SERIES, seeds_max: int = SEEDS_MAX,
    workers: int = 0,
) -> int:  # fmt: skip
    """Searches for all bugs, prints a table, and returns the exit code. `bugs` maps each name to its description."""
    began, missed = time.monotonic(), 0
    found: dict[str, list[tuple[int, str]]] = {name: [] for name in bugs}
    jobs = [(name, number) for name in bugs for number in range(series)]
    print("| bug | | seeds until caught: median | worst | caught by |\n|---|---|---|---|---|")
    with get_context("fork").Pool(workers or cores(), maxtasksperchild=HUNTS_PER_PROCESS) as pool:
        for name, seeds, by in pool.imap_unordered(partial(_hunt, failure_of, seeds_max), jobs):
            found[name].append((seeds, by))
            if len(found[name]) < series:
                continue
            counts, ways = zip(*found[name], strict=True)
            is_caught = all(ways)
            missed += not is_caught
            worst, by = max(counts) if is_caught else "missed", max(ways, key=ways.count)
            print(f"| {name} | {bugs[name]} | {median(counts):.0f} | {worst} | {by} |", flush=True)
    print(f"{len(bugs) - missed} planted bugs caught, {missed} missed, {time.monotonic() - began:.0f} s")
    return 1 if missed else 0
