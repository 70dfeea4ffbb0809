"""Self-test of the simulations: plants each bug and checks that a seed catches it.

`planted/seeds.json` stores such a seed for each bug. A change of the code can alter the run of a seed, so the
self-test searches for a new seed if the stored one no longer catches its bug.
"""

import json
import os
import time
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from typing import NamedTuple

from tests.simulation.core import run as core
from tests.simulation.harness import run as whole_nodes
from tests.simulation.harness.campaign import cores
from tests.simulation.harness.forked import forked
from tests.simulation.harness.shrink import kind_of
from tests.simulation.health import run as health
from tests.simulation.planted import CORE, HEALTH, SPACE, Bug, planted
from tests.simulation.space import run as space

SEEDS_MAX = 3_000
#: The searches use other seeds than the campaigns.
FIRST_SEED = 1_000_001
STORED_SEEDS = Path(__file__).parents[1] / "planted" / "seeds.json"


class Hunt(NamedTuple):
    #: The last seed that was tried, and the number of all that were.
    seed: int
    tried: int
    #: The kind of failure that the last seed had only with the bug. Empty if no seed caught the bug.
    failure: str


def stored_seeds() -> dict[str, int]:
    """Returns the stored seed of each bug, by the bug's name."""
    return json.loads(STORED_SEEDS.read_text("utf-8"))


def failure_of(bug: Bug, seed: int, *, is_planted: bool) -> str:
    """Runs a seed with or without the bug, and returns the kind of failure, or "" if the run is clean."""
    with planted(bug) if is_planted else nullcontext():
        if bug.group == CORE:
            return kind_of(core.run_seed(seed))
        if bug.group == HEALTH:
            return kind_of(health.run_seed(seed))
        if bug.group == SPACE:
            return forked(lambda: kind_of(space.run_seed(seed)))
        return forked(lambda: kind_of(whole_nodes.run_seed(seed, group=bug.group)))


def hunt(bug: Bug, seeds: Iterable[int]) -> Hunt:
    """Tries the seeds until one fails only with the bug."""
    seed = tried = 0
    for tried, seed in enumerate(seeds, 1):
        failure = failure_of(bug, seed, is_planted=True)
        if failure and not failure_of(bug, seed, is_planted=False):
            return Hunt(seed, tried, failure)
    return Hunt(seed, tried, "")


def _timed_hunt(seeds: range, stored: dict[str, int], bug: Bug) -> tuple[Bug, Hunt, float]:
    began = sum(os.times()[:4])
    found = hunt(bug, [stored[bug.name], *seeds] if bug.name in stored else seeds)
    return bug, found, sum(os.times()[:4]) - began


def run_selftest(bugs: Sequence[Bug], seeds: range, workers: int, *, uses_stored: bool) -> int:
    """Hunts the bugs, prints a table, and returns the exit code. With `uses_stored`, the stored seed of a bug is
    tried before `seeds`, and is replaced if another seed catches the bug."""
    began, cpu_seconds, missed, replaced = time.monotonic(), 0.0, 0, 0
    stored = stored_seeds() if uses_stored else {}
    print("| bug | seed | seeds tried | CPU seconds | caught by |\n|---|---|---|---|---|")
    with get_context("fork").Pool(workers or cores()) as pool:
        for bug, (seed, tried, failure), seconds in pool.imap_unordered(partial(_timed_hunt, seeds, stored), bugs):
            cpu_seconds += seconds
            missed += not failure
            result = failure or f"MISSED {bug.symptom}"
            print(f"| {bug.name} | {seed if failure else ''} | {tried} | {seconds:.1f} | {result} |", flush=True)
            if uses_stored and failure and seed != stored.get(bug.name):
                replaced += 1
                _store(bug, seed)
    print(
        f"{len(bugs) - missed} planted bugs caught, {missed} missed; {time.monotonic() - began:.0f} s, "
        f"{cpu_seconds:.0f} s of CPU time"
    )
    if replaced:
        print(f"{replaced} bugs have a new seed. Commit {STORED_SEEDS}, so that the next run need not search.")
    return 1 if missed else 0


def _store(bug: Bug, seed: int) -> None:
    """Stores the seed at once, so that an interrupted search keeps its results."""
    STORED_SEEDS.write_text(json.dumps(stored_seeds() | {bug.name: seed}, indent=0, sort_keys=True) + "\n", "utf-8")
