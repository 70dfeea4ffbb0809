"""Runs a node's process: the event loop, signal handlers, background tasks and the measurement of loop lag.

Every background task belongs to a `Background` or `Tasks` object. If an essential task fails, the process exits: a
node that continues without its Raft loop or its disk thread does more harm than a stopped node.
"""

import asyncio
import ctypes
import errno
import gc
import os
import signal
import sys
from collections.abc import Callable, Coroutine
from time import perf_counter
from typing import Any

from ..telemetry.logs import SparseLog, get_logger
from ..timers import aligned

#: Interval between measurements of the event loop's lag. Other periodic tasks wake the node at the same times.
LAG_INTERVAL_SECONDS = 1.0

#: How long a thread may hold the GIL while another thread waits. The event loop gives up the GIL at every system
#: call. While another thread is busy (loading a snapshot), getting the GIL back would take 5 ms by default.
SWITCH_INTERVAL_SECONDS = 0.001

#: Arguments for `gc.set_threshold`. A node creates very few reference cycles, and with Python's default of 700 the
#: collector would run several times per millisecond under load.
GARBAGE_THRESHOLDS = (20_000, 20, 50)

#: The parameter of glibc's `mallopt` for the maximum number of heaps.
_M_ARENA_MAX = -8

#: The process or the host has run out of file descriptors.
DESCRIPTOR_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE})


log = get_logger("common.runtime")
sparse_log = SparseLog(log)


def run[Result](main: Coroutine[Any, Any, Result]) -> Result:
    """Runs `main` and returns its result. Uses uvloop if it is installed (it is not available on Windows)."""
    sys.setswitchinterval(SWITCH_INTERVAL_SECONDS)
    _share_one_heap()
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        runner.get_loop().set_exception_handler(on_loop_error)
        return runner.run(main)


def _share_one_heap() -> None:
    """By default, glibc gives each thread its own heap. The thread that restores a snapshot could then not reuse the
    memory of the old state, which the event loop has allocated."""
    if sys.platform == "linux" and (mallopt := getattr(ctypes.pythonapi, "mallopt", None)):
        mallopt(_M_ARENA_MAX, 1)


def on_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Logs uncaught errors of the event loop. If file descriptors run out, every pending connection causes an error.
    These errors are rate-limited and logged without a traceback."""
    error = context.get("exception")
    if isinstance(error, OSError) and error.errno in DESCRIPTOR_ERRNOS:
        sparse_log.error(
            "no descriptor is left for a connection",
            error=str(error),
            advice="raise the limit of open files (ulimit -n)",
        )
    else:
        loop.default_exception_handler(context)


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop


def freeze_garbage() -> None:
    """Excludes all objects created at startup from garbage collection. Call it once the node is set up.
    A full collection blocks the event loop for milliseconds per 100,000 objects.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GARBAGE_THRESHOLDS)


class Background:
    """Owns tasks that may run longer than the request handler or other code that started them."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def __len__(self) -> int:
        return len(self._tasks)

    def start(self, name: str, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Runs `work` as a named task until it finishes or `stop` is called."""
        task = asyncio.get_running_loop().create_task(work, name=name)
        self.keep(task)
        return task

    def keep(self, task: asyncio.Task[Any]) -> None:
        """Takes ownership of a running task."""
        self._tasks.add(task)
        task.add_done_callback(self._on_done)

    async def stop(self) -> None:
        """Cancels all tasks and waits for them to finish."""
        tasks = tuple(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)


class Tasks(Background):
    """Owns the essential background tasks of a process.

    The future `failed` completes when a task raises or `fail` is called. The process must then exit.
    """

    def __init__(self) -> None:
        super().__init__()
        self.failed: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()

    def fail(self, error: BaseException) -> None:
        """Reports a fatal error. Only the first error is kept."""
        if not self.failed.done():
            self.failed.set_result(error)

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        super()._on_done(task)
        error = None if task.cancelled() else task.exception()
        if error is None:
            return
        log.critical("background task died", task=task.get_name(), exc_info=error)
        self.fail(error)


def settle[Result](future: asyncio.Future[Result], result: Result, error: BaseException | None = None) -> None:
    """Completes `future` with `result`, or with `error` if given. Does nothing if it is already done or cancelled."""
    if future.done():
        return
    if error is not None:
        future.set_exception(error)
    else:
        future.set_result(result)


def on_stop_signals(callback: Callable[[str], None]) -> None:
    """Calls `callback` with the signal's name in the running loop on every SIGINT and SIGTERM."""
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        try:
            loop.add_signal_handler(number, callback, number.name)
        except NotImplementedError:
            # On Windows, use a plain signal handler. It runs outside the event loop, so it must wake the loop.
            signal.signal(number, lambda sent, _: loop.call_soon_threadsafe(callback, signal.Signals(sent).name))


def on_hangup(callback: Callable[[], None], *, on_closed: Callable[[], None]) -> None:
    """Calls `callback` on SIGHUP, or `on_closed` if a closed terminal caused the signal. Does nothing on Windows."""
    if sys.platform == "win32":
        return
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        # The process was started with nohup(1), so it must outlive the terminal.
        on_closed = callback
    before = _terminals()
    asyncio.get_running_loop().add_signal_handler(
        signal.SIGHUP, lambda: callback() if _terminals() == before else on_closed()
    )


def _terminals() -> list[int]:
    """Returns the standard file descriptors that are connected to an open terminal."""
    return [number for number in range(3) if os.isatty(number)]


async def measure_loop_lag(
    observe: Callable[[float], None], *, interval_seconds: float = LAG_INTERVAL_SECONDS
) -> None:
    """Periodically calls `observe` with the seconds by which the event loop overslept."""
    while True:
        sleep_seconds = aligned(interval_seconds)
        due = perf_counter() + sleep_seconds
        await asyncio.sleep(sleep_seconds)
        observe(max(0.0, perf_counter() - due))
