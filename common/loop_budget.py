"""Spreads a burst of work over several iterations of the event loop, so that other tasks can run in between."""

import asyncio
from collections import deque

#: A request body larger than `SHORT_BODY_BYTES_MAX` waits for a `LoopBudget`, so that the node decodes only about
#: `BODY_BUDGET_BYTES` per loop iteration. Otherwise a burst of large bodies would delay the node's heartbeats, and
#: the node would lose leadership.
SHORT_BODY_BYTES_MAX, BODY_BUDGET_BYTES = 4 << 10, 128 << 10
#: Maximum number of tasks to wake per loop iteration.
WAKEUP_BUDGET = 64


class LoopBudget:
    """Admits work in FIFO order, up to a total of about `size_max` per iteration of the event loop."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        #: Total size admitted in this iteration. None while idle, when no reset is scheduled.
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
        """Admits waiters while the budget lasts. Returns the new value of `used`, this iteration's total."""
        while self._waiters and used < self._size_max:
            future, size = self._waiters.popleft()
            if not future.done():
                future.set_result(None)
                used += size
        self._used = used
        return used
