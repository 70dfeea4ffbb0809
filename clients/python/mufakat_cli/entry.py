"""Entry point of the `mufakat` command.

This module imports almost nothing. It first restores the default SIGINT action, so that Ctrl-C during the slow
imports ends the process without a traceback.
"""

import gc
import signal
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import click

#: Scripts call these commands often. They run no code of the user, so they may tune the garbage collector.
DATA_COMMANDS = ("lock", "queue", "cache")
#: A short command creates fewer objects than this, and so never collects garbage.
OBJECTS_PER_COLLECTION = 100_000


def main(find_server: Callable[[], click.Group | None] | None = None) -> None:
    """Runs the command line. `find_server` returns the commands of the server package, if that is installed."""
    was_default = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if was_default:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    if sys.argv[1:2] == ["worker"] and sys.platform != "win32":
        # The signal waits for `unblock_sigterm`. Otherwise it would kill the worker, or be lost in process 1.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    is_for_data = "".join(sys.argv[1:2]) in DATA_COMMANDS
    if is_for_data:
        gc.set_threshold(OBJECTS_PER_COLLECTION)
    from .commands import choose, installed_server

    find_server = find_server or installed_server
    commands = choose(find_server)
    if was_default:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        # On Windows, click would expand wildcards and variables even in quoted arguments, such as keys and values.
        commands.main(prog_name="mufakat", obj=find_server, windows_expand_args=False)
    finally:
        if is_for_data:
            # Otherwise the interpreter would search all objects for garbage when it exits.
            gc.freeze()
        if was_default:
            # Ctrl-C during the interpreter's shutdown must not change the exit code.
            signal.signal(signal.SIGINT, signal.SIG_IGN)


def unblock_sigterm() -> None:
    """Called by `mufakat worker` when it has installed its handler."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
