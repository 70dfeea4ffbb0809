"""Collects one node's samples during an *examination*, a period of close measurement. This module does no I/O."""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from functools import partial

from ..alarm import LATE_MS
from ..core.types import NodeId
from .figures import Figures, Level, Series

#: The interval of the timer whose lateness shows the pauses. A CPU limit stops a process for less than 100 ms.
TICK_MS = 20
#: A delay of the event loop can explain other delays for this many ticks.
LATE_TICKS = 15
#: A message or a thread may wait for this many iterations of a busy event loop.
ITERATIONS = 2
#: A lost packet delays only a few of a second's reports, so the median would miss it.
ROUND_TRIP_QUANTILE = 0.85


class Examination:
    """A delay counts as explained if it is less than `margin_ms` above what busy event loops can cause."""

    def __init__(self, margin_ms: int, now_ms: int, cpu_ms: int, cpu_limit_ms: Callable[[], int | None]) -> None:
        self._margin_ms, self._cpu_limit_ms = margin_ms, cpu_limit_ms
        self._ticked_ms = self._second_ms = now_ms
        self._cpu_ms = self._second_cpu_ms = cpu_ms
        self._paused_ms = 0
        self._lates_ms = deque([0], maxlen=LATE_TICKS)
        self._pauses, self._usage = Series(), Series()
        self._disk, self._backlog = Series(), Series(ROUND_TRIP_QUANTILE)
        self._round_trips: dict[NodeId, Series] = defaultdict(partial(Series, ROUND_TRIP_QUANTILE))
        #: The results up to the last complete second.
        self.figures = Figures()

    def late_ms(self, now_ms: int) -> int:
        """Returns the longest recent delay of the event loop, including one that no tick has seen yet."""
        return max(now_ms - self._ticked_ms - TICK_MS, *self._lates_ms)

    def on_tick(self, now_ms: int, cpu_ms: int, writes_ms: Iterable[int], backlog_bytes: int) -> None:
        """Records a tick, the writes since the last one, and the unsent bytes of the least busy link."""
        late_ms = now_ms - self._ticked_ms - TICK_MS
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
        self._add(self._round_trips[peer], round_trip_ms, peer_late_ms + self.late_ms(now_ms))

    def usual_delay_ms(self) -> int:
        """Returns the longest usual delay of the disk and the links."""
        return max(each.usual for each in (self.figures.disk or Level(), *self.figures.round_trips.values()))

    def _add(self, series: Series, delay_ms: int, late_ms: int) -> None:
        series.add(delay_ms, is_explained=delay_ms < self._margin_ms + ITERATIONS * late_ms)

    def _end_second(self, now_ms: int) -> None:
        elapsed_ms = now_ms - self._second_ms
        self._pauses.add(1000 * self._paused_ms // elapsed_ms)
        self._usage.add(1000 * (self._cpu_ms - self._second_cpu_ms) // elapsed_ms)
        self._second_ms, self._second_cpu_ms, self._paused_ms = now_ms, self._cpu_ms, 0
        self.figures = Figures(
            disk=self._disk.end_second(),
            pauses=self._pauses.end_second(),
            cpu_ms=self._usage.end_second().usual,
            cpu_limit_ms=self._cpu_limit_ms(),
            round_trips={peer: series.end_second() for peer, series in self._round_trips.items()},
            is_saturated=self._backlog.end_second().worst > 0,
        )
