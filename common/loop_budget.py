"""Spreads a burst of work over several iterations of the event loop, so that other tasks can run in between."""

import asyncio
from collections import deque

#: A node decodes only about `BODY_BUDGET_BYTES` of request bodies per loop iteration. Otherwise a burst of large
#: bodies would delay its heartbeats, and it would lose leadership. Bodies up to `SHORT_BODY_BYTES_MAX` are exempt.
SHORT_BODY_BYTES_MAX, BODY_BUDGET_BYTES = 4 << 10, 128 << 10
#: Maximum number of tasks to wake per loop iteration.
WAKEUP_BUDGET = 64


class LoopBudget:
    """Lets jobs start in FIFO order. The sizes of the jobs in one event loop iteration add up to about `size_max`."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        #: Total size of the jobs started in this iteration. None while idle (`_next_iteration` is not scheduled).
        self._used: int | None = None
        self._waiters: deque[tuple[asyncio.Future[None], int]] = deque()

    async def wait(self, size: int) -> None:
        """Waits until work of this size may start."""
        future = asyncio.get_running_loop().create_future()
        self.wake(future, size)
        if not future.done():
            await future

    def wake(self, future: asyncio.Future[None], size: int = 1) -> None:
        """Resolves `future` when work of this size may start, which may be immediately."""
        if self._used is None:
            self._used = 0
            asyncio.get_running_loop().call_soon(self._next_iteration)
        self._waiters.append((future, size))
        self._admit(self._used)

    def _next_iteration(self) -> None:
        if self._admit(0):
            asyncio.get_running_loop().call_soon(self._next_iteration)
        else:
            self._used = None

    def _admit(self, used: int) -> int:
        """Wakes waiters and adds their sizes to `used`, until it reaches the limit. Returns the new total."""
        while self._waiters and used < self._size_max:
            future, size = self._waiters.popleft()
            if not future.done():
                future.set_result(None)
                used += size
        self._used = used
        return used
