"""Reports the signals that would otherwise end a node's process without a message.

This module imports little, so that its handlers can be installed early, before the node's slow imports.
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
    """Installs signal handlers that call `report(name, number)` and then let the signal end the process.

    Calling this function again replaces `report`. A crash such as SIGSEGV cannot call `report`, because no Python
    code can run. Instead, `faulthandler` writes the cause and the stack of each thread to stderr.
    """
    with contextlib.suppress(OSError, RuntimeError, ValueError):  # stderr is closed, or is not a file
        faulthandler.enable()
    # Process 1 of a container needs no report: without a handler, the kernel discards these signals and it runs on.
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
