"""Runs a long command, transaction or script in slices, so that it does not block the node.

A command first runs without interruption. If it needs more than a few milliseconds, it is undone and runs again as a
long run. A long run has its own stack (a greenlet), so it can pause anywhere, even inside a Lua script. Other clients
and Raft run during the pauses. That is safe: values are immutable, and the command's writes are committed only if
the keys that it read have not changed.
"""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from greenlet import getcurrent, greenlet  # type: ignore[import-untyped]  # typed, but without a py.typed marker

Result = TypeVar("Result")


class NeedsLongRun(Exception):
    """The command has used up the time for a run without pauses."""


class _Abandoned(Exception):
    """Unwinds the stack of a long run whose result is no longer needed."""


class LongRun:
    """One attempt to run a command with pauses. `check` is called after each pause, and may raise to abort."""

    def __init__(self, check: Callable[[], None] = lambda: None) -> None:
        self._check = check
        self._caller = getcurrent()
        self._is_abandoned = False
        self._paused_s = 0.0
        #: The value of `cpu_s` after the last pause.
        self.resumed_s = self.cpu_s()

    def cpu_s(self) -> float:
        """Returns the thread's CPU clock, without the time of the pauses."""
        return time.thread_time() - self._paused_s

    def pause(self) -> None:
        """Lets the event loop run once. Only the function that was passed to `run` may call this."""
        if not self._is_abandoned:
            self.resumed_s = self.cpu_s()
            self._caller.switch()
            self._paused_s = time.thread_time() - self.resumed_s
        if self._is_abandoned:
            raise _Abandoned

    async def run(self, function: Callable[[], Result]) -> Result:
        runner = greenlet(function)
        try:
            while True:
                result: Result = self._resume(runner)
                if runner.dead:
                    return result
                await asyncio.sleep(0)
                self._check()
        finally:
            if not runner.dead:
                self._is_abandoned = True
                with suppress(_Abandoned):
                    self._resume(runner)

    def _resume(self, runner: greenlet) -> Any:
        # Look up the caller each time, because in the simulator the event loop may have moved to another greenlet.
        runner.parent = self._caller = getcurrent()
        return runner.switch()
