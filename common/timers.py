"""Aligns periodic timers, so that an idle process wakes once for all of them."""

import asyncio

#: The event loop rounds its times, so a timer may fire this much too early. It must not fire again at once.
EARLY_SECONDS_MAX = 0.002


def aligned(interval_s: float) -> float:
    """Returns the seconds until the event loop's clock is the next multiple of `interval_s`."""
    now_s = asyncio.get_running_loop().time()
    return ((now_s + EARLY_SECONDS_MAX) // interval_s + 1) * interval_s - now_s
