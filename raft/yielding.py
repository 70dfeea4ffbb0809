"""Long work on the event loop, a slice at a time, so that heartbeats and clients pass between the slices."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import TypeVar

from mufakat_server.common.loop_budget import WOKEN_PER_TURN_MAX

Item = TypeVar("Item")

#: How long the event loop works before it lets others run, and how long it rests then: half of its time is left
#: to clients, and a loop that sleeps now and then is woken sooner on a busy machine than one that never does.
SLICE_SECONDS = 0.002
PAUSE_SECONDS = 0.002


async def in_slices(items: Iterable[Item]) -> AsyncIterator[Item]:
    """The same items; after each `SLICE_SECONDS` of making them the loop is given away for a moment. Time that the
    consumer spends waiting counts as given away only if it sleeps itself."""
    loop = asyncio.get_running_loop()
    until = loop.time() + SLICE_SECONDS
    for item in items:
        yield item
        if loop.time() >= until:
            await asyncio.sleep(PAUSE_SECONDS)
            until = loop.time() + SLICE_SECONDS


async def in_turns(items: Iterable[Item]) -> AsyncIterator[Item]:
    """The same items, a few in each turn of the loop: for what wakes or cancels a task for each of them."""
    for count, item in enumerate(items, 1):
        yield item
        if not count % WOKEN_PER_TURN_MAX:
            await asyncio.sleep(0)
