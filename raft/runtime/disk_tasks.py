"""Owns the tasks in which a replica works on its snapshots and payload files."""

import asyncio
from collections.abc import Callable
from typing import Any

from mufakat_server.common.system.runtime import Background

from ..storage.disk_queue import DiskClosed


class DiskTasks(Background):
    """Calls `fail` with the exception of a task, which stops the replica."""

    def __init__(self, fail: Callable[[BaseException], None]) -> None:
        super().__init__()
        self._fail = fail
        #: A thread cannot be cancelled, so long work on a thread checks this flag.
        self.is_stopping = False

    async def stop(self) -> None:
        self.is_stopping = True
        await super().stop()

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        super()._on_done(task)
        error = None if task.cancelled() else task.exception()
        # Ignore DiskClosed: either the node is stopping, or a disk error has already been reported to it.
        if error is not None and not isinstance(error, DiskClosed):
            self._fail(error)
