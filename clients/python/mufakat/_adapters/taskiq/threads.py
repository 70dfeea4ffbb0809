"""Keeps the tasks of a queue with a rate from waiting for a thread.

taskiq requests 100 tasks, but has only a few threads for tasks without `async`. A rate counts deliveries, so the
waiting tasks could later start faster than it allows. Other queues are not slowed down, because their `async` tasks
can run while all threads are busy.
"""

import asyncio
from math import inf
from time import monotonic
from typing import Any
from weakref import WeakSet

from ...messages import Message
from ...queues import Queue

#: A worker whose threads are busy reads the queue's settings at most once in this time.
SETTINGS_SECONDS = 1.0


class Threads:
    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        #: The size of taskiq's executor. It is unknown until taskiq has begun a task.
        self._size: float = inf
        #: The messages whose tasks have a thread or wait for one.
        self._users: WeakSet[Message[Any]] = WeakSet()
        self._freed: asyncio.Event | None = None
        self._has_rate = False
        self._read_s = -inf

    def add(self, message: Message[Any]) -> None:
        """Counts a message whose task needs a thread."""
        self._users.add(message)

    def on_begun(self, message: Message[Any], callback: asyncio.Task[Any]) -> None:
        """`callback` is the asyncio task in which taskiq processes the message."""
        if message not in self._users:
            return
        if self._size == inf:
            # taskiq does not pass its executor to the broker. The task runs a method of its `Receiver`.
            frame = getattr(callback.get_coro(), "cr_frame", None)
            executor = getattr(frame and frame.f_locals.get("self"), "executor", None)
            self._size = getattr(executor, "_max_workers", inf)
        callback.add_done_callback(lambda _: self._remove(message))

    def _remove(self, message: Message[Any]) -> None:
        self._users.discard(message)
        if self._freed is not None:
            self._freed.set()

    async def wait_free(self) -> None:
        """Waits for a free thread if the queue has a rate.

        Raises:
            MufakatError: the settings of the queue cannot be read.
        """
        if len(self._users) >= self._size and monotonic() - self._read_s >= SETTINGS_SECONDS:
            stats = await self._queue.stats()
            rates = (stats["settings"][name] for name in ("per_second", "group_per_second"))
            # An exception can give one message group a rate.
            self._has_rate, self._read_s = any(rates) or bool(stats.get("exceptions")), monotonic()
        while self._has_rate and len(self._users) >= self._size:
            self._freed = asyncio.Event()
            await self._freed.wait()
