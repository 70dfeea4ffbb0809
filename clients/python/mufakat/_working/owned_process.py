"""Makes SIGTERM drain the workers in a process that exists only to run them, such as that of `mufakat worker`.

A tracer may install its own handler at any time, and that handler may end the process. So `signal.signal` is replaced
by a function that only records a handler for SIGTERM. That handler is called after the drain.
"""

import inspect
import logging
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from signal import SIG_DFL, SIGTERM
from typing import Any

from .._locking.exiting import EXIT_CODE
from . import sigterm

logger: logging.Logger = logging.getLogger("mufakat")


class OwnedProcess:
    """A context manager for the main thread. After SIGTERM, it raises `SystemExit` at its end."""

    def __init__(self) -> None:
        self._main_thread = threading.get_ident()
        self._set_handler, self._get_handler = signal.signal, signal.getsignal
        #: What the application takes for the handler of SIGTERM.
        self._handler: Any = signal.getsignal(SIGTERM) or SIG_DFL
        self._is_owned = self._is_starting = False

    def __enter__(self) -> OwnedProcess:
        sigterm.own(self._interrupt_start)
        self._is_owned = True
        vars(signal).update(signal=self._signal, getsignal=self._getsignal)
        if sys.platform != "win32":
            os.register_at_fork(after_in_child=self._release)
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if sigterm.has_arrived() and self._is_owned:
            self._call_handler()
            # Any other error keeps its message and its exit code.
            if error is None:
                raise SystemExit(EXIT_CODE)
        else:
            self._release()

    @contextmanager
    def starting(self) -> Iterator[None]:
        """Encloses the import of the application. No job runs yet, so SIGTERM interrupts it with `SystemExit`."""
        try:
            self._is_starting = True
            if sigterm.has_arrived():
                raise SystemExit(EXIT_CODE)
            yield
        finally:
            self._is_starting = False
            # The application may have caught the exception, or turned it into another one.
            if sigterm.has_arrived():
                raise SystemExit(EXIT_CODE)

    def stop(self) -> None:
        """Acts like SIGTERM, but a signal that follows still counts as the first. Any thread may call this."""
        sigterm.begin_drain()
        if self._is_starting:
            signal.pthread_kill(self._main_thread, SIGTERM)

    def _interrupt_start(self) -> None:
        if self._is_starting:
            raise SystemExit(EXIT_CODE)

    def _signal(self, signalnum: int, handler: Any, /) -> Any:
        if signalnum != SIGTERM or not self._is_owned:
            return self._set_handler(signalnum, handler)
        # This changes nothing, but raises the usual error outside the main thread.
        self._set_handler(SIGTERM, self._get_handler(SIGTERM))
        earlier, self._handler = self._handler, handler
        return earlier

    def _getsignal(self, signalnum: int, /) -> Any:
        return self._handler if signalnum == SIGTERM and self._is_owned else self._get_handler(signalnum)

    def _release(self) -> None:
        """Installs the application's handler. The application may keep references to the replaced functions."""
        if self._is_owned:
            self._is_owned = False
            sigterm.disown()
            self._set_handler(SIGTERM, self._handler)
            vars(signal).update(signal=self._set_handler, getsignal=self._get_handler)

    def _call_handler(self) -> None:
        if not callable(self._handler):
            return
        # The handler may send the signal again, which would skip `atexit`. The time for the exit is limited anyway.
        self._set_handler(SIGTERM, lambda *_: None)
        try:
            self._handler(SIGTERM, inspect.currentframe())
        except SystemExit, KeyboardInterrupt:
            pass
        except Exception:
            # The workers have drained, so this error must not change the exit code.
            logger.exception("the application's handler for SIGTERM has failed")
