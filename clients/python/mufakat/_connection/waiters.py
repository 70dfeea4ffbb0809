"""Lets any number of calls wait for the same thing. A call that stops waiting costs the same at any number.

asyncio's events, semaphores and tasks search all their waiters for the one that leaves. Thousands of calls that time
out together would block the event loop for seconds.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Coroutine
from typing import Any

from .._runtime.tasks import start_task


class Waiters:
    """A line of waiting tasks. Urgent tasks are woken before all others."""

    def __init__(self) -> None:
        self._asleep: OrderedDict[asyncio.Future[None], None] = OrderedDict()
        self._urgent: OrderedDict[asyncio.Future[None], None] = OrderedDict()
        #: Number of tasks in `wait`, including those that were woken but have not run yet.
        self.count: int = 0

    async def wait(self, *, is_urgent: bool = False) -> None:
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        line = self._urgent if is_urgent else self._asleep
        line[woken] = None
        self.count += 1
        try:
            await woken
        finally:
            self.count -= 1
            line.pop(woken, None)

    def wake(self, awake_max: int) -> None:
        """Wakes the oldest tasks, until `awake_max` are about to run."""
        while (line := self._urgent or self._asleep) and self._awake_count() < awake_max:
            woken, _ = line.popitem(last=False)
            if not woken.done():
                woken.set_result(None)

    def wake_all(self) -> None:
        self.wake(self.count)

    def _awake_count(self) -> int:
        return self.count - len(self._urgent) - len(self._asleep)


class Flag:
    """Works like `asyncio.Event`."""

    def __init__(self, *, is_set: bool = False) -> None:
        self.is_set: bool = is_set
        self._waiters = Waiters()

    def set(self) -> None:
        self.is_set = True
        self._waiters.wake_all()

    def clear(self) -> None:
        self.is_set = False

    async def wait(self) -> None:
        if not self.is_set:
            await self._waiters.wait()


class SharedTask[Result]:
    """A task that continues if its callers are cancelled."""

    def __init__(self, work: Coroutine[Any, Any, Result], name: str) -> None:
        self.task: asyncio.Task[Result] = start_task(work, name=name)
        self._ended = Flag()
        self.task.add_done_callback(self._on_done)

    async def wait(self) -> None:
        """Waits for the end of the task. Does not raise its exception."""
        await self._ended.wait()

    def _on_done(self, task: asyncio.Task[Result]) -> None:
        # If all callers were cancelled, asyncio would log "exception was never retrieved".
        if not task.cancelled():
            task.exception()
        self._ended.set()
