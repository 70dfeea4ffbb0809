"""Collects one node's samples during an *examination*, a period of close measurement. This module does no I/O."""

from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ..core.types import NodeId
from ..runtime.alarm import LATE_MS
from .figures import REMEMBERED_MS, WINDOW_SECONDS, Figures, Level, Series

#: The interval of the timer whose lateness shows the pauses. A CPU limit stops a process for less than 100 ms.
TICK_MS = 20
#: A delay of the event loop can explain other delays for this many ticks.
LATE_TICKS = 15
#: A message or a thread may wait for this many iterations of a busy event loop.
ITERATIONS = 2
#: A lost packet delays only a few of a second's reports, so the median would miss it.
ROUND_TRIP_QUANTILE = 0.85


class Processor(NamedTuple):
    """Functions that describe the processor of this process. The last two return None if they do not know."""

    #: The processor time of the process, and the time in which it was ready to run but had no processor.
    used_s: Callable[[], float]
    waited_ms: Callable[[], int | None]
    #: The limit of the processor time per second.
    limit_ms: Callable[[], int | None]


class Examination:
    """A delay counts as explained if it is less than `margin_ms` above what busy event loops can cause."""

    def __init__(self, margin_ms: int, now_ms: int, processor: Processor) -> None:
        self._margin_ms, self._processor = margin_ms, processor
        self._ticked_ms = self._second_ms = now_ms
        self._cpu_ms = round(1000 * processor.used_s())
        #: The processor time and the waiting time at the start of each second.
        self._totals_ms = deque([(self._cpu_ms, processor.waited_ms())], maxlen=WINDOW_SECONDS + 1)
        self._paused_ms = self._seconds = self._saturated_until_ms = 0
        self._lates_ms = deque([0], maxlen=LATE_TICKS)
        self._pauses, self._usage = Series(), Series()
        self._disk, self._backlog = Series(), Series(ROUND_TRIP_QUANTILE)
        self._round_trips: dict[NodeId, Series] = {}
        #: The results up to the last complete second.
        self.figures = Figures()

    def late_ms(self, now_ms: int) -> int:
        """Returns the longest recent delay of the event loop, including one that no tick has seen yet."""
        return max(now_ms - self._ticked_ms - TICK_MS, *self._lates_ms)

    def on_tick(self, now_ms: int, writes_ms: Iterable[int], backlog_bytes: int) -> None:
        """Records a tick, the writes since the last one, and the unsent bytes of the busiest link."""
        late_ms, cpu_ms = now_ms - self._ticked_ms - TICK_MS, round(1000 * self._processor.used_s())
        self._lates_ms.append(max(0, late_ms))
        if late_ms > LATE_MS:
            # The node's own work is no pause, because it would move along with the leadership and the clients.
            self._paused_ms += max(0, late_ms - (cpu_ms - self._cpu_ms))
        self._ticked_ms, self._cpu_ms = now_ms, cpu_ms
        for each in writes_ms:
            self._add(self._disk, each, max(self._lates_ms))
        self._backlog.add(backlog_bytes)
        if now_ms - self._second_ms >= 1000:
            self._end_second(now_ms)

    def on_round_trip(self, peer: NodeId, round_trip_ms: int, peer_late_ms: int, now_ms: int) -> None:
        if peer not in self._round_trips:
            self._round_trips[peer] = Series(ROUND_TRIP_QUANTILE, missed_seconds=self._seconds)
        self._add(self._round_trips[peer], round_trip_ms, peer_late_ms + self.late_ms(now_ms))

    def on_lost(self, peer: NodeId) -> None:
        """Records a broken connection. A short outage may leave no whole second without samples."""
        if peer in self._round_trips:
            self._round_trips[peer].miss_last_second()

    def usual_delay_ms(self) -> int:
        """Returns the longest usual delay of the disk and the links, or 0 if a link lacks samples."""
        links = self.figures.round_trips.values()
        is_known = not any(each.missed_seconds for each in links)
        return max(each.usual for each in (self.figures.disk or Level(), *links)) if is_known else 0

    def _add(self, series: Series, delay_ms: int, late_ms: int) -> None:
        series.add(delay_ms, is_explained=delay_ms < self._margin_ms + ITERATIONS * late_ms)

    def _end_second(self, now_ms: int) -> None:
        elapsed_ms = now_ms - self._second_ms
        self._pauses.add(1000 * self._paused_ms // elapsed_ms)
        self._usage.add(1000 * (self._cpu_ms - self._totals_ms[-1][0]) // elapsed_ms)
        self._totals_ms.append((self._cpu_ms, self._processor.waited_ms()))
        self._second_ms, self._paused_ms, self._seconds = now_ms, 0, self._seconds + 1
        backlog = self._backlog.end_second() or Level()
        if backlog.usual:
            self._saturated_until_ms = now_ms + REMEMBERED_MS
        self.figures = Figures(
            disk=self._disk.end_second(),
            pauses=self._pauses.end_second(),
            cpu_ms=(self._usage.end_second() or Level()).usual,
            cpu_available_ms=self._available_ms(),
            round_trips={peer: level for peer, each in self._round_trips.items() if (level := each.end_second())},
            is_saturated=backlog.worst > 0 or now_ms < self._saturated_until_ms,
        )

    def _available_ms(self) -> int | None:
        """Returns the processor time per second that this process would get if it were always busy. A process that
        waits three times as long as it runs would get a quarter of a processor."""
        (used_before_ms, waited_before_ms), (used_ms, waited_ms) = self._totals_ms[0], self._totals_ms[-1]
        limit_ms, used_ms = self._processor.limit_ms(), used_ms - used_before_ms
        if waited_ms is None or waited_before_ms is None or not used_ms:
            return limit_ms
        return min(limit_ms or 1000, 1000 * used_ms // (used_ms + waited_ms - waited_before_ms))
