"""Records, for each lock, the periods whose work was completed most recently.

A period is a label such as "2026-01-31" for work that must run only once. A client marks it as done by releasing the
lock with the flag `done`. A date does not recur, so a lock remembers its last four labels that name one. Other
labels, such as "am" and "pm", may recur, so it remembers only the last of them.

A period that was done 400 days ago is ignored, even if it is not removed yet. Each log entry removes the records of a
few locks that have only such periods, so unused keys disappear and the work per entry stays small.
"""

import re
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from mufakat_server.common.structures.large_dict import NumberDict, TextDict
from mufakat_server.services.base.replicated.limits import text_bytes

#: How long a done period is remembered unless newer ones replace it. Over a year, to support yearly jobs.
KEPT_MS = 400 * 24 * 3600 * 1000
#: Maximum number of remembered periods of one lock that name a date.
DATED_MAX = 4
#: Maximum number of expired records that one log entry removes. That is enough: an entry adds at most 8 records.
FORGOTTEN_PER_ENTRY_MAX = 8
#: Measured memory use of a record with one period, and of each further period, without the strings.
OVERHEAD_BYTES, EARLIER_OVERHEAD_BYTES = 320, 160

_MONTH = (
    "(?:jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?|sep(?:tember)?|oct(?:ober)?"
    "|nov(?:ember)?|dec(?:ember)?)"
)
#: A year together with a part of it. A year alone could be a time of day, such as 2030, and would then recur.
#: Stored logs depend on this pattern, so it must never change.
_DATE = re.compile(
    rf"""(?<!\d) (?:
        (?:19|20)\d\d [-/._] \d{{1,3}} (?!\d)         # 2027-01, 2027/1/8, 2027-008
      | (?:19|20)\d\d (?:0[1-9]|1[0-2])             # 202701, 20270108
      | (?:19|20)\d\d -? [wq] \d                    # 2027-W01, 2027q1
      | \d\d? [-/.] \d\d? [-/.] (?:19|20)\d\d (?!\d)  # 8.1.2027, 01/08/2027
      | [0-3]\d [0-3]\d (?:19|20)\d\d (?!\d)        # 08012027
      | (?:19|20)\d\d [-/._ ]? {_MONTH} (?![a-z])     # 2027-Jan-08
    ) | (?<![a-z]) {_MONTH} (?:[-/._ ]? \d\d? ,?)? [-/._ ]? (?:19|20)\d\d (?!\d)  # 8 January 2027, Jan 8, 2027
    """,
    re.ASCII | re.IGNORECASE | re.VERBOSE,
)


def names_a_date(period: str) -> bool:
    return _DATE.search(period) is not None


class Done(NamedTuple):
    """One done period of a lock. Snapshots store the fields in this order."""

    period: str
    #: When the period was marked as done, by the clock in the log entries.
    since_ms: int


#: The done periods of one lock, oldest first. It is never empty.
type Record = tuple[Done, ...]


class DonePeriods:
    """The replicated table of done periods by lock key, in the order of each key's last period."""

    __slots__ = ("_by_key", "_keys", "_last", "bytes")

    def __init__(self) -> None:
        #: Key -> (sequence number, record).
        self._by_key: TextDict[tuple[int, Record]] = TextDict()
        #: Sequence number -> key, oldest record first.
        self._keys: NumberDict[str] = NumberDict()
        self._last = 0
        #: The size of all records, which counts against the limit `bytes_max`.
        self.bytes = 0

    def __contains__(self, key: str) -> bool:
        """Returns True if the key has a record, even an expired one."""
        return key in self._by_key

    def is_done(self, key: str, period: str, time_ms: int) -> bool:
        return any(done.period == period for done in self._recent(key, time_ms))

    def last(self, key: str, time_ms: int) -> str:
        """Returns the last done period of the key, or "" if there is no recent one."""
        recent = self._recent(key, time_ms)
        return recent[-1].period if recent else ""

    def replace(self, key: str, period: str, time_ms: int) -> int:
        """Records a done period, and forgets the key's other periods. Returns the increase of `bytes`."""
        return self._store(key, (Done(period, time_ms),))

    def add(self, key: str, period: str, time_ms: int, *, may_grow: bool) -> int:
        """Records a done period. Returns the increase of `bytes`.

        Args:
            may_grow: if false, the key keeps at most as many periods as it has now.
        """
        recent, is_dated = self._recent(key, time_ms), names_a_date(period)
        earlier = [done for done in recent if done.period != period]
        alike = [done for done in earlier if names_a_date(done.period) == is_dated]
        if len(alike) >= (DATED_MAX if is_dated else 1):
            earlier.remove(alike[0])
        elif not may_grow and len(earlier) == len(recent):
            del earlier[:1]
        return self._store(key, (*earlier, Done(period, time_ms)))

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
        return oldest is not None and _is_old(self._by_key[oldest][1][-1], time_ms)

    def _recent(self, key: str, time_ms: int) -> list[Done]:
        _, record = self._by_key.get(key) or (0, ())
        return [done for done in record if not _is_old(done, time_ms)]

    def _store(self, key: str, record: Record) -> int:
        """Replaces the key's record. Returns the increase of `bytes`."""
        before = self.bytes
        if key in self._by_key:
            self._forget(key)
        self._last += 1
        self._keys[self._last] = key
        self._by_key[key] = self._last, record
        self.bytes += _bytes(key, record)
        return self.bytes - before

    def _forget(self, key: str) -> None:
        number, record = self._by_key[key]
        del self._by_key[key], self._keys[number]
        self.bytes -= _bytes(key, record)

    def snapshot(self) -> Iterator[list[Any]]:
        """Returns the records as they are at the time of the call. Each is `["done", key, period, since_ms]` for the
        last period, followed by `[period, since_ms]` for each earlier one, oldest first."""
        keys, by_key = self._keys.copy(), self._by_key.copy()
        records = ((key, by_key[key][1]) for key in keys.values())
        return (["done", key, *record[-1], *map(list, record[:-1])] for key, record in records)

    def restore(self, key: str, period: str, since_ms: int, *earlier: Sequence[Any]) -> int:
        """Adds the fields of a record of `snapshot`. Returns the increase of `bytes`."""
        return self._store(key, (*map(Done._make, earlier), Done(period, since_ms)))


def _is_old(done: Done, time_ms: int) -> bool:
    return time_ms - done.since_ms >= KEPT_MS


def _bytes(key: str, record: Record) -> int:
    overhead = OVERHEAD_BYTES + EARLIER_OVERHEAD_BYTES * (len(record) - 1)
    return overhead + text_bytes(key) + sum(text_bytes(done.period) for done in record)
