"""Implements cheap counters, gauges and histograms, which are converted to Prometheus types at scrape time.

Counting is plain integer arithmetic and takes well under a microsecond. A *family* is a metric, and a *child* is
its series for one set of label values. Look up a child once (`child = family.labels("a")`) instead of per event,
and update it from one thread only. To export a value that is stored elsewhere, such as the Raft term, register a
callback with `family.watch(read)`.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Self

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.utils import floatToGoString

from .no_sample import NoSample

#: Histogram bucket bounds, for all network and disk latencies.
SECONDS_BOUNDS = (
    0.0001, 0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0,
)  # fmt: skip

#: Name suffixes that are exported as the OpenMetrics unit.
UNITS = ("seconds", "bytes", "entries")

#: A sample: the label values and the number.
Row = tuple[tuple[str, ...], float]


def measured[Item](read: Callable[[], Iterable[Item]]) -> Iterator[Item]:
    """Yields the samples of a callback, until it raises `NoSample`."""
    with suppress(NoSample):
        yield from read()


class Counter:
    __slots__ = ("value",)

    def __init__(self) -> None:
        self.value = 0

    def add(self, count: int = 1) -> None:
        self.value += count


class Histogram:
    __slots__ = ("counts", "sum")

    _bounds: tuple[float, ...] = SECONDS_BOUNDS

    def __init__(self) -> None:
        #: One count per bound, plus an overflow bucket. The counts are not cumulative.
        self.counts = [0] * (len(self._bounds) + 1)
        self.sum = 0.0

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self._bounds, value)] += 1
        self.sum += value

    def observe_many(self, value: float, count: int) -> None:
        self.counts[bisect_left(self._bounds, value)] += count
        self.sum += value * count

    def set_to_sum(self, parts: Collection[Histogram]) -> None:
        """Replaces all observations with those of `parts`, which must not be empty."""
        self.counts = [sum(counts) for counts in zip(*(each.counts for each in parts), strict=True)]
        self.sum = sum(each.sum for each in parts)

    def buckets(self) -> list[tuple[str, float]]:
        """Returns the cumulative buckets in Prometheus format."""
        total = 0
        buckets = []
        for bound, count in zip((*self._bounds, float("inf")), self.counts, strict=True):
            total += count
            buckets.append((floatToGoString(bound), float(total)))
        return buckets


class _PauseHistogram(Histogram):
    __slots__ = ()

    _bounds = (0.05, 0.1, 0.2, 0.3, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0)


class Family:
    """A metric. Declared as a class attribute, such as `hits_total = CounterFamily(...)`, it gets that name."""

    def __init__(self, doc: str, *label_names: str) -> None:
        self.name = ""
        self.doc = doc
        self.label_names = label_names

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    def empty_copy(self) -> Self:
        """Returns a copy of this metric without any samples or callbacks."""
        made = type(self)(self.doc, *self.label_names)
        made.name = self.name
        return made

    def collect(self, found: Iterable[Row] = ()) -> Metric:
        """Returns the metric as a `prometheus_client` object, including the extra samples in `found`."""
        raise NotImplementedError

    @property
    def _unit(self) -> str:
        """The unit suffix of the name, or an empty string if the name has no unit."""
        unit = self.name.removesuffix("_total").rpartition("_")[2]
        return unit if unit in UNITS else ""


class _Counted[Child: (Counter, Histogram)](Family):
    """A metric that stores its own values, with one child for each combination of label values."""

    _kind: type[Child]

    def __init__(self, doc: str, *label_names: str) -> None:
        super().__init__(doc, *label_names)
        self._children: dict[tuple[str, ...], Child] = {}
        if not label_names:
            self.labels()

    def labels(self, *values: str) -> Child:
        """Returns the child for these label values. The first call creates the child, and scrapes then include it."""
        assert len(values) == len(self.label_names), (self.name, values)
        child = self._children.get(values)
        if child is None:
            child = self._children[values] = self._kind()
        return child

    def children(self) -> Collection[tuple[tuple[str, ...], Child]]:
        return self._children.items()


class _Watched(Family):
    """A metric that reads its values through callbacks at each scrape."""

    _metric: type[GaugeMetricFamily | CounterMetricFamily]

    def __init__(self, doc: str, *label_names: str) -> None:
        super().__init__(doc, *label_names)
        self._watches: list[Callable[[], Iterable[Row]]] = []

    def watch(self, read: Callable[[], Iterable[Row]]) -> None:
        """Registers `read`, which is called at each scrape and returns `((label value, ...), number)` rows."""
        self._watches.append(read)

    def rows(self, found: Iterable[Row] = ()) -> dict[tuple[str, ...], float]:
        """Returns the samples from `found` and from the callbacks. Samples with the same labels are added up."""
        rows: dict[tuple[str, ...], float] = {}
        for values, number in chain(found, *map(measured, self._watches)):
            assert len(values) == len(self.label_names), (self.name, values)
            rows[values] = rows.get(values, 0) + number
        return rows

    def collect(self, found: Iterable[Row] = ()) -> Metric:
        family = self._metric(self.name, self.doc, labels=self.label_names, unit=self._unit)
        for values, number in self.rows(found).items():
            family.add_metric(values, number)
        return family


class GaugeFamily(_Watched):
    _metric = GaugeMetricFamily


class CounterFamily(_Counted[Counter], _Watched):
    """A counter that stores its values (`labels`) or reads them through callbacks (`watch`)."""

    _kind = Counter
    _metric = CounterMetricFamily

    def add(self, count: int = 1) -> None:
        """Increments a metric that has no labels."""
        self._children[()].value += count

    def rows(self, found: Iterable[Row] = ()) -> dict[tuple[str, ...], float]:
        counted = ((values, child.value) for values, child in self._children.items())
        return super().rows(chain(found, counted))


class HistogramFamily(_Counted[Histogram]):
    _kind = Histogram

    def observe(self, value: float) -> None:
        """Records a value in a metric that has no labels."""
        self._children[()].observe(value)

    def collect(self, found: Iterable[Row] = ()) -> Metric:
        assert not found, f"{self.name} is a histogram and takes no external samples"
        family = HistogramMetricFamily(self.name, self.doc, labels=self.label_names, unit=self._unit)
        for values, child in self._children.items():
            family.add_metric(values, child.buckets(), child.sum)
        return family


class PauseFamily(HistogramFamily):
    """A histogram for durations of up to a minute."""

    _kind = _PauseHistogram
