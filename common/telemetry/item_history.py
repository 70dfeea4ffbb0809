"""Keeps 15 minutes of metrics for individual items, such as one queue or one lock, with a sample every 5 seconds.

Clients can create millions of items, so only two bounded sets are recorded. The service (queue or lock) may *select*
some items itself. An item is also recorded if a user has recently *requested* its history.
"""

from array import array
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from math import isnan, nan

from .history import SAMPLES_MAX
from .no_sample import NoSample

#: Maximum number of requested items per service. Above it, the least recently requested item is dropped.
REQUESTED_MAX = 32
#: The recording of a requested item ends after this time without a request.
REQUESTED_SECONDS = 86_400


class ItemHistory:
    """The samples of one service's items.

    Args:
        gauges: the names of the metrics that are reported unchanged.
        counters: the names of the metrics that are read as totals and reported as rates per second.
        read: returns the gauges and then the counters of an item.
        is_current: returns False while the node replays its log. Samples from a replay would show false peaks.
        selected: returns the items to record without a request. Their number must be limited.
        on_requested: called with all requested items whenever they change.
    """

    def __init__(
        self,
        gauges: tuple[str, ...],
        counters: tuple[str, ...],
        read: Callable[[str], Sequence[float]],
        *,
        is_current: Callable[[], bool],
        selected: Callable[[], Iterable[str]] = tuple,
        on_requested: Callable[[Iterable[str]], None] = lambda names: None,
    ) -> None:
        self._gauges, self._counters = gauges, counters
        self._read = read
        self._is_current = is_current
        self._selected = selected
        self._on_requested = on_requested
        #: A sample without values. A sample is the time followed by the result of `read`.
        self._gap = (nan,) * (1 + len(gauges) + len(counters))
        #: The samples of each item, concatenated. An array needs 8 bytes per number, and a list would need 40.
        self._samples: dict[str, array[float]] = {}
        #: The time of each item's last request, oldest first.
        self._requested: OrderedDict[str, float] = OrderedDict()
        #: The time of the last sample, in seconds since this object was created.
        self._now_s = 0.0

    def request(self, name: str) -> dict[str, list[float | None]]:
        """Returns the values of each metric of an item, oldest first. Records the item from now on."""
        is_new = name not in self._requested
        self._requested[name] = self._now_s
        self._requested.move_to_end(name)
        if len(self._requested) > REQUESTED_MAX:
            self._requested.popitem(last=False)
        if is_new:
            self._on_requested(self._requested)
        return self._columns(self._samples.get(name, ()))

    def take_sample(self, seconds: float, intervals: int) -> None:
        """Samples all recorded items. `seconds` is the time since the last call, and `intervals` is that time in
        5-second intervals. If several intervals have passed, each interval gets an empty sample."""
        self._now_s += seconds
        for name in [name for name, at_s in self._requested.items() if self._now_s - at_s > REQUESTED_SECONDS]:
            del self._requested[name]
            self._on_requested(self._requested)
        try:
            names = (*self._selected(), *self._requested)
        except NoSample:
            names = tuple(self._samples)
        self._samples = {name: self._samples.get(name) or array("d") for name in names}
        gap = () if intervals == 1 and self._is_current() else self._gap * min(intervals, SAMPLES_MAX)
        for name, samples in self._samples.items():
            try:
                samples.extend(gap or (self._now_s, *self._read(name)))
            except NoSample:
                samples.extend(self._gap)
            del samples[: -SAMPLES_MAX * len(self._gap)]

    def _columns(self, samples: Sequence[float]) -> dict[str, list[float | None]]:
        width = len(self._gap)
        times, *values = (samples[column::width] for column in range(width))
        columns = dict(zip(self._gauges, values, strict=False))
        for name, totals in zip(self._counters, values[len(self._gauges) :], strict=True):
            columns[name] = _rates(times, totals)
        return {name: [None if isnan(each) else round(each, 2) for each in found] for name, found in columns.items()}


def _rates(times: Sequence[float], totals: Sequence[float]) -> list[float]:
    """Returns the growth per second up to each sample. It is NaN for the first sample, next to a gap, and if the
    total has decreased, as it does when a queue is deleted."""
    return [
        (total - before) / (at_s - before_s) if total >= before else nan
        for (before_s, before), (at_s, total) in pairwise([(nan, nan), *zip(times, totals, strict=True)])
    ]
