"""Runs a long command, transaction or script in slices, so that it does not block the node.

A command first runs without interruption. If it needs more than a few milliseconds, it is undone and runs again as a
long run. A long run has its own stack (a greenlet), so it can pause anywhere, even inside a Lua script. Other clients
and Raft run during the pauses. That is safe, because values are immutable and the command's keys are reserved.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from contextvars import copy_context
from typing import Any, cast

from greenlet import getcurrent, greenlet  # type: ignore[import-untyped]  # typed, but without a py.typed marker

AroundSlice = Callable[[], AbstractAsyncContextManager[None]]

PACED_ITEMS = 2_000


class NeedsLongRun(Exception):
    """The command has used up the time for a run without pauses."""


class Abandoned(Exception):
    """Unwinds the stack of a long run whose result is no longer needed."""


class LongRun:
    """One attempt to run a command with pauses."""

    def __init__(self) -> None:
        self._caller = getcurrent()
        self._is_abandoned = False
        self._paused_s = 0.0
        #: The value of `cpu_s` after the last pause.
        self.resumed_s = self.cpu_s()

    def cpu_s(self) -> float:
        """Returns the thread's CPU clock, without the time of the pauses."""
        return time.thread_time() - self._paused_s

    def abandon(self) -> None:
        """Makes the current pause, and then `run`, raise `Abandoned`."""
        self._is_abandoned = True

    def paced[Result](self, items: Iterable[Result]) -> Iterator[Result]:
        """Yields items that each take a few microseconds of work, and pauses regularly."""
        for number, item in enumerate(items, 1):
            if not number % PACED_ITEMS:
                self.pause()
            yield item

    def pause(self, until: asyncio.Future[None] | None = None) -> None:
        """Lets the event loop run once, or `until` a future is done. Only the function of `run` may call this."""
        if not self._is_abandoned:
            self.resumed_s = self.cpu_s()
            self._caller.switch(until)
            self._paused_s = time.thread_time() - self.resumed_s
        if self._is_abandoned:
            raise Abandoned

    async def run[Result](self, function: Callable[[], Result], around_slice: AroundSlice = nullcontext) -> Result:
        """Runs each slice of `function` in a context from `around_slice`."""
        if self._is_abandoned:
            raise Abandoned
        runner = greenlet(function)
        # A greenlet starts with an empty context. The simulator finds the node of a callback in its context.
        runner.gr_context = copy_context()
        try:
            while True:
                async with around_slice():
                    result = self._resume(runner)
                if runner.dead:
                    return cast(Result, result)
                await (result or asyncio.sleep(0))
        finally:
            if not runner.dead:
                self._is_abandoned = True
                with suppress(Abandoned):
                    self._resume(runner)

    def _resume(self, runner: greenlet) -> Any:
        # Look up the caller each time, because in the simulator the event loop may have moved to another greenlet.
        runner.parent = self._caller = getcurrent()
        return runner.switch()
