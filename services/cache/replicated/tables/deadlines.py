"""Schedules the removal of expired cache lines (keys with their values) in a queue of time buckets.

A key is in exactly one bucket, and leaves it when its line is rewritten or removed. So rewrites leave no stale
items behind. (A heap with lazy deletion would grow, and removing its stale items would block the node.)

A line expires exactly at `expires_at`, which the state machine checks on every access. The bucket only determines
when the memory is freed. A bucket is due at most 16 ms or 1/32 of the time to live after the expiry, whichever is
longer. Rounding the times in this way limits the number of buckets to about 2,000.
"""

import heapq
from collections.abc import Sequence

from .chunked_dict import KeySet, add_key, add_keys, discard_key, pop_last_key

#: The narrowest bucket spans 2**4 ms.
_WIDTH_BITS_MIN = 4
#: Sets the bucket width. Example: a time to live of 1,024 to 2,047 ms is an 11-bit number, so its bucket spans
#: 2**(11 - 6) = 32 ms. That is at most 1/32 of the time to live.
_PRECISION_BITS = 6


def sweep_time_ms(now_ms: int, expires_at: int) -> int:
    """Returns the due time of the bucket for a line written at `now_ms`: `expires_at`, rounded up."""
    bits = max(_WIDTH_BITS_MIN, (expires_at - now_ms).bit_length() - _PRECISION_BITS)
    return -(-expires_at >> bits) << bits


class Deadlines:
    """Keys, grouped by the time at which they are due for removal."""

    def __init__(self) -> None:
        #: Due time of a bucket -> its keys in insertion order.
        self._buckets: dict[int, KeySet] = {}
        #: Heap of the distinct due times in `_buckets`. An empty bucket may stay until it is due, so `times[0]` is
        #: a lower bound of the next due time.
        self.times: list[int] = []

    def add(self, key: str, sweep_at: int, index: int) -> None:
        """Adds `key` to the bucket `sweep_at`. `index` is the log index of the current entry."""
        bucket = self._buckets.get(sweep_at)
        if bucket is None:
            bucket = {}
            heapq.heappush(self.times, sweep_at)
        self._buckets[sweep_at] = add_key(bucket, index, key)

    def add_all(self, keys: Sequence[str], sweep_at: int, indexes: Sequence[int]) -> None:
        """Works like `add` for each key with its log index, but faster."""
        if sweep_at not in self._buckets:
            heapq.heappush(self.times, sweep_at)
        self._buckets[sweep_at] = add_keys(self._buckets.get(sweep_at, {}), indexes, keys)

    def remove(self, key: str, sweep_at: int, index: int) -> None:
        """Removes the `key` that was added at log index `index`. Does nothing if `pop_due` has already removed it."""
        bucket = self._buckets.get(sweep_at)
        if bucket is not None:
            discard_key(bucket, index, key)

    def next_due_ms(self) -> int | None:
        """Returns the due time of the earliest non-empty bucket, or None."""
        times = self.times
        while times:
            if self._buckets[times[0]]:
                return times[0]
            del self._buckets[heapq.heappop(times)]
        return None

    def pop_due(self, now_ms: int) -> str | None:
        if not self.times or self.times[0] > now_ms:
            return None
        due = self.next_due_ms()
        if due is None or due > now_ms:
            return None
        # Take the newest key. Taking the oldest would be slow, because a dict must scan past deleted slots for it.
        return pop_last_key(self._buckets[due])
