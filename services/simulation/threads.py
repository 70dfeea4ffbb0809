"""Threads of simulated processes. One thread runs at a time, and it runs until it blocks in virtual time.

A thread is a greenlet. When it blocks on a queue, an event or a disk, it switches to the simulation, which resumes
it later. So a node's threaded code runs unchanged in a simulation. If an event loop makes a blocking call, the
simulation stalls that loop for the duration of the call, as in a real process.
"""

import asyncio
import queue
from collections import deque
from collections.abc import Callable
from typing import Any

from greenlet import getcurrent, greenlet  # type: ignore[import-untyped]  # typed, but without a py.typed marker

from mufakat_server.common.system.runtime import settle

from .loop import Process, WorldLoop

#: Range of the scheduling delay of a runnable thread, in microseconds.
SWITCH_US = (1, 40)


class Thread(greenlet):  # type: ignore[misc]  # see the import of greenlet
    def __init__(self, process: Process, name: str, body: Callable[[], None]) -> None:
        super().__init__(body)
        self.process = process
        self.name = name
        self.gr_context = process.context.copy()
        #: Counts how often the thread was resumed. A scheduled wake-up is ignored if this count has changed since.
        self.waits = 0


class SimulatedThreads:
    """All threads of a simulation. `of(process)` returns the `common.threads.Threads` of one process."""

    def __init__(self, loop: WorldLoop) -> None:
        self._loop = loop
        loop.run_on_thread = self._run_call
        #: Keeps unfinished threads alive. Garbage collection would run their cleanup code, even in a killed process.
        self._alive: dict[Thread, None] = {}

    def of(self, process: Process) -> ProcessThreads:
        return ProcessThreads(self, process)

    @property
    def is_current(self) -> bool:
        """True if the caller is a simulated thread, and False if it is an event loop."""
        return isinstance(getcurrent(), Thread)

    def pause(self, seconds: float) -> bool:
        """Blocks the calling thread for `seconds` and returns False.

        A simulated event loop cannot be suspended in the middle of a call. So if the caller is an event loop, this
        returns True immediately, and delays the loop's next iteration by `seconds`.
        """
        thread = getcurrent()
        if isinstance(thread, Thread):
            self.block(round(seconds * 1_000_000))
            return False
        process = self._loop.process
        process.busy_until_us = max(process.busy_until_us, self._loop.now_us) + round(seconds * 1_000_000)
        return True

    def start(self, process: Process, name: str, body: Callable[[], None]) -> None:
        thread = Thread(process, name, body)
        self._alive[thread] = None
        self._resume_after(thread, thread.waits, self._loop.random.randint(*SWITCH_US))

    def block(self, limit_us: int | None) -> bool:
        """Blocks this thread until it is woken, for at most `limit_us` microseconds. Returns True if it was woken."""
        thread = getcurrent()
        assert isinstance(thread, Thread), "an event loop would block here forever"
        if limit_us is not None:
            self._resume_after(thread, thread.waits, limit_us, False)
        woken: bool = thread.parent.switch()
        return woken

    def wake(self, thread: Thread, waits: int) -> None:
        """Wakes a thread, unless it was already resumed. `waits` is the value of `thread.waits` when it blocked."""
        self._resume_after(thread, waits, self._loop.random.randint(*SWITCH_US))

    def _resume_after(self, thread: Thread, waits: int, delay_us: int, woken: bool = True) -> None:
        self._loop.after(delay_us, thread.process.when_running, lambda: self._switch(thread, waits, woken))

    def _switch(self, thread: Thread, waits: int, woken: bool) -> None:
        if thread.waits != waits or thread.dead:
            return
        thread.waits += 1
        thread.parent = getcurrent()
        self._loop.events += 1
        thread.switch(woken) if waits else thread.switch()
        if thread.dead:
            self._alive.pop(thread, None)

    def _run_call(self, process: Process, call: Callable[[], Any], future: asyncio.Future[Any]) -> None:
        def run() -> None:
            try:
                result, error = call(), None
            except BaseException as raised:
                result, error = None, raised
            process.call_soon(settle, future, result, error)

        self.start(process, "executor", run)


class ProcessThreads:
    """Implements `common.threads.Threads` for one process."""

    def __init__(self, threads: SimulatedThreads, process: Process) -> None:
        self._threads = threads
        self._process = process

    def start(self, name: str, body: Callable[[], None]) -> None:
        self._threads.start(self._process, name, body)

    def queue(self, size_max: int = 0) -> SimulatedQueue[Any]:
        return SimulatedQueue(self._threads, size_max)

    def event(self) -> SimulatedEvent:
        return SimulatedEvent(self._threads)

    def monotonic(self) -> float:
        return self._process.time()


class _Waiters:
    """A FIFO wait list of threads."""

    def __init__(self, threads: SimulatedThreads) -> None:
        self._threads = threads
        self._waiting: deque[tuple[Thread, int]] = deque()

    def wait(self, timeout: float | None) -> bool:
        thread = getcurrent()
        assert isinstance(thread, Thread), "an event loop would block here forever"
        waiter = (thread, thread.waits)
        self._waiting.append(waiter)
        woken = self._threads.block(None if timeout is None else round(timeout * 1_000_000))
        if not woken and waiter in self._waiting:
            self._waiting.remove(waiter)
        return woken

    def wake_one(self) -> None:
        if self._waiting:
            self._threads.wake(*self._waiting.popleft())

    def wake_all(self) -> None:
        while self._waiting:
            self.wake_one()


class SimulatedQueue[Item]:
    """See `common.threads.Queue`."""

    def __init__(self, threads: SimulatedThreads, size_max: int) -> None:
        self._items: deque[Item] = deque()
        self._size_max = size_max
        self._takers = _Waiters(threads)
        self._putters = _Waiters(threads)

    def empty(self) -> bool:
        return not self._items

    def full(self) -> bool:
        return 0 < self._size_max <= len(self._items)

    def put(self, item: Item) -> None:
        while self.full():
            self._putters.wait(None)
        self.put_nowait(item)

    def put_nowait(self, item: Item) -> None:
        if self.full():
            raise queue.Full
        self._items.append(item)
        self._takers.wake_one()

    def get(self, timeout: float | None = None) -> Item:
        while not self._items:
            if not self._takers.wait(timeout) and not self._items:
                raise queue.Empty
        return self.get_nowait()

    def get_nowait(self) -> Item:
        if not self._items:
            raise queue.Empty
        item = self._items.popleft()
        self._putters.wake_one()
        return item


class SimulatedEvent:
    """See `common.threads.Event`."""

    def __init__(self, threads: SimulatedThreads) -> None:
        self._is_set = False
        self._waiters = _Waiters(threads)

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self._waiters.wake_all()

    def wait(self, timeout: float | None = None) -> bool:
        if not self._is_set:
            self._waiters.wait(timeout)
        return self._is_set
