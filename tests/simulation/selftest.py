"""Self-test of the simulations: plants each bug and counts the seeds that are needed to catch it."""

import os
import time
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from multiprocessing import get_context

from tests.simulation import run as whole_nodes
from tests.simulation.campaign import cores
from tests.simulation.core import run as core
from tests.simulation.forked import forked
from tests.simulation.planted import CORE, Bug, planted
from tests.simulation.shrink import kind_of

SEEDS_MAX = 3_000
#: The searches use other seeds than the campaigns.
FIRST_SEED = 1_000_001


def failure_of(bug: Bug, seed: int, *, is_planted: bool) -> str:
    """Runs a seed with or without the bug, and returns the kind of failure, or "" if the run is clean."""
    with planted(bug) if is_planted else nullcontext():
        if bug.group == CORE:
            return kind_of(core.run_seed(seed))
        return forked(lambda: kind_of(whole_nodes.run_seed(seed, group=bug.group)))


def hunt(bug: Bug, seeds: range = range(FIRST_SEED, FIRST_SEED + SEEDS_MAX)) -> tuple[int, str]:
    """Searches for a seed that fails only with the bug. Returns the number of seeds tried and the failure, which is
    empty if no seed catches the bug."""
    for count, seed in enumerate(seeds, 1):
        failure = failure_of(bug, seed, is_planted=True)
        if failure and not failure_of(bug, seed, is_planted=False):
            return count, failure
    return len(seeds), ""


def _timed_hunt(seeds: range, bug: Bug) -> tuple[Bug, int, str, float]:
    began = sum(os.times()[:4])
    return bug, *hunt(bug, seeds), sum(os.times()[:4]) - began


def run_selftest(bugs: Sequence[Bug], seeds: range, workers: int) -> int:
    """Searches for the bugs, prints a table, and returns the exit code."""
    began, cpu_seconds, missed = time.monotonic(), 0.0, 0
    print("| bug | seeds | CPU seconds | caught by |\n|---|---|---|---|")
    with get_context("fork").Pool(workers or cores()) as pool:
        for bug, count, failure, seconds in pool.imap_unordered(partial(_timed_hunt, seeds), bugs):
            cpu_seconds += seconds
            missed += not failure
            print(f"| {bug.name} | {count} | {seconds:.1f} | {failure or f'MISSED {bug.symptom}'} |", flush=True)
    print(
        f"{len(bugs) - missed} planted bugs caught, {missed} missed; {time.monotonic() - began:.0f} s, "
        f"{cpu_seconds:.0f} s of CPU time"
    )
    return 1 if missed else 0
