"""Shrinks a failing seed by removing faults and clients, as long as it fails in the same way."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from textwrap import shorten

from tests.simulation.harness.forked import forked
from tests.simulation.harness.plan import Plan
from tests.simulation.harness.run import Outcome, Skipped, run_seed

KIND_LENGTH_MAX = 60
_VARYING = re.compile(r"[0-9]+(\.[0-9]+)*|'[^']*'|\([^)]*\)")


def kind_of(outcome: Outcome) -> str:
    """Returns the failure message without the details that differ between runs."""
    return shorten(_VARYING.sub("…", outcome.failure.partition("\n")[0]), KIND_LENGTH_MAX, placeholder=" …")


def shrink(seed: int, tell: Callable[[str], None] = print, group: str = "") -> Outcome:
    """Returns the outcome of the smallest failing run that was found. The seed must fail."""
    least = forked(lambda: run_seed(seed, group=group))
    assert least.failure, f"seed {seed} does not fail"
    kind = kind_of(least)
    plan = Plan(seed, group)
    goes_on = True
    while goes_on:
        goes_on = False
        for candidate in _candidates(plan.all_clients, least.faults, least.left_out):
            outcome = forked(partial(run_seed, seed, candidate, group))
            if kind_of(outcome) == kind:
                least, goes_on = outcome, True
                tell(f"still fails without {len(candidate.faults)} faults and {len(candidate.clients)} clients")
                break
    return least


def _candidates(clients: int, faults: int, left_out: Skipped) -> Iterator[Skipped]:
    """Yields smaller runs, which skip half of the faults or clients at first, and finally a single one."""
    for group in _groups([number for number in range(faults) if number not in left_out.faults]):
        yield Skipped(left_out.faults | group, left_out.clients)
    for group in _groups([number for number in range(clients) if number not in left_out.clients]):
        yield Skipped(left_out.faults, left_out.clients | group)


def _groups(numbers: list[int]) -> Iterator[frozenset[int]]:
    size = len(numbers)
    while size > 1:
        size = size // 2
        for start in range(0, len(numbers), size):
            yield frozenset(numbers[start : start + size])
    if len(numbers) == 1:
        yield frozenset(numbers)
