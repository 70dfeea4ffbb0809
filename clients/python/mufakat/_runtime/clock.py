"""The clock for locks, leases and idempotency keys, which also expire while the client's host is suspended."""

import time

#: CLOCK_BOOTTIME on Linux. CLOCK_MONOTONIC_RAW on macOS, where CLOCK_MONOTONIC can step backwards.
_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC_RAW", None))


def now_s() -> float:
    """Returns a monotonic time that includes suspension of the host. The event loop's clock may exclude it."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)
