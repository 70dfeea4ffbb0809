"""Runs many seeds in parallel (a campaign) and sums up the results."""

import os
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from multiprocessing import get_context

#: A campaign ends early after this many seeds have failed.
FAILURES_MAX = 10
#: A campaign with at least this many seeds fails if one of its `common` or `rare` coverage counters is zero.
SEEDS_FOR_COMMON, SEEDS_FOR_RARE = 150, 2_000
PROGRESS_SECONDS = 60


@dataclass(slots=True)
class Outcome:
    """The result of one seed. `failure` is empty if all checks passed."""

    seed: int
    #: The command line options that repeat this run, besides the seed.
    options: str = ""
    events: int = 0
    #: Checksum of the run. Identical runs have the same digest.
    digest: int = 0
    cover: Counter[str] = field(default_factory=Counter)
    failure: str = ""
    phase: str = ""
    #: True if the only failure is that a verdict of sickness has delayed or failed requests.
    is_harm: bool = False
    #: The stack trace of the failure, and the last events before it.
    detail: str = ""
    story: list[str] = field(default_factory=list)


def cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def report_campaign(
    run_seed: Callable[[int], Outcome],
    seeds: range,
    *,
    common: Sequence[str],
    rare: Sequence[str] = (),
    workers: int,
    coverage: bool,
    on_failure: Callable[[Outcome], None],
    seeds_per_process: int | None = None,
    majority: tuple[str, str] | None = None,
    known_harms: Mapping[int, str] | None = None,
) -> int:
    """Runs the seeds, prints a summary, and returns the exit code. `majority` names two coverage counters. The first
    must be more than half of their sum.

    `known_harms` has a cause by seed. Such a seed may show a harm, but no other failure. If it passes, the summary
    says so. That is no failure, because any change of the code shifts the timing, and can hide a cause that remains.
    """
    began, cover, known_harms = time.monotonic(), Counter[str](), known_harms or {}
    notes = []
    count = failed = events = digest = cpu_seconds = 0
    shown = began
    with get_context("fork").Pool(workers or cores(), maxtasksperchild=seeds_per_process) as pool:
        for outcome, seconds in pool.imap_unordered(partial(_timed, run_seed), seeds):
            count, events, cpu_seconds = count + 1, events + outcome.events, cpu_seconds + seconds
            digest ^= outcome.digest
            cover.update(outcome.cover)
            if time.monotonic() >= shown + PROGRESS_SECONDS:
                shown = time.monotonic()
                print(f"  {count} of {len(seeds)} seeds after {shown - began:.0f} s", flush=True)
            if (cause := known_harms.get(outcome.seed)) and (outcome.is_harm or not outcome.failure):
                result = outcome.failure or "it did not occur; remove the seed from the list if the cause is fixed"
                notes.append(f"seed {outcome.seed} has a known harm: {result}. {cause}")
            elif outcome.failure:
                on_failure(outcome)
                failed += 1
                if failed == FAILURES_MAX:
                    break
    if coverage:
        for name in sorted({*cover, *common, *rare}):
            print(f"  {cover[name]:>9}  {name}")
    print(
        f"{count} seeds from {seeds.start}: {failed} failed; {events} events, digest {digest:08x}; "
        f"{time.monotonic() - began:.0f} s, {cpu_seconds:.1f} s of CPU time"
    )
    for note in notes:
        print(note)
    wanted = {*(common if count >= SEEDS_FOR_COMMON else ()), *(rare if count >= SEEDS_FOR_RARE else ())}
    missing = sorted(name for name in wanted if not cover[name])
    if missing:
        print("never occurred: " + "; ".join(missing))
    is_minority = False
    if majority:
        most, rest = (cover[name] for name in majority)
        is_minority = most <= rest and count >= SEEDS_FOR_COMMON
        print(f"{majority[0]}: {most} of {most + rest}, {most / max(1, most + rest):.0%}" + ", too few" * is_minority)
    return 1 if failed or missing or is_minority else 0


def _timed(run_seed: Callable[[int], Outcome], seed: int) -> tuple[Outcome, float]:
    """Also counts the processor time of the processes that the seed forks."""
    began = sum(os.times()[:4])
    return run_seed(seed), sum(os.times()[:4]) - began
