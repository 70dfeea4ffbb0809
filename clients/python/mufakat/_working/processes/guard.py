"""A small process that kills the children of a pool when their parent dies, even by SIGKILL.

A thread in the child could not do that while a job holds the GIL. The guard reads a line for each start and end of a
child, until its pipe closes. It runs this file as a script, so the file imports nothing from the library.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO
from weakref import WeakSet

import psutil

#: A supervisor or a terminal may send these to all processes of a worker.
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@contextmanager
def stop_signals_blocked() -> Iterator[None]:
    """A process that starts in this block gets no such signal until it unblocks them."""
    if sys.platform == "win32":
        yield
        return
    before = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def kill_tree(process: psutil.Process) -> None:
    """Kills a child and its descendants. It also kills the process group, to reach orphaned descendants."""
    family = [process]
    with suppress(psutil.Error):
        family += process.children(recursive=True)
    if sys.platform != "win32":
        # The group is empty, or the child has not created it yet.
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
    for each in family:
        with suppress(psutil.Error):
            each.kill()


class Guard:
    """The parent's end."""

    def __init__(self) -> None:
        # The program may have changed its path to find psutil.
        environ = os.environ | {"PYTHONPATH": str(Path(psutil.__file__).parents[1])}
        with stop_signals_blocked():
            self._process = subprocess.Popen(
                (sys.executable, "-P", "-S", __file__),
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                bufsize=0,
                env=environ,
                start_new_session=True,
            )
        assert self._process.stdin is not None, "a pipe was requested"
        self._pipe = self._process.stdin
        _pipes.add(self._pipe)

    def add(self, pid: int) -> None:
        self._tell(pid)

    def remove(self, pid: int) -> None:
        self._tell(-pid)

    def _tell(self, number: int) -> None:
        # A child without a guard still exits when it finds its socket closed.
        with suppress(OSError, ValueError):
            self._pipe.write(b"%d\n" % number)

    def end(self) -> None:
        self._process.kill()
        self._process.wait()
        self._pipe.close()


_pipes: WeakSet[IO[bytes]] = WeakSet()


def _on_forked() -> None:
    """The open pipes of a fork would hide the parent's death."""
    for each in tuple(_pipes):
        each.close()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)


def _guard() -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    children: dict[int, psutil.Process] = {}
    for pid in map(int, sys.stdin):
        if pid < 0:
            children.pop(-pid, None)
        else:
            with suppress(psutil.Error):
                children[pid] = psutil.Process(pid)
    for each in children.values():
        kill_tree(each)


if __name__ == "__main__":
    _guard()
