"""What a node measured of itself in the last minutes: columns of numbers, one number for each interval.

The rule of the file: a number says what happened within its interval, and nothing is kept but the numbers. Whoever
has something to tell `watch`es it, once, before the first interval ends. An interval of which nothing is known,
because the node stood still, is a gap: None in every column.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence

from mufakat_server.common.metric_families import SECONDS_BOUNDS

INTERVAL_SECONDS = 5
#: Intervals that are remembered: a quarter of an hour.
SAMPLES_MAX = 180

#: Called at the end of each interval with the seconds since its last call: a number for each of its columns, None
#: where there is none. It must be quick: all of them together take much less than a millisecond.
Measure = Callable[[float], Sequence[float | None]]

_INTERVAL_MS = INTERVAL_SECONDS * 1000
#: Of all that was timed within an interval, the share that took no longer than the number.
_SHARES = (0.5, 0.99)


class History:
    """The last `SAMPLES_MAX` intervals. Times are milliseconds of the node's own clock."""

    def __init__(self, now_ms: int) -> None:
        #: When the last interval ended. Intervals follow each other without room in between.
        self.ended_ms = now_ms
        self._looked_ms = now_ms
        self._measures: list[tuple[tuple[str, ...], Measure]] = []
        self._columns: dict[str, deque[float | None]] = {}

    @property
    def due_ms(self) -> int:
        """When the present interval ends."""
        return self.ended_ms + _INTERVAL_MS

    def watch(self, names: tuple[str, ...], measure: Measure) -> None:
        """From now on `measure` gives the numbers of these columns."""
        assert self._columns.keys().isdisjoint(names), names
        self._measures.append((names, measure))
        self._columns.update((name, deque(maxlen=SAMPLES_MAX)) for name in names)

    def look(self, now_ms: int) -> None:
        """The present interval has ended, or nearly so. Where that was long ago, nobody knows what happened when."""
        passed = round((now_ms - self.ended_ms) / _INTERVAL_MS)
        if passed < 1:
            return
        seconds = (now_ms - self._looked_ms) / 1000
        self._looked_ms = now_ms
        self.ended_ms += passed * _INTERVAL_MS
        gap = [None] * min(passed, SAMPLES_MAX)
        for names, measure in self._measures:
            for name, number in zip(names, measure(seconds), strict=True):
                rounded = None if number is None else round(number, 2)
                self._columns[name].extend([rounded] if passed == 1 else gap)

    def columns(self, samples: int = SAMPLES_MAX) -> Mapping[str, list[float | None]]:
        """The newest numbers of each column, the oldest of them first; all columns have as many."""
        return {name: list(column)[-samples:] for name, column in self._columns.items()}


class Rates:
    """A `Measure` of numbers that only grow: how much they grew in a second."""

    def __init__(self, read: Callable[[], Sequence[float]]) -> None:
        self._read = read
        self._before = read()

    def __call__(self, seconds: float) -> Sequence[float]:
        before, self._before = self._before, self._read()
        return [(now - then) / seconds for now, then in zip(self._before, before, strict=True)]


class Durations:
    """A `Measure` of a histogram's `counts`: the median and the 99th percentile in milliseconds; None where nothing
    was timed. They are as exact as the histogram's bounds are near to each other."""

    def __init__(self, read: Callable[[], Sequence[int]]) -> None:
        self._read = read
        self._before = tuple(read())

    def __call__(self, seconds: float) -> Sequence[float | None]:
        before, self._before = self._before, tuple(self._read())
        counts = [now - then for now, then in zip(self._before, before, strict=True)]
        return [_percentile_ms(counts, share) for share in _SHARES]


def _percentile_ms(counts: Sequence[int], share: float) -> float | None:
    """As Prometheus' `histogram_quantile`: evenly spread between two bounds, and what is above the last one counts
    as the last one."""
    wanted = share * sum(counts)
    if not wanted:
        return None
    lower = 0.0
    for bound, count in zip(SECONDS_BOUNDS, counts, strict=False):
        if count and wanted <= count:
            return 1000 * (lower + (bound - lower) * wanted / count)
        wanted -= count
        lower = bound
    return 1000 * lower
