"""Schedules periodic work. Timers are aligned, so that an idle process wakes once for all of them."""

import asyncio
from collections.abc import Callable

from .clock import Clock

#: The event loop rounds its times, so a timer may fire this much too early. It must not fire again at once.
EARLY_SECONDS_MAX = 0.002
#: By default, the interval of a chore is at least this many times as long as its last run.
PAUSE_FACTOR = 1_000
#: This limit applies if the process was frozen during that run.
INTERVAL_MS_MAX = 300_000


def aligned(interval_s: float) -> float:
    """Returns the seconds until the event loop's clock is the next multiple of `interval_s`."""
    now_s = asyncio.get_running_loop().time()
    return ((now_s + EARLY_SECONDS_MAX) // interval_s + 1) * interval_s - now_s


class Chore:
    """Repeats a blocking function, and limits its share of the time."""

    def __init__(self, work: Callable[[], None], interval_ms: int, clock_ms: Clock) -> None:
        self._work, self._interval_ms, self._clock_ms = work, interval_ms, clock_ms
        #: The start and the duration of the last run.
        self._began_ms, self._pause_ms = clock_ms(), 0

    def run_if_due(self, pause_factor: int = PAUSE_FACTOR) -> None:
        now_ms = self._clock_ms()
        if now_ms - self._began_ms >= min(max(self._interval_ms, pause_factor * self._pause_ms), INTERVAL_MS_MAX):
            self._work()
            self._began_ms, self._pause_ms = now_ms, self._clock_ms() - now_ms
