"""Lets a Redis command loop over many items, or sort them, without blocking the node.

A command reports its work to `StagedChanges.spend`, in *steps* of about 0.1 us, and `spend` pauses regularly.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from heapq import merge
from itertools import chain, islice
from typing import Any

from .changes import StagedChanges

#: The steps for one turn of a simple loop, and the bytes that are copied or hashed in one step.
ITEM_STEPS, STEP_BYTES = 10, 64
#: The number of items that are handled together, and the number that is sorted without a pause.
CHUNK_ITEMS, SORTED_ITEMS = 512, 8192
#: Longer strings in total are handled one by one.
CHUNK_BYTES = 1 << 20


def chunks[Item](staged: StagedChanges, items: Iterable[Item], size: int = 0) -> Iterator[list[Item]]:
    """Yields the items in lists of `size`, by default `CHUNK_ITEMS`. May pause before each list."""
    rest = iter(items)
    while chunk := [*islice(rest, size or CHUNK_ITEMS)]:
        staged.spend(ITEM_STEPS * len(chunk))
        yield chunk


def paced[Item](staged: StagedChanges, items: Collection[Item]) -> Iterable[Item]:
    """Returns the items for one loop, which may pause between them."""
    if len(items) > CHUNK_ITEMS:
        return chain.from_iterable(chunks(staged, items))
    staged.spend(ITEM_STEPS * len(items))
    return items


def paced_strings(staged: StagedChanges, strings: Collection[bytes]) -> Iterable[bytes]:
    """Works like `paced`, for a loop that copies or hashes strings of any length."""
    if len(strings) > CHUNK_ITEMS:
        parts = chunks(staged, strings)
    elif (size := sum(map(len, strings))) > CHUNK_BYTES and len(strings) > 1:
        parts = chunks(staged, strings, 1)
    else:
        staged.spend(ITEM_STEPS * len(strings) + size // STEP_BYTES)
        return strings
    return chain.from_iterable(map(partial(paced_strings, staged), parts))


def paced_dict(staged: StagedChanges, words: Sequence[bytes]) -> dict[bytes, bytes]:
    """Converts `key value key value ...` to a dict. If a key appears twice, its last value wins."""
    rest = iter(paced_strings(staged, words))
    return dict(zip(rest, rest, strict=True))


def ordered(staged: StagedChanges, items: Collection[Any]) -> list[Any]:
    """Works like `sorted`, with pauses."""
    if len(items) <= SORTED_ITEMS:
        return sorted(paced(staged, items))
    runs = [*map(sorted, chunks(staged, items, SORTED_ITEMS))]
    return [*chain.from_iterable(chunks(staged, merge(*runs)))]
