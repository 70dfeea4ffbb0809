"""The running jobs of a worker. The library and `mufakat queue run` drain them in the same way."""

import asyncio
from collections.abc import Coroutine
from typing import Any

from .._runtime.tasks import start_task
from ..messages import Message


class Jobs:
    """A *job* is the task that handles one message inside an `async with message` block."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self._group = group
        self.running: dict[asyncio.Task[None], Message[Any]] = {}

    def start(self, message: Message[Any], work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        task = start_task(work, name=f"{name} {message.id}", group=self._group)
        self.running[task] = message
        task.add_done_callback(self.running.pop)
        return task

    def unfinished(self) -> int:
        """Returns the number of jobs that have not settled their message."""
        return sum(not message.has_ended for message in self.running.values())

    async def drain(self, seconds: float) -> int:
        """Lets the jobs finish for up to `seconds`, then cancels the rest and returns their number.

        The message of a cancelled job is requeued, and its delivery does not count as an attempt.
        """
        if self.running:
            await asyncio.wait(self.running, timeout=max(seconds, 0.0))
        unfinished = self.unfinished()
        for task, message in self.running.items():
            message.is_interrupted = True
            task.cancel()
        return unfinished
