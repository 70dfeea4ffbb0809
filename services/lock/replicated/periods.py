"""For which period the work under each lock was done last.

The rule of the file: what is older than `KEPT_MS` counts for nothing, forgotten or not. Each entry forgets a few of
these: names that were used once go, and no entry has much to do.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from mufakat_server.common.large_dict import NumberDict, TextDict
from mufakat_server.services.replicated.limits import text_bytes

#: How long a period is known to be done, if none follows: longer than a year, for what is done once in each.
KEPT_MS = 400 * 24 * 3600 * 1000
#: Periods whose time is over that one entry forgets: more than it can add.
FORGOTTEN_PER_ENTRY_MAX = 8
#: Bytes that one takes beside its texts. Measured.
OVERHEAD_BYTES = 320


class Done(NamedTuple):
    """The last period of one lock, in the order of a snapshot."""

    period: str
    #: Cluster time, milliseconds.
    since_ms: int


class DonePeriods:
    """By the key of the lock, oldest first. Replicated."""

    __slots__ = ("_by_key", "_keys", "_last", "bytes")

    def __init__(self) -> None:
        #: With the number under which the key is in `_keys`.
        self._by_key: TextDict[tuple[int, Done]] = TextDict()
        #: By numbers that rise.
        self._keys: NumberDict[str] = NumberDict()
        self._last = 0
        #: What they count for against `bytes_max`.
        self.bytes = 0

    def __contains__(self, key: str) -> bool:
        """Whether room is taken for the lock already."""
        return key in self._by_key

    def last(self, key: str, time_ms: int) -> str:
        """For which period the work was done last; "" where nobody knows."""
        _, done = self._by_key.get(key) or (0, None)
        return "" if done is None or _is_old(done, time_ms) else done.period

    def add(self, key: str, period: str, since_ms: int) -> int:
        """The work was done. The period takes the place of the one before. Returns by how much `bytes` has grown."""
        grown, done = -self._forget(key) if key in self._by_key else 0, Done(period, since_ms)
        self._last += 1
        self._keys[self._last] = key
        self._by_key[key] = self._last, done
        self.bytes += _bytes(key, done)
        return grown + _bytes(key, done)

    def forget_old(self, time_ms: int) -> int:
        """Take back the room of those whose time is over, a bounded number at a time. Returns how much that was."""
        before = self.bytes
        for _ in range(FORGOTTEN_PER_ENTRY_MAX):
            if not self.has_old(time_ms):
                break
            self._forget(next(self._keys.values()))
        return before - self.bytes

    def has_old(self, time_ms: int) -> bool:
        """Whether some are left whose time is over."""
        oldest = next(self._keys.values(), None)
        return oldest is not None and _is_old(self._by_key[oldest][1], time_ms)

    def _forget(self, key: str) -> int:
        """Returns the bytes that it took."""
        number, done = self._by_key[key]
        del self._by_key[key], self._keys[number]
        size = _bytes(key, done)
        self.bytes -= size
        return size

    def snapshot(self) -> Iterator[list[Any]]:
        """Records `["done", key, ...]` with the fields of `Done`, as they are at the time of the call."""
        keys, by_key = self._keys.copy(), self._by_key.copy()
        return (["done", key, *by_key[key][1]] for key in keys.values())


def _is_old(done: Done, time_ms: int) -> bool:
    return time_ms - done.since_ms >= KEPT_MS


def _bytes(key: str, done: Done) -> int:
    return OVERHEAD_BYTES + text_bytes(key) + text_bytes(done.period)
