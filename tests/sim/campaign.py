"""Runs many seeds in parallel (a campaign) and sums up the results. Used by tests/sim and tests/simulation."""

from __future__ import annotations

import argparse
import os
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from multiprocessing import get_context
from typing import Any

#: Number of independent searches for each planted bug.
SERIES = 5
#: A campaign ends early after this many seeds have failed.
FAILURES_MAX = 10
#: A campaign with at least this many seeds fails if a required coverage counter is zero.
SEEDS_FOR_COVERAGE = 2_000


@dataclass(slots=True)
class Outcome:
    """The result of one seed. `failure` is empty if all checks passed."""

    seed: int
    events: int = 0
    failure: str = ""
    detail: str = ""
    phase: str = ""
    cover: Counter[str] = field(default_factory=Counter)


@dataclass(slots=True)
class Summary:
    seeds: int = 0
    events: int = 0
    #: CPU time of all runs.
    busy_seconds: float = 0.0
    failures: list[Outcome] = field(default_factory=list)
    cover: Counter[str] = field(default_factory=Counter)


def cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def run_campaign(
    run_seed: Callable[[int], Outcome], seeds: Iterable[int], *, workers: int = 0,
    seeds_per_process: int | None = None, on_failure: Callable[[Any], None] = lambda outcome: None,
) -> Summary:  # fmt: skip
    """Runs the seeds on all CPU cores, and stops early after `FAILURES_MAX` failures."""
    summary = Summary()
    with get_context("fork").Pool(workers or cores(), maxtasksperchild=seeds_per_process) as pool:
        for outcome, seconds in pool.imap_unordered(partial(_timed, run_seed), seeds):
            summary.seeds += 1
            summary.events += outcome.events
            summary.busy_seconds += seconds
            summary.cover.update(outcome.cover)
            if outcome.failure:
                summary.failures.append(outcome)
                on_failure(outcome)
                if len(summary.failures) >= FAILURES_MAX:
                    break
    return summary


def _timed(run_seed: Callable[[int], Outcome], seed: int) -> tuple[Outcome, float]:
    began = time.process_time()
    return run_seed(seed), time.process_time() - began


# Command line


def new_parser(prog: str, *, seeds: int) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=prog)
    parser.add_argument("--seeds", type=int, default=seeds, help="how many seeds to run")
    parser.add_argument("--seed", type=int, default=1, help="the first one")
    parser.add_argument("--workers", type=int, default=0, help="processes; all cores where not given")
    parser.add_argument("--coverage", action="store_true", help="print how often each thing occurred")
    parser.add_argument("--selftest", action="store_true", help="plant bugs and count seeds until caught")
    parser.add_argument("--bug", action="append", default=[], help="with --selftest: only this one")
    parser.add_argument("--series", type=int, default=SERIES, help="with --selftest: hunts for each bug")
    return parser


def report_campaign(
    run_seed: Callable[[int], Outcome], arguments: argparse.Namespace, wanted: Iterable[str], *,
    seeds_per_process: int | None = None, on_failure: Callable[[Any], None],
) -> int:  # fmt: skip
    """Runs the requested seeds, prints a summary, and returns the exit code. In a long campaign, the coverage
    counters in `wanted` must not stay at zero."""
    began, first = time.monotonic(), arguments.seed
    summary = run_campaign(
        run_seed, range(first, first + arguments.seeds), workers=arguments.workers,
        seeds_per_process=seeds_per_process, on_failure=on_failure,
    )  # fmt: skip
    if arguments.coverage:
        print_coverage(summary.cover, wanted)
    print(
        f"{summary.seeds} seeds from {first}: {len(summary.failures)} failed; {summary.events} events, "
        f"{summary.events / max(0.001, summary.busy_seconds):.0f} a second on one core, "
        f"{time.monotonic() - began:.0f} s on {cores()} cores"
    )
    missing = [name for name in wanted if not summary.cover[name]] if summary.seeds >= SEEDS_FOR_COVERAGE else []
    if missing:
        print("never occurred: " + "; ".join(missing))
    return 1 if summary.failures or missing else 0


def print_coverage(cover: Counter[str], wanted: Iterable[str]) -> None:
    for name in sorted({*cover, *wanted}):
        print(f"  {cover[name]:>9}  {name}")
