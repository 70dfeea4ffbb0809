"""Counts the cache lines that have an expiry, by Redis database, for `INFO`."""

from collections import Counter, defaultdict
from collections.abc import Iterable

from ...databases import ESCAPE, escaped
from ..line import Line

#: This many characters of an escaped name identify its database.
_HEAD = 3


class ExpiringLines:
    """The totals are derived from the lines, so snapshots do not contain them."""

    def __init__(self) -> None:
        #: Both by `(the beginning of the name, or "" if it is not escaped; Line.is_lock)`.
        self._counts: Counter[tuple[str, bool]] = Counter()
        self._sums_ms: Counter[tuple[str, bool]] = Counter()

    def add(self, line: Line, expires_at: int, sign: int) -> None:
        group = line.key[:_HEAD] if line.key[:1] == ESCAPE else "", line.is_lock
        self._counts[group] += sign
        self._sums_ms[group] += sign * expires_at

    def add_all(self, lines: Iterable[Line]) -> None:
        """Adds those of the lines that have an expiry."""
        groups: defaultdict[tuple[str, bool], list[int]] = defaultdict(list)
        for line in lines:
            if line.expires_at is not None:
                groups[line.key[:_HEAD] if line.key[:1] == ESCAPE else "", line.is_lock].append(line.expires_at)
        for group, times in groups.items():
            self._counts[group] += len(times)
            self._sums_ms[group] += sum(times)

    def of(self, database: int, now_ms: int, outages_ms: int) -> tuple[int, int]:
        """Returns the number of lines with an expiry, and their mean time to live in milliseconds."""
        count = left_ms = 0
        for head in [escaped(database, b"")[:_HEAD], *([] if database else [""])]:
            for is_lock, time_ms in ((True, now_ms), (False, now_ms + outages_ms)):
                count += self._counts[head, is_lock]
                left_ms += self._sums_ms[head, is_lock] - self._counts[head, is_lock] * time_ms
        return count, max(0, left_ms // (count or 1))
