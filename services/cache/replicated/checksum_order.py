"""Orders the keys of the cache by their checksums, for Redis's `SCAN`.

A cursor of `SCAN` is a number, so it cannot contain a key. It can contain a checksum, which is the same position on
every node and stays valid while keys are added and removed. The order is derived from the keys, so snapshots do not
contain it.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from zlib import crc32

#: All checksums are less than this number.
CHECKSUMS = 1 << 32
#: The checksums of one bucket differ only in this many low bits. There are 4,096 buckets, so that adding or removing
#: one of a million keys shifts about a hundred others.
BUCKET_BITS = 20


class ChecksumOrder:
    __slots__ = ("_buckets",)

    def __init__(self) -> None:
        #: Ascending checksums and the key of each, by the high bits of the checksum. No bucket is empty.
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
        for number in range(first >> BUCKET_BITS, CHECKSUMS >> BUCKET_BITS):
            if number in self._buckets:
                checksums, keys = self._buckets[number]
                at = bisect_left(checksums, first)
                yield from zip(checksums[at:], keys[at:], strict=True)


def in_order(keys: Iterable[str], first: int) -> list[tuple[int, str]]:
    """Returns what `starting_at` yields for an order of just these keys."""
    return sorted((checksum, key) for key in keys if (checksum := crc32(key.encode())) >= first)
