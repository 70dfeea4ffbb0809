"""A registered worker function, and its call in a task or in a thread."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from typing import Any, Protocol

from ._connection.calls import Calls
from ._source import Source
from ._threads import Threads
from .backoff import Backoff

#: A stopping worker logs that it waits for a thread after this time.
WAIT_NOTICE_SECONDS = 2.0

logger: logging.Logger = logging.getLogger("mufakat")


class Delivered(Protocol):
    """A message."""

    payload: Any
    has_succeeded: bool


@dataclass(frozen=True, slots=True)
class Handler:
    """A function with the arguments of `Queue.worker` and of its queues."""

    name: str
    function: Callable[..., Any]
    source: Source
    visibility: float | None
    type: Any
    retry: Backoff | None
    concurrency: int

    async def call(self, message: Delivered, threads: Threads, calls: Calls) -> None:
        if iscoroutinefunction(self.function):
            await self.function(message.payload)
            return
        result = await self._call_in_thread(message, threads, calls)
        if isawaitable(result):
            # The function is async but has a synchronous decorator, so its coroutine must still be awaited.
            task = asyncio.current_task()
            if task is not None and task.cancelling():
                # `_call_in_thread` ignored a cancellation. Repeat it, so that it stops the coroutine.
                task.cancel()
            await result

    async def _call_in_thread(self, message: Delivered, threads: Threads, calls: Calls) -> Any:
        """Runs the function in a thread and returns its result.

        If the calling task is cancelled while the function runs, this method keeps waiting for the thread. That is
        safe, because the task handles only one message and then ends. A second cancellation ends the waiting.
        """
        submitted = threads.submit(partial(copy_context().run, _call, self.function, message))
        ending = asyncio.wrap_future(submitted)
        try:
            try:
                await asyncio.wait({ending})
            except asyncio.CancelledError:
                # Do not wait if the function has not started, or if the client is closed and cannot send an ack.
                if submitted.cancel() or calls.nodes.is_closed:
                    raise
                done, _ = await asyncio.wait({ending}, timeout=WAIT_NOTICE_SECONDS)
                if not done:
                    logger.warning("%s is stopping, and waits for its thread to finish", self.name)
                    await asyncio.wait({ending})
        except asyncio.CancelledError:
            ending.cancel()
            raise
        return ending.result()


def _call(function: Callable[..., Any], message: Delivered) -> Any:
    """Calls the function, and converts `StopIteration` to `RuntimeError` because a future cannot carry it."""
    try:
        result = function(message.payload)
    except StopIteration as error:
        raise RuntimeError("The function raised StopIteration.") from error
    # Record the success here, because a blocked event loop may not see it before the process ends.
    message.has_succeeded = not isawaitable(result)
    return result
