"""The `timeout` of one job. A coroutine is cancelled. A thread cannot be stopped, so its stack is logged."""

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from traceback import format_stack
from typing import Any

from .._runtime.system_threads import original

logger: logging.Logger = logging.getLogger("mufakat")


class TimeLimit:
    """The time begins when the function starts, which can be later in a busy thread pool."""

    def __init__(self, seconds: float, name: str, message: object) -> None:
        self._seconds = seconds
        self._name = name
        self._message = message
        self._loop = asyncio.get_running_loop()
        #: The event loop time at which the limit ends. None until a thread has started the function.
        self._until_s: float | None = None
        self._timer: asyncio.TimerHandle
        #: The system thread that runs the function, and its greenlet under gevent or in a simulation.
        self._thread_id = 0
        self._greenlet: Any = None

    @asynccontextmanager
    async def cancelling(self) -> AsyncIterator[None]:
        """Cancels the block at the limit, and then raises `TimeoutError`.

        It does so even if the block catches the cancellation, because its work is then probably incomplete.
        """
        limit, cause = asyncio.timeout_at(self._until_s or self._loop.time() + self._seconds), None
        try:
            async with limit:
                yield
        except (Exception, asyncio.CancelledError) as error:
            # This may hide a further cancellation. That is safe, because the task ends with its message.
            if not limit.expired():
                raise
            cause = error
        if limit.expired():
            raise TimeoutError(f"The job has exceeded its `timeout` of {self._seconds:g} s.") from cause

    @contextmanager
    def watching(self, function: Callable[[Any], Any]) -> Iterator[Callable[[Any], Any]]:
        """Yields a wrapper of the function for a thread. Logs its stack if it still runs at the limit."""

        def call(payload: Any) -> Any:
            self._thread_id = original("_thread", "get_ident")()
            if greenlet := sys.modules.get("greenlet"):
                self._greenlet = greenlet.getcurrent()
            self._until_s = self._loop.time() + self._seconds
            try:
                return function(payload)
            finally:
                # A blocked event loop may run the timer late, when this thread already has another job.
                self._thread_id = 0

        self._timer = self._loop.call_later(self._seconds, self._on_timer)
        try:
            yield call
        finally:
            self._timer.cancel()

    def _on_timer(self) -> None:
        # The thread sets no timer itself, because that would wake the event loop once more for each job.
        if self._until_s is None:
            self._timer = self._loop.call_later(self._seconds, self._on_timer)
        else:
            self._timer = self._loop.call_at(self._until_s, self._log_stack)

    def _log_stack(self) -> None:
        # A greenlet has a frame only while it is suspended.
        frame = getattr(self._greenlet, "gr_frame", None) or sys._current_frames().get(self._thread_id)
        if self._thread_id and frame is not None:
            logger.error(
                "%s has exceeded its `timeout` of %g s on %r. A thread cannot be stopped, so the message stays in "
                "flight until the function ends. The thread is here:\n%s",
                self._name,
                self._seconds,
                self._message,
                "".join(format_stack(frame)).rstrip(),
            )
