"""Compares `common.structures.sorted_set` with `SortedList` of sortedcontainers, in the ways the services use it.

    python -m bench.costs.sorted_set

Each line gives the cost of sortedcontainers as a multiple of ours.
"""

import time
import tracemalloc
from collections.abc import Callable
from random import Random
from typing import Any

from sortedcontainers import SortedList  # type: ignore[import-untyped]  # the package has no annotations

from mufakat_server.common.structures.sorted_set import SortedSet

ITEMS = 200_000
BATCH = 1_000
ROUNDS = 5


def add_and_remove(kind: Any) -> float:
    """As for the keys of locks and cached values."""
    keys, items = [f"key:{number}" for number in Random(1).sample(range(ITEMS), ITEMS)], kind()
    began_s = time.process_time()
    for key in keys:
        items.add(key)
    for key in keys:
        items.remove(key)
    return time.process_time() - began_s


def remove_batches(kind: Any) -> float:
    """As for the expiry times of many shared holds. `SortedList` cannot remove a list of items at once."""
    items = kind(range(ITEMS))
    began_s = time.process_time()
    for start in range(0, ITEMS, BATCH):
        batch = range(start, start + BATCH)
        if kind is SortedSet:
            items.remove_all(batch)
        else:
            for item in batch:
                items.remove(item)
    return time.process_time() - began_s


def bytes_of_small_sets(kind: Any) -> float:
    """Each queue has several sets, and most of them are small."""
    tracemalloc.start()
    sets = [kind([1]) for _ in range(BATCH)]
    used_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return used_bytes / len(sets)


def main() -> None:
    costs: dict[str, Callable[[Any], float]] = {
        "time to add and remove a key": add_and_remove,
        "time to remove a batch": remove_batches,
        "memory of a set with one item": bytes_of_small_sets,
    }
    for name, cost in costs.items():
        ours, theirs = (min(cost(kind) for _ in range(ROUNDS)) for kind in (SortedSet, SortedList))
        print(f"{name}: {theirs / ours:.1f}")


if __name__ == "__main__":
    main()
