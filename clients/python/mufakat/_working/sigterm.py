"""Turns SIGTERM into an ordinary exit, once the workers of this process have stopped.

    SIGTERM ──> each listener drains ──> leaders step down ──> each listener raises SystemExit ──> cleanup

A thread supervises these steps, because a job may hang or block its event loop, and the cleanup may hang too. A
second SIGTERM ends the process at once, unless it is a copy of the first (see `signal_copies`).
"""

import _thread
import asyncio
import atexit
import logging
import os
import signal
import sys
import time
from _queue import Empty, SimpleQueue
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from signal import SIG_DFL, SIGTERM, getsignal
from signal import signal as set_signal
from typing import Any, NoReturn, Protocol

from .._locking import exiting
from .._runtime.signal_copies import SignalCopies
from .._runtime.system_threads import original
from .logs import flush_output

#: The last requests of a listener get this time.
REQUEUE_SECONDS = 1.0
#: After the drain, the program gets this time to exit.
EXIT_SECONDS = 5.0
#: The last log line and the buffered output get this time, because a stuck thread may hold their locks.
FLUSH_SECONDS = 0.25
#: Other processes take over this long after the time at which this one must have ended.
MARGIN_SECONDS = 1.0

logger: logging.Logger = logging.getLogger("mufakat")


class Listener(Protocol):
    """Any thread may call these methods."""

    drain_seconds_max: float

    def on_sigterm(self) -> None:
        """Starts to drain, and later calls `drained`. Runs in a signal handler, so it must not block."""

    def requeue(self, delay: float, seconds: float) -> None:
        """Settles the messages within `seconds`, because the drain has not ended. Unfinished ones get the `delay`."""

    def on_exit(self) -> None:
        """Abandons the remaining jobs, and raises `SystemExit` in the program. May be called twice."""


_listeners: set[Listener] = set()
#: The listeners of the main thread. The signal handler is installed while there is one.
_main_listeners: set[Listener] = set()
#: The listeners that have not drained yet, each with the end of its time.
_draining: dict[Listener, float] = {}
#: Wakes the supervising thread. Unlike `threading.Event`, this class is not replaced by gevent.
_changed: SimpleQueue[None] = SimpleQueue()
_copies = SignalCopies()
#: True after SIGTERM or `begin_drain`.
_has_arrived = False
#: True if the next SIGTERM ends the process.
_was_signalled = False
#: The callback of `own`. While there is one, the signal handler is installed even without a listener.
_owner: Callable[[], None] | None = None


@contextmanager
def listening(listener: Listener) -> Iterator[None]:
    """Passes SIGTERM to the listener, if the main thread has a listener and the program has no handler."""
    exiting.spare_enclosing_leaders()
    try:
        _listeners.add(listener)
        if getsignal(SIGTERM) in (SIG_DFL, _on_signal) and _set_handler(is_default=False):
            _main_listeners.add(listener)
        if _has_arrived:
            _notify(listener)
        if exiting.has_begun():
            listener.on_exit()
        yield
    finally:
        _listeners.discard(listener)
        drained(listener)
        if listener in _main_listeners:
            _main_listeners.remove(listener)
            if not (_main_listeners or _has_arrived or _owner) and getsignal(SIGTERM) is _on_signal:
                _set_handler(is_default=True)


def warn_if_unheard() -> None:
    """Called within `listening`, by a run that has no other way to drain."""
    if getsignal(SIGTERM) is _on_signal:
        return
    if getsignal(SIGTERM) is SIG_DFL:
        cause = "it is not in the main thread, and no other `run()` is"
    else:
        cause = "the program already handles or ignores that signal"
    logger.warning("`run()` will not drain after SIGTERM, because %s: pass `stop`, or use `mufakat worker`", cause)


def own(on_signal: Callable[[], None]) -> None:
    """Replaces any handler of SIGTERM until `disown`. The first signal begins the drain, and calls `on_signal`.

    The caller may then replace `signal.signal` and `signal.getsignal`, because this module has the originals.
    """
    global _owner
    _owner = on_signal
    set_signal(SIGTERM, _on_signal)


def disown() -> None:
    global _owner
    _owner = None


def has_arrived() -> bool:
    return _has_arrived


