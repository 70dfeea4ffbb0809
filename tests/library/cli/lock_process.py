"""Runs `mufakat lock run` as a process, with pipes or at a terminal."""

import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from subprocess import PIPE
from typing import Any

import mufakat.sync
from tests.library import interpreters

#: The CLI with a shorter grace period between a lost lock and SIGKILL.
WITH_GRACE = (
    "from mufakat_cli import entry; from mufakat_cli.lock import running; running.KILL_SECONDS = {}; entry.main()"
)
IMPATIENT = ("python", "-c", WITH_GRACE.format(0.1))
#: The CLI on a pseudo-terminal that the test controls. It prints each signal that it forwards.
AT_A_TERMINAL = (
    sys.executable,
    "-c",
    "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))",
    sys.executable,
    "-c",
    "from mufakat_cli import entry; from mufakat_cli.guard.guarded import Guarded; send = Guarded.send_signal\n"
    "Guarded.send_signal = lambda self, number: (print('hands on', number.name, flush=True), send(self, number))\n"
    "entry.main()",
)


@contextmanager
def running(*arguments: str, program: Sequence[str] = ("mufakat",)) -> Iterator[subprocess.Popen[str]]:
    """Starts `mufakat lock run` with these arguments, and terminates it when the block ends."""
    words = [*program, "lock", "run", *arguments]
    with interpreters.popen(
        words, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True, start_new_session=True
    ) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.wait(timeout=30)


def ended(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    """Waits for the process, and returns its exit code, standard output and standard error."""
    out, err = process.communicate(timeout=30)
    return process.returncode, out, err


def run(*arguments: str) -> tuple[int, str, str]:
    with running(*arguments) as process:
        return ended(process)


def line(process: subprocess.Popen[str]) -> str:
    return process.stdout.readline().strip()


def type_in(process: subprocess.Popen[str], keys: str) -> None:
    process.stdin.write(keys)
    process.stdin.flush()


def ask(operation: str, key: str) -> dict[str, Any]:
    with mufakat.sync.connect(os.environ["MUFAKAT_NODES"]) as client:
        return client.ask(f"lock.{operation}", {"key": key}, changes=operation != "status")


def is_gone(pid: int) -> bool:
    """Returns True if the process has exited, even if it is still a zombie."""
    shown = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False).stdout
    return not shown.strip() or shown.startswith("Z")
