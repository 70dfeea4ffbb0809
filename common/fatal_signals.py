"""Reports the signals that would otherwise end a node's process without a message.

This module imports little, so that it also covers the time in which the node imports its other modules.
"""

import contextlib
import faulthandler
import os
import signal
import sys
from collections.abc import Callable

#: The signals that end a process by default and that Python code can handle. Python itself ignores SIGPIPE and
#: SIGXFSZ. The event loop later takes over SIGTERM, SIGINT and SIGHUP.
_NAMES = (
    "SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGALRM", "SIGVTALRM", "SIGPROF", "SIGXCPU",
    "SIGPOLL", "SIGPWR", "SIGSTKFLT", "SIGTRAP", "SIGSYS",
)  # fmt: skip


def on_fatal_signals(report: Callable[[str, int], None]) -> None:
    """Calls `report` with the name and number of such a signal, and then lets the signal end the process.

    A later call replaces `report`. After a crash such as SIGSEGV no Python code can run, so the interpreter writes
    the cause and the stack of each thread to stderr.
    """
    with contextlib.suppress(OSError, RuntimeError, ValueError):  # stderr is closed, or is not a file
        faulthandler.enable()
    # The kernel discards these signals for the first process of a container, so they do not end it.
    if os.getpid() == 1:
        return

    def handle(number: int, _: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        try:
            report(signal.Signals(number).name, number)
        finally:
            signal.raise_signal(number)

    for number in (getattr(signal, name) for name in _NAMES if hasattr(signal, name)):
        # A signal that the parent has ignored, as nohup(1) does, must stay ignored.
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, handle)


def print_signal(name: str, _: int) -> None:
    """Reports a signal before the log is set up."""
    print(f"ended while starting: it received {name}", file=sys.stderr, flush=True)
