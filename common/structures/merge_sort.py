"""Sorts a large sequence on a worker thread without blocking the event loop.

`sorted` holds the GIL until it finishes, which takes a second for a million keys. This module sorts short runs and
merges them, so other threads can run in between.
"""

import heapq
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

Item = TypeVar("Item")

#: Items per run. Sorting one run takes a few milliseconds.
RUN_MAX = 8192


def sorted_in_runs(items: Sequence[Item], *, key: Callable[[Item], Any]) -> Iterator[Item]:
    """Returns an iterator over the items, sorted by `key`."""
    runs = [sorted(items[start : start + RUN_MAX], key=key) for start in range(0, len(items), RUN_MAX)]
    return heapq.merge(*runs, key=key)
