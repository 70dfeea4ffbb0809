"""The load generator. Each client runs one operation at a time. This module knows no protocol.

Without a rate, the load is a closed loop: a client starts its next operation when the previous one ends. Each client
then sees a stall only once ("coordinated omission"). With a rate, every operation has a planned start, and its
latency counts from there. A stall then also shows in the operations that had to wait for a free client.

Clients report through callbacks, because a task for each operation would limit the highest rates.
"""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from math import ceil
from time import perf_counter
from typing import Protocol

from .tally import Tally


class OperationFailed(Exception):
    """An operation did not succeed. The load counts it and continues. Any other exception ends the load."""


#: Called once at the end of an operation, with None if it succeeded.
OnEnd = Callable[[Exception | None], None]


class LoadClient(Protocol):
    #: True if the client cannot run any more operations.
    is_lost: bool

    def begin(self, on_end: OnEnd) -> None:
        """Starts one operation."""

    def give_up(self, error: OperationFailed) -> None:
        """Ends the pending operation with this error."""


class TaskClient:
    """A client whose operation is a coroutine."""

    def __init__(self, operation: Callable[[], Coroutine[None, None, None]]) -> None:
        self.is_lost = False
        self._operation = operation
        self._task: asyncio.Task[None] | None = None
        self._cancellation = OperationFailed("The operation was cancelled.")

    def begin(self, on_end: OnEnd) -> None:
        self._task = asyncio.create_task(self._operation())
        self._task.add_done_callback(partial(self._on_done, on_end))

    def give_up(self, error: OperationFailed) -> None:
        assert self._task is not None
        self._cancellation = error
        self._task.cancel()

    def _on_done(self, on_end: OnEnd, task: asyncio.Task[None]) -> None:
        error = task.exception() if not task.cancelled() else self._cancellation
        self.is_lost = task.cancelled()
        # The event loop itself raises KeyboardInterrupt and SystemExit.
        on_end(error if error is None or isinstance(error, Exception) else self._cancellation)


class Load:
    """One run of some clients.

    Args:
        seconds: the time in which operations start. Without a rate, each client runs at least one.
        give_up_s: operations that are still pending this long after that time count as failed.
        rate: operations per second, for all clients together. None means as many as possible.
        backoff_s: the pause of a client after a failure. Without it, a node that fails quickly would seem to fail
            more often.
    """

    def __init__(
        self,
        clients: Sequence[LoadClient],
        seconds: float,
        *,
        give_up_s: float,
        rate: float | None = None,
        backoff_s: float = 0.0,
    ) -> None:
        self._clients = clients
        self._seconds = seconds
        self._give_up_s = give_up_s
        self._rate = rate
        self._backoff_s = backoff_s
        #: All intervals that have been taken. It is complete when `run` has returned.
        self.total = Tally()
        self._interval = Tally()
        #: Times by `perf_counter`, because the event loop's clock is coarse on Windows.
        self._began_s = self._interval_began_s = perf_counter()
        self._end_s = self._began_s + seconds
        #: The number of planned starts that were given to a client.
        self._planned = 0
        #: The clients that have not finished, each with the timer of its next operation if it is waiting.
        self._active: dict[LoadClient, asyncio.TimerHandle | None] = {}
        self._is_over = asyncio.Event()
        self._is_done = asyncio.Event()
        self._fatal: Exception | None = None

    @property
    def is_running(self) -> bool:
        return bool(self._active)

    @property
    def skipped(self) -> int:
        """After the run: the number of planned operations that never started, because all clients were busy."""
        due = 0 if self._rate is None else ceil((self._end_s - self._began_s) * self._rate - 1e-6)
        return max(0, due - self.total.successes - self.total.failures)

    async def run(self) -> Tally:
        """Runs the load and returns its total. Raises the first exception that is not an `OperationFailed`."""
        if self._is_over.is_set() or not self._clients:
            return self.total
        self._began_s = self._interval_began_s = perf_counter()
        self._end_s = self._began_s + self._seconds
        self._active = dict.fromkeys(self._clients)
        for client in self._clients:
            if self._rate is None:
                self._begin(client, perf_counter())
            else:
                self._plan(client, self._began_s)
        timers = [asyncio.get_running_loop().call_later(self._seconds, self._end)]
        try:
            await self._is_over.wait()
            timers.append(asyncio.get_running_loop().call_later(self._give_up_s, self._give_up))
            await self._is_done.wait()
        finally:
            self.stop()
            for timer in timers:
                timer.cancel()
        self.take_interval()
        if self._fatal is not None:
            raise self._fatal
        return self.total

    def stop(self) -> None:
        """Starts no more operations. `run` still waits for the pending ones."""
        self._end_s = min(self._end_s, perf_counter())
        self._end()

    def take_interval(self) -> Tally:
        """Returns the operations that ended since the previous call, and adds them to the total."""
        now_s, taken = perf_counter(), self._interval
        taken.seconds = now_s - self._interval_began_s
        self._interval, self._interval_began_s = Tally(), now_s
        self.total.extend(taken)
        return taken

    def _begin(self, client: LoadClient, began_s: float) -> None:
        client.begin(partial(self._on_end, client, began_s))

    def _on_end(self, client: LoadClient, began_s: float, error: Exception | None) -> None:
        now_s = perf_counter()
        self._interval.add(now_s - began_s, error)
        if error is not None and not isinstance(error, OperationFailed):
            self._fatal = self._fatal or error
            self.stop()
        if now_s >= self._end_s or client.is_lost or self._is_over.is_set():
            self._finish(client)
        elif error is None and self._rate is None:
            self._begin(client, now_s)
        else:
            self._plan(client, now_s if error is None else now_s + self._backoff_s)

    def _plan(self, client: LoadClient, earliest_s: float) -> None:
        """Sets the timer of the client's next operation."""
        planned_s = earliest_s
        if self._rate is not None:
            planned_s = self._began_s + self._planned / self._rate
            self._planned += 1
        delay_s = max(planned_s, earliest_s) - perf_counter()
        self._active[client] = asyncio.get_running_loop().call_later(delay_s, self._on_due, client, planned_s)

    def _on_due(self, client: LoadClient, planned_s: float) -> None:
        if planned_s >= self._end_s:
            self._finish(client)
            return
        self._active[client] = None
        # A timer can fire early by the resolution of the event loop's clock.
        now_s = perf_counter()
        self._begin(client, now_s if self._rate is None else min(planned_s, now_s))

    def _finish(self, client: LoadClient) -> None:
        del self._active[client]
        if not self._active:
            self._is_over.set()
            self._is_done.set()

    def _end(self) -> None:
        self._is_over.set()
        for client, timer in tuple(self._active.items()):
            if timer is not None:
                timer.cancel()
                self._finish(client)

    def _give_up(self) -> None:
        for client in tuple(self._active):
            client.give_up(OperationFailed(f"No response came within {self._give_up_s:.0f} s after the end."))
