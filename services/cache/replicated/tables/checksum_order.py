"""Orders the keys of the cache by their checksums, for Redis's `SCAN`.

A `SCAN` cursor is a number, so it cannot name the next key. Instead, the cursor contains that key's checksum. A
checksum marks the same position on every node, even while keys are added and removed. Snapshots do not store this
order, because it can be rebuilt from the keys.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import partial
from zlib import crc32

#: All checksums are less than this number.
CHECKSUMS = 1 << 32
#: Keys are grouped into 4,096 buckets, by dropping this many low bits of the checksum. The buckets keep the lists
#: short: with a million keys, an insertion or removal shifts only about a hundred list items.
BUCKET_BITS = 20


class ChecksumOrder:
    __slots__ = ("_buckets",)

    def __init__(self) -> None:
        #: High bits of the checksum -> (sorted checksums, their keys in the same order). No bucket is empty.
        self._buckets: dict[int, tuple[array[int], list[str]]] = {}

    def add(self, key: str) -> None:
        """Adds a key, which must be new."""
        checksum = crc32(key.encode())
        bucket = self._buckets.get(checksum >> BUCKET_BITS)
        if bucket is None:
            bucket = self._buckets[checksum >> BUCKET_BITS] = (array("I"), [])
        checksums, keys = bucket
        at = bisect_right(checksums, checksum)
        checksums.insert(at, checksum)
        keys.insert(at, key)

    def restore(self, keys: Iterable[str]) -> None:
        """Fills an empty order with distinct keys."""
        buckets: defaultdict[int, tuple[array[int], list[str]]] = defaultdict(lambda: (array("I"), []))
        for key in keys:
            checksum = crc32(key.encode())
            checksums, names = buckets[checksum >> BUCKET_BITS]
            checksums.append(checksum)
            names.append(key)
        for checksums, names in buckets.values():
            # `sort` asks for the sort keys in list order. Computing them again would miss the CPU cache for each key.
            names.sort(key=partial(next, iter(checksums)))
            checksums[:] = array("I", sorted(checksums))
        self._buckets.update(buckets)

    def remove(self, key: str) -> None:
        """Removes a key, which must be present."""
        checksum = crc32(key.encode())
        checksums, keys = self._buckets[checksum >> BUCKET_BITS]
        at = keys.index(key, bisect_left(checksums, checksum))
        del checksums[at], keys[at]
        if not keys:
            del self._buckets[checksum >> BUCKET_BITS]

    def starting_at(self, first: int) -> Iterator[tuple[int, str]]:
        """Yields `(checksum, key)` from the checksum `first` on. The keys must not change during the iteration."""
        for number in filter(self._buckets.__contains__, range(first >> BUCKET_BITS, CHECKSUMS >> BUCKET_BITS)):
            checksums, keys = self._buckets[number]
            at = bisect_left(checksums, first)
            yield from zip(checksums[at:], keys[at:], strict=True)


def in_order(keys: Iterable[str], first: int) -> list[tuple[int, str]]:
    """Returns the sorted `(checksum, key)` pairs of those `keys` whose checksum is at least `first`."""
    return sorted((checksum, key) for key in keys if (checksum := crc32(key.encode())) >= first)
