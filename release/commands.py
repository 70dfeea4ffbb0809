"""Runs other programs in a neutral environment, and stops them after an interruption."""

import os
import shlex
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

INTERRUPTS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

#: Prefixes of variables that programs do not inherit. They would select the developer's cluster, repository, code or
#: tests. make passes its own arguments on in MAKEFLAGS.
NOT_INHERITED = (
    "MUFAKAT_", "COMPOSE_", "GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE",
    "PYTEST_", "VIRTUAL_ENV", "MAKEFLAGS", "MAKELEVEL", "MFLAGS",
)  # fmt: skip

COMMAND_SECONDS_MAX = 1800.0
#: The time for an interrupted program to clean up. A test suite must stop its clusters.
STOP_SECONDS_MAX = 90.0
FAILURE_LINES = 30


class ReleaseError(Exception):
    """The release cannot be made. The message tells the developer why."""


def run(*command: str | Path, cwd: Path, **environ: str) -> str:
    """Runs a program and returns its stripped stdout. Raises ReleaseError with its last lines if it fails."""
    with _started(command, cwd, environ, subprocess.PIPE) as process:
        try:
            output, errors = process.communicate(timeout=COMMAND_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            raise ReleaseError(f"`{_shown(command)}` did not end within {COMMAND_SECONDS_MAX:.0f} s.") from None
    if process.returncode:
        lines = (output + errors).splitlines()[-FAILURE_LINES:]
        raise ReleaseError("\n  ".join((f"`{_shown(command)}` failed with exit code {process.returncode}:", *lines)))
    return output.strip()


def run_visibly(*command: str | Path, cwd: Path, **environ: str) -> None:
    """Runs a long program with its output on the terminal. Raises ReleaseError if it fails."""
    with _started(command, cwd, environ, None) as process:
        process.wait()
    if process.returncode:
        raise ReleaseError(f"`{_shown(command)}` failed with exit code {process.returncode}; see its output above.")


def try_run(*command: str | Path, cwd: Path) -> str:
    """Like `run`, but returns an empty string if the program fails or does not exist."""
    try:
        return run(*command, cwd=cwd)
    except ReleaseError:
        return ""


@contextmanager
def uninterrupted() -> Iterator[None]:
    """Delays Ctrl-C and similar signals until the block ends."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, INTERRUPTS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


@contextmanager
def _started(
    command: tuple[str | Path, ...], cwd: Path, environ: dict[str, str], output: int | None
) -> Iterator[subprocess.Popen[str]]:
    inherited = {name: text for name, text in os.environ.items() if not name.startswith(NOT_INHERITED)}
    try:
        # The new session keeps Ctrl-C away from programs that clean up, and gives `_stop` a process group.
        process = subprocess.Popen(
            command,
            cwd=cwd,
            env=inherited | environ,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            text=True,
            errors="replace",
            start_new_session=True,
        )
    except OSError as error:
        raise ReleaseError(f"`{command[0]}` cannot be run: {error.strerror}.") from error
    with process:
        try:
            yield process
        except BaseException:
            _stop(process)
            raise


def _stop(process: subprocess.Popen[str]) -> None:
    """Interrupts the program and its children as Ctrl-C would. Kills them if the program does not end in time."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGINT)
        with suppress(subprocess.TimeoutExpired):
            process.communicate(timeout=STOP_SECONDS_MAX)
        os.killpg(process.pid, signal.SIGKILL)


def _shown(command: tuple[str | Path, ...]) -> str:
    return shlex.join(map(str, command))
