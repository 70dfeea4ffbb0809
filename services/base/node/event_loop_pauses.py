"""Records the recent pauses of a node's event loop, and how much of each pause was the node's own work.

A *pause* is the time by which a Raft replica missed its deadline (`raft.runtime.alarm`). Each replica always has a
deadline within 100 ms, so no further timer is needed to see every longer pause.
"""

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct

from mufakat_server.common.system.cpu_pressure import SchedulerCounts
from mufakat_server.common.telemetry.history import INTERVAL_SECONDS
from mufakat_server.raft.runtime.alarm import LATE_MS

from .environment import Environment

WINDOW_SECONDS = 60
#: This many of the longest pauses may be single events, such as a laptop's sleep or the move of a virtual machine.
OUTLIERS = 2
#: The processor usage between pauses is measured over at least this time.
USAGE_MS_MIN = 100


class RecentPauses(Struct, kw_only=True):
    """The pauses of the event loop in the last `seconds`. `recurring_ms` is their total without the two longest, and
    `working_ms` estimates how much of that was the node's own work. In about the same period, the node waited
    `run_queue_ms` for a processor, and reached its CPU limit `throttled` times. These two are null if unknown."""

    seconds: float
    count: int
    longest_ms: int
    total_ms: int
    recurring_ms: int
    working_ms: int
    run_queue_ms: int | None
    throttled: int | None


class _Pause(NamedTuple):
    length_ms: int
    start_ms: int
    working_ms: int


class LoopPauses:
    """The pauses of one process. `observe` gets the length of each pause in seconds."""

    def __init__(self, environment: Environment, observe: Callable[[float], None]) -> None:
        self._environment, self._observe = environment, observe
        self._started_ms = self._resumed_ms = self._measured_ms = environment.clock_ms()
        #: The processor time at `_measured_ms`, and the share of a processor that the node uses between pauses.
        self._cpu_s, self._usage = environment.cpu_s(), 0.0
        self._pauses: deque[_Pause] = deque(maxlen=WINDOW_SECONDS * 1000 // LATE_MS)
        self._counts: deque[SchedulerCounts] = deque(maxlen=WINDOW_SECONDS // INTERVAL_SECONDS)

    def measure_usage(self) -> None:
        """Reads the processor time. The more recent the last call, the more precise is the work of a pause."""
        now_ms = self._environment.clock_ms()
        if (elapsed_ms := now_ms - self._measured_ms) >= USAGE_MS_MIN:
            self._usage = self._take_cpu_ms(now_ms) / elapsed_ms

    def sample_scheduler(self) -> None:
        """Stores the scheduler's counters, and forgets old pauses. Call it every `INTERVAL_SECONDS`."""
        self._counts.append(self._environment.scheduler_counts())
        since_ms = self._environment.clock_ms() - WINDOW_SECONDS * 1000
        while self._pauses and self._pauses[0].start_ms < since_ms:
            self._pauses.popleft()

    def on_pause(self, start_ms: int, now_ms: int) -> None:
        # All replicas share the event loop, so each of them reports the same pause.
        start_ms = max(start_ms, self._resumed_ms)
        self._resumed_ms = now_ms
        if (length_ms := now_ms - start_ms) <= LATE_MS:
            return
        earlier_work_ms = self._usage * (start_ms - self._measured_ms)
        working_ms = round(self._take_cpu_ms(now_ms) - earlier_work_ms)
        self._pauses.append(_Pause(length_ms, start_ms, min(max(0, working_ms), length_ms)))
        self._observe(length_ms / 1000)

    def recent(self) -> RecentPauses:
        now_ms = self._environment.clock_ms()
        since_ms = max(self._started_ms, now_ms - WINDOW_SECONDS * 1000)
        pauses = sorted((each for each in self._pauses if each.start_ms >= since_ms), reverse=True)
        counts = self._environment.scheduler_counts().since(self._counts[0]) if self._counts else SchedulerCounts()
        return RecentPauses(
            seconds=(now_ms - since_ms) / 1000,
            count=len(pauses),
            longest_ms=pauses[0].length_ms if pauses else 0,
            total_ms=sum(each.length_ms for each in pauses),
            recurring_ms=sum(each.length_ms for each in pauses[OUTLIERS:]),
            working_ms=sum(each.working_ms for each in pauses[OUTLIERS:]),
            run_queue_ms=counts.run_queue_ms,
            throttled=counts.throttled,
        )

    def _take_cpu_ms(self, now_ms: int) -> float:
        """Returns the processor time since the previous call."""
        before_s, self._cpu_s, self._measured_ms = self._cpu_s, self._environment.cpu_s(), now_ms
        return 1000 * (self._cpu_s - before_s)
