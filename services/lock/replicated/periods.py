"""Records, for each lock, the period whose work was completed most recently.

A period is a label such as "2026-01-31" for work that must run only once. A client marks it as done by releasing the
lock with the flag `done`. A record older than 400 days is ignored, even if it is not removed yet. Each log entry
removes a few old records, so unused keys disappear and the work per entry stays small.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from mufakat_server.common.structures.large_dict import NumberDict, TextDict
from mufakat_server.services.base.replicated.limits import text_bytes

#: How long a done period is remembered unless a newer one replaces it. Over a year, to support yearly jobs.
KEPT_MS = 400 * 24 * 3600 * 1000
#: Maximum number of expired records that one log entry removes. That is enough: an entry adds at most 8 records.
FORGOTTEN_PER_ENTRY_MAX = 8
#: Measured memory use of one record, without its strings.
OVERHEAD_BYTES = 320


class Done(NamedTuple):
    """The last done period of one lock. Snapshots store the fields in this order."""

    period: str
    #: When the period was marked as done, by the clock in the log entries.
    since_ms: int


class DonePeriods:
    """The replicated table of done periods by lock key, oldest first."""

    __slots__ = ("_by_key", "_keys", "_last", "bytes")

    def __init__(self) -> None:
        #: Key -> (sequence number, record).
        self._by_key: TextDict[tuple[int, Done]] = TextDict()
        #: Sequence number -> key, oldest record first.
        self._keys: NumberDict[str] = NumberDict()
        self._last = 0
        #: The size of all records, which counts against the limit `bytes_max`.
        self.bytes = 0

    def __contains__(self, key: str) -> bool:
        """Returns True if the key has a record, even an expired one."""
        return key in self._by_key

    def last(self, key: str, time_ms: int) -> str:
        """Returns the last done period of the key, or "" if there is no recent record."""
        _, done = self._by_key.get(key) or (0, None)
        return "" if done is None or _is_old(done, time_ms) else done.period

    def add(self, key: str, period: str, since_ms: int) -> int:
        """Records a done period, replacing the key's previous record. Returns the increase of `bytes`."""
        grown, done = -self._forget(key) if key in self._by_key else 0, Done(period, since_ms)
        self._last += 1
        self._keys[self._last] = key
        self._by_key[key] = self._last, done
        self.bytes += _bytes(key, done)
        return grown + _bytes(key, done)

    def forget_old(self, time_ms: int) -> int:
        """Removes a bounded number of expired records. Returns the number of bytes freed."""
        before = self.bytes
        for _ in range(FORGOTTEN_PER_ENTRY_MAX):
            if not self.has_old(time_ms):
                break
            self._forget(next(self._keys.values()))
        return before - self.bytes

    def has_old(self, time_ms: int) -> bool:
        oldest = next(self._keys.values(), None)
        return oldest is not None and _is_old(self._by_key[oldest][1], time_ms)

    def _forget(self, key: str) -> int:
        """Removes the key's record. Returns the number of bytes freed."""
        number, done = self._by_key[key]
        del self._by_key[key], self._keys[number]
        size = _bytes(key, done)
        self.bytes -= size
        return size

    def snapshot(self) -> Iterator[list[Any]]:
        """Returns the records `["done", key, period, since_ms]` as they are at the time of the call."""
        keys, by_key = self._keys.copy(), self._by_key.copy()
        return (["done", key, *by_key[key][1]] for key in keys.values())


def _is_old(done: Done, time_ms: int) -> bool:
    return time_ms - done.since_ms >= KEPT_MS


def _bytes(key: str, done: Done) -> int:
    return OVERHEAD_BYTES + text_bytes(key) + text_bytes(done.period)
