"""Sorts a large sequence on a worker thread without blocking the event loop.

`sorted` holds the GIL until it finishes, which takes a second for a million keys. This module sorts short runs, cuts
all runs at the same items, and merges the pieces between two cuts. Other threads can run between these steps.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from itertools import chain, pairwise
from typing import Any

#: Items per run. Sorting one run takes a few milliseconds.
RUN_MAX = 4096
#: The cuts are chosen from a sample that has one in this many items of each run.
SAMPLE_STEP = 64


def sorted_in_parts[Item](items: Sequence[Item], *, key: Callable[[Item], Any] | None = None) -> Iterator[list[Item]]:
    """Yields the items in sorted order, as non-empty lists of about `RUN_MAX` items. The keys must be distinct."""
    key_of: Callable[[Any], Any] = key or (lambda item: item)
    runs: list[list[Any]] = [sorted(items[at : at + RUN_MAX], key=key) for at in range(0, len(items), RUN_MAX)]
    if all(key_of(run[-1]) < key_of(following[0]) for run, following in pairwise(runs)):
        yield from runs
        return
    # Each run has its own offset. Otherwise the samples of similar runs would form clusters.
    sample = [item for number, run in enumerate(runs) for item in run[number % SAMPLE_STEP :: SAMPLE_STEP]]
    step = RUN_MAX // SAMPLE_STEP
    starts = [0] * len(runs)
    for cut in map(key_of, [*chain.from_iterable(sorted_in_parts(sample, key=key))][step::step]):
        part: list[Any] = []
        for number, run in enumerate(runs):
            start = starts[number]
            if start < len(run) and not cut < key_of(run[start]):
                starts[number] = end = bisect_right(run, cut, start, key=key)
                part += run[start:end]
        yield sorted(part, key=key)
    if part := [item for run, start in zip(runs, starts, strict=True) for item in run[start:]]:
        yield sorted(part, key=key)
