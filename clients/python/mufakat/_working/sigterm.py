"""Delays the default action of SIGTERM until the workers of this process have stopped.

    SIGTERM ──> each listener stops its jobs ──> the last one is finished ──> the process ends by SIGTERM

A second SIGTERM ends the process at once. This module also sends that signal itself to end the process, because only
the main thread can restore the default action.
"""

from __future__ import annotations

import _thread
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from signal import SIG_DFL, SIGTERM
from typing import NoReturn, Protocol

from .._system_threads import original


class Listener(Protocol):
    def on_sigterm(self) -> None:
        """Starts to stop, and later calls `finished`. Runs in a signal handler, so it must not block."""

    def enforce_stop(self) -> None:
        """Returns when the process must end, even if the jobs have not stopped. Runs in a thread of its own."""


_listeners: set[Listener] = set()
_has_arrived = False


@contextmanager
def listening(listener: Listener) -> Iterator[None]:
    """Passes SIGTERM to the listener. Does nothing outside the main thread, or if the program handles the signal."""
    if signal.getsignal(SIGTERM) in (SIG_DFL, _on_signal) and _set_handler(is_default=False):
        _listeners.add(listener)
        if _has_arrived:
            _notify(listener)
    try:
        yield
    finally:
        if listener in _listeners:
            finished(listener)


def finished(listener: Listener) -> None:
    """Removes a listener. If it was the last one and SIGTERM has arrived, the process ends. Thread-safe."""
    _listeners.discard(listener)
    if _listeners:
        return
    if _has_arrived:
        for stream in (sys.stdout, sys.stderr):
            # The program may have closed or replaced a stream.
            with suppress(Exception):
                stream.flush()
        os.kill(os.getpid(), SIGTERM)
    elif signal.getsignal(SIGTERM) is _on_signal:
        _set_handler(is_default=True)


def _set_handler(*, is_default: bool) -> bool:
    """Returns False if the caller is not the main thread."""
    try:
        signal.signal(SIGTERM, SIG_DFL if is_default else _on_signal)
    except ValueError:
        return False
    return True


def _on_signal(*_: object) -> None:
    global _has_arrived
    listeners = tuple(_listeners)
    if _has_arrived or not listeners:
        _end_process()
    _has_arrived = True
    for each in listeners:
        _notify(each)


def _notify(listener: Listener) -> None:
    def enforce() -> None:
        try:
            listener.enforce_stop()
        finally:
            finished(listener)

    listener.on_sigterm()
    # `threading` needs a lock that the interrupted code may hold.
    original("_thread", "start_new_thread")(enforce, ())


def _end_process() -> NoReturn:
    _set_handler(is_default=True)
    signal.raise_signal(SIGTERM)
    # The kernel ignores the default action for process 1, such as the main process of a container.
    os._exit(128 + SIGTERM)


# A forked child runs no workers, so it gets the default action back. Python discards the signals that reach a child
# before that, such as one from `multiprocessing.Process.terminate`. So SIGTERM is blocked during the fork.

if sys.platform != "win32":
    #: The threads that have blocked SIGTERM for their current fork.
    _forking: set[int] = set()

    def _before_fork() -> None:
        if _listeners and SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, {SIGTERM}):
            _forking.add(_thread.get_ident())

    def _after_fork() -> None:
        if _thread.get_ident() in _forking:
            _forking.remove(_thread.get_ident())
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {SIGTERM})

    def _on_forked() -> None:
        global _has_arrived
        _has_arrived = False
        _listeners.clear()
        if signal.getsignal(SIGTERM) is _on_signal:
            _set_handler(is_default=True)
        _after_fork()

    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_on_forked)