def begin_drain() -> None:
    """Starts the steps that end the process, once. Any thread or signal handler may call this."""
    global _has_arrived
    if _has_arrived:
        return
    _has_arrived = True
    for each in tuple(_listeners):
        _notify(each)
    # `threading` needs a lock that the interrupted code may hold.
    original("_thread", "start_new_thread")(_supervise, ())


def drained(listener: Listener) -> None:
    """Thread-safe."""
    if _draining.pop(listener, None) is not None:
        _changed.put(None)


def hide_exit_of(tasks: Iterable[asyncio.Task[Any]]) -> None:
    """Keeps asyncio from logging a `SystemExit` of these tasks as "never retrieved".

    That exception stops the event loop, so nothing can await such a task. It affects each parent of a task group.
    """

    def retrieve(kept: list[asyncio.Task[Any]]) -> None:
        for task in kept:
            # `exception()` would also hide the other errors.
            if task.done() and isinstance(getattr(task, "_exception", None), SystemExit):
                task.exception()

    atexit.register(retrieve, [*tasks])


def _set_handler(*, is_default: bool) -> bool:
    """Returns False if the caller is not the main thread."""
    try:
        set_signal(SIGTERM, SIG_DFL if is_default else _on_signal)
    except ValueError:
        return False
    return True


def _on_signal(*_: object) -> None:
    global _was_signalled
    if _copies.is_copy(SIGTERM):
        return
    if _was_signalled or not (_listeners or _owner):
        _end_by_signal()
    _was_signalled = True
    begin_drain()
    if _owner is not None:
        _owner()


def _notify(listener: Listener) -> None:
    _draining[listener] = time.monotonic() + listener.drain_seconds_max
    listener.on_sigterm()


def _supervise() -> NoReturn:
    while (left_s := max(_draining.copy().values(), default=0.0) - time.monotonic()) > 0:
        with suppress(Empty):
            _changed.get(timeout=min(left_s, _thread.TIMEOUT_MAX))
    overdue = tuple(_draining)
    end_s = time.monotonic() + len(overdue) * REQUEUE_SECONDS + EXIT_SECONDS
    for each in overdue:
        try:
            # A thread cannot be stopped, so its job must not start elsewhere before this process has ended.
            each.requeue(end_s + MARGIN_SECONDS - time.monotonic(), REQUEUE_SECONDS)
        except Exception:
            logger.exception("cannot requeue the unfinished jobs")
    exiting.begin(end_s + MARGIN_SECONDS)
    for each in tuple(_listeners):
        each.on_exit()
    # gevent's `sleep` would run a hub in this thread.
    original("time", "sleep")(max(end_s - time.monotonic(), 0.0))
    _end_late_process()


def _end_late_process() -> NoReturn:
    flushed: SimpleQueue[None] = SimpleQueue()

    def flush() -> None:
        logger.error("the program has not exited %g s after the drain of its workers, and is ended", EXIT_SECONDS)
        flush_output()
        flushed.put(None)

    # RuntimeError means that no thread can start.
    with suppress(Empty, RuntimeError):
        original("_thread", "start_new_thread")(flush, ())
        flushed.get(timeout=FLUSH_SECONDS)
    os._exit(exiting.EXIT_CODE)


def _end_by_signal() -> NoReturn:
    _set_handler(is_default=True)
    signal.raise_signal(SIGTERM)
    # The kernel ignores the default action for process 1, such as the main process of a container.
    os._exit(exiting.EXIT_CODE)


# A forked child runs no workers, so it gets the default action back. Python discards the signals that reach a child
# before that, such as one from `multiprocessing.Process.terminate`. So SIGTERM is blocked during the fork.

if sys.platform != "win32":
    #: The threads that have blocked SIGTERM for their current fork.
    _forking: set[int] = set()

    def _before_fork() -> None:
        if getsignal(SIGTERM) is _on_signal and SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, {SIGTERM}):
            _forking.add(_thread.get_ident())

    def _after_fork() -> None:
        if _thread.get_ident() in _forking:
            _forking.remove(_thread.get_ident())
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {SIGTERM})

    def _on_forked() -> None:
        global _copies, _has_arrived, _was_signalled
        _copies, _has_arrived, _was_signalled = SignalCopies(), False, False
        _listeners.clear()
        _main_listeners.clear()
        _draining.clear()
        exiting.on_forked()
        if getsignal(SIGTERM) is _on_signal:
            _set_handler(is_default=True)
        _after_fork()

    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_on_forked)
