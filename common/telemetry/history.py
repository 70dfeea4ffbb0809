"""Keeps the node's measurements of the last 15 minutes as columns of numbers, with one sample per interval.

Each sample describes only its own interval. All columns must be registered with `History.watch` before the first
interval ends. If the node stalled, the missed intervals are a gap, with None in every column.
"""

from array import array
from collections.abc import Callable, Mapping, Sequence
from math import isnan, nan

from .metric_families import SECONDS_BOUNDS
from .no_sample import NoSample

INTERVAL_SECONDS = 5
#: Number of intervals to keep (15 minutes).
SAMPLES_MAX = 180

#: A function that is called at the end of each interval, with the seconds since its previous call. It returns a
#: number or None for each of its columns. All these functions together must take much less than a millisecond.
Measure = Callable[[float], Sequence[float | None]]

_INTERVAL_MS = INTERVAL_SECONDS * 1000
#: The quantiles that `Durations` reports.
_QUANTILES = (0.5, 0.99)


class History:
    """The samples of the last `SAMPLES_MAX` intervals. Times are in milliseconds of the node's clock."""

    def __init__(self, now_ms: int) -> None:
        #: End of the previous interval, which is also the start of the current interval.
        self.ended_ms = now_ms
        self._sampled_ms = now_ms
        self._measures: list[tuple[tuple[str, ...], Measure]] = []
        #: A gap is NaN. An object for each number would keep the memory of deleted data from returning to the system.
        self._columns: dict[str, array[float]] = {}
        self._followers: list[Callable[[float, int], None]] = []

    @property
    def due_ms(self) -> int:
        return self.ended_ms + _INTERVAL_MS

    def watch(self, names: tuple[str, ...], measure: Measure) -> None:
        """Registers `measure` as the source of the columns `names`."""
        assert self._columns.keys().isdisjoint(names), names
        self._measures.append((names, measure))
        self._columns.update((name, array("d")) for name in names)

    def follow(self, take_sample: Callable[[float, int], None]) -> None:
        """Calls `take_sample(seconds, intervals)` after each sample. Both give the time since the previous sample."""
        self._followers.append(take_sample)

    def take_sample(self, now_ms: int) -> None:
        """Takes a sample at about the end of the current interval. Records a gap if several intervals have passed."""
        passed = round((now_ms - self.ended_ms) / _INTERVAL_MS)
        if passed < 1:
            return
        seconds = (now_ms - self._sampled_ms) / 1000
        self._sampled_ms = now_ms
        self.ended_ms += passed * _INTERVAL_MS
        gap = [nan] * min(passed, SAMPLES_MAX)
        for names, measure in self._measures:
            try:
                numbers = measure(seconds)
            except NoSample:
                numbers = [None] * len(names)
            for name, number in zip(names, numbers, strict=True):
                rounded = nan if number is None else round(number, 2)
                self._columns[name].extend([rounded] if passed == 1 else gap)
                del self._columns[name][:-SAMPLES_MAX]
        for take_sample in self._followers:
            take_sample(seconds, passed)

    def columns(self, samples: int = SAMPLES_MAX) -> Mapping[str, list[float | None]]:
        """Returns the last `samples` values of each column, oldest first. All columns have the same length."""
        return {name: [*map(_shown, column[-samples:])] for name, column in self._columns.items()}


def _shown(number: float) -> float | None:
    """Counts must stay integers in JSON."""
    return None if isnan(number) else int(number) if number.is_integer() else number


class Rates:
    """A `Measure` that converts counters into rates per second."""

    def __init__(self, read: Callable[[], Sequence[float]]) -> None:
        self._read = read
        self._before = read()

    def __call__(self, seconds: float) -> Sequence[float]:
        before, self._before = self._before, self._read()
        return [(now - then) / seconds for now, then in zip(self._before, before, strict=True)]


class Durations:
    """A `Measure` that estimates the median and the 99th percentile, in milliseconds, of each interval.
    `read` returns the bucket counts of a histogram. An interval without observations gives None."""

    def __init__(self, read: Callable[[], Sequence[int]]) -> None:
        self._read = read
        self._before = tuple(read())

    def __call__(self, seconds: float) -> Sequence[float | None]:
        before, self._before = self._before, tuple(self._read())
        counts = [now - then for now, then in zip(self._before, before, strict=True)]
        return [_percentile_ms(counts, quantile) for quantile in _QUANTILES]


def _percentile_ms(counts: Sequence[int], quantile: float) -> float | None:
    """Interpolates like Prometheus' `histogram_quantile`. The result is at most the highest bucket bound."""
    wanted = quantile * sum(counts)
    if not wanted:
        return None
    lower = 0.0
    for bound, count in zip(SECONDS_BOUNDS, counts, strict=False):
        if count and wanted <= count:
            return 1000 * (lower + (bound - lower) * wanted / count)
        wanted -= count
        lower = bound
    return 1000 * lower
