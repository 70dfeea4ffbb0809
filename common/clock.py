"""Provides the monotonic clock and the wall clock of a node.

The monotonic clock measures leases and timeouts. It keeps running while the host is suspended, because otherwise an
expired lease would still look valid after the host resumes. Its values are meaningless on another host or after a
reboot. The wall clock can jump, so it never measures a lease or a timeout. It is used for timestamps, such as those
in ids and directory names, and to compute the time until a calendar date.
"""

import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta

#: A monotonic clock in milliseconds: `now_ms`, or the virtual clock of a simulation.
Clock = Callable[[], int]

#: A date and time, such as `2026-12-21T08:00:00+01:00`.
Moment = datetime

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
#: The system clock that keeps running during suspend: CLOCK_BOOTTIME on Linux, CLOCK_MONOTONIC_RAW on macOS (where
#: CLOCK_MONOTONIC may step back). None on Windows, where `time.monotonic` already keeps running during suspend.
_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC_RAW", None))


def now_ms() -> int:
    """Returns the milliseconds since the host booted, including time in suspend."""
    return (time.monotonic_ns() if _CLOCK is None else time.clock_gettime_ns(_CLOCK)) // 1_000_000


def wall_us() -> int:
    """Returns the Unix time in microseconds."""
    return time.time_ns() // 1_000


def since_1970_ms(moment: Moment) -> int:
    """Converts a timezone-aware datetime to Unix time in milliseconds, rounded up."""
    return -((_EPOCH - moment) // timedelta(milliseconds=1))
