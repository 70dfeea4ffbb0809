"""Defines a node's interface to threads, thread queues and events, so that a simulation can replace them.

Work that may block on a hanging disk runs on these threads. They are daemon threads, so unlike the event loop's
executor they cannot prevent the process from exiting. A simulation schedules its threads deterministically from a
seed, so other node code must not create threads or thread queues directly.
"""

import queue
import threading
import time
from collections.abc import Callable
from typing import Any, Protocol


class Queue[Item](Protocol):
    """The subset of `queue.Queue` that nodes use."""

    def put(self, item: Item, /) -> None:
        """Blocks while the queue is full."""

    def put_nowait(self, item: Item, /) -> None:
        """Raises `queue.Full` if the queue is full."""

    def get(self, *, timeout: float | None = None) -> Item:
        """Blocks until an item is available. Raises `queue.Empty` after `timeout` seconds."""

    def get_nowait(self) -> Item:
        """Raises `queue.Empty` if the queue is empty."""

    def empty(self) -> bool: ...

    def full(self) -> bool: ...


class Event(Protocol):
    """The subset of `threading.Event` that nodes use."""

    def set(self) -> None: ...

    def is_set(self) -> bool: ...

    def wait(self, timeout: float | None = None) -> bool:
        """Blocks until the event is set or `timeout` seconds have passed. Returns whether it is set."""


class Threads(Protocol):
    """A factory for threads and their synchronization objects."""

    def start(self, name: str, body: Callable[[], None]) -> None:
        """Runs `body` on a new daemon thread."""

    def queue(self, size_max: int = 0) -> Queue[Any]:
        """Returns a new queue for at most `size_max` items. 0 means unbounded."""

    def event(self) -> Event:
        """Returns a new event that is not set."""

    def monotonic(self) -> float:
        """Returns monotonic time in seconds, for timing work on a thread."""


class _Unbounded(queue.SimpleQueue[Any]):
    """An unbounded queue. It is faster than `queue.Queue`, because it needs no Python-level lock."""

    __slots__ = ()

    def full(self) -> bool:
        return False


class SystemThreads:
    """Implements `Threads` with operating system threads."""

    def start(self, name: str, body: Callable[[], None]) -> None:
        threading.Thread(target=body, name=name, daemon=True).start()

    def queue(self, size_max: int = 0) -> Queue[Any]:
        return queue.Queue(size_max) if size_max else _Unbounded()

    def event(self) -> Event:
        return threading.Event()

    def monotonic(self) -> float:
        return time.monotonic()


SYSTEM_THREADS: Threads = SystemThreads()


def on_thread_error(report: Callable[[str, BaseException], None]) -> None:
    """Makes each thread that dies of an uncaught exception call `report(thread name, error)` first."""

    def hook(died: threading.ExceptHookArgs) -> None:
        report(died.thread.name if died.thread else "", died.exc_value or died.exc_type())

    threading.excepthook = hook
