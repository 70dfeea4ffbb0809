"""Splits long work on the event loop into slices, so that heartbeats and client requests are not delayed."""

import asyncio
from collections.abc import AsyncIterator, Iterable

from .loop_budget import WAKEUP_BUDGET

#: The length of a slice, and of the pause after it. They are equal, so clients get half of the loop's time. The
#: pause also helps on a busy host, where the kernel schedules a process sooner if it sleeps regularly.
SLICE_SECONDS = 0.002
PAUSE_SECONDS = 0.002
#: The longest slice of `in_fair_slices`. It is far below an election timeout.
FAIR_SLICE_SECONDS_MAX = 0.02


async def in_slices[Item](items: Iterable[Item]) -> AsyncIterator[Item]:
    """Yields the items, and sleeps after every `SLICE_SECONDS`. The consumer's time counts towards the slice."""
    loop = asyncio.get_running_loop()
    until = loop.time() + SLICE_SECONDS
    for item in items:
        yield item
        if loop.time() >= until:
            await asyncio.sleep(PAUSE_SECONDS)
            until = loop.time() + SLICE_SECONDS


async def in_fair_slices[Item](items: Iterable[Item]) -> AsyncIterator[Item]:
    """Works like `in_slices`, but a slice lasts as long as the pause before it really took. A busy loop extends each
    pause. Use this for work that must keep up with the clients, because their data stays in memory until it ends."""
    loop = asyncio.get_running_loop()
    until = loop.time() + SLICE_SECONDS
    for item in items:
        yield item
        if (paused_at := loop.time()) >= until:
            await asyncio.sleep(PAUSE_SECONDS)
            now = loop.time()
            until = now + min(now - paused_at, FAIR_SLICE_SECONDS_MAX)


async def in_batches[Item](items: Iterable[Item]) -> AsyncIterator[Item]:
    """Yields a few items in each event loop iteration. Use it when each item wakes or cancels a task."""
    for count, item in enumerate(items, 1):
        yield item
        if not count % WAKEUP_BUDGET:
            await asyncio.sleep(0)
