"""Runs the processes of the programs as forks of a preloaded process, because imports take most of their time."""

import multiprocessing
import os
import runpy
import signal
import sys
from collections.abc import Mapping, Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any, Self

from mufakat_cli import MODULES
from tests.released.programs.shell import MUFAKAT

#: The commands import most of these only when they run.
SERVICES = (
    "app", "cli.main", "simulation.cluster", "tools.launcher.recovery.restoring", "tools.launcher.recovery.sending",
    "tools.transfer.exporting", "tools.transfer.importing",
)  # fmt: skip
IMPORTED = [
    *(f"mufakat_server.services.{name}" for name in SERVICES),
    *MODULES.values(),
    "mufakat.sync", "mufakat.testing", "rich.progress", "rich.table", __name__, "tests.released.forked_nodes",
]  # fmt: skip
#: The start of a command that runs the file of a program.
SCRIPT = (sys.executable, "-P")
SECONDS_MAX = 120

FORKS = multiprocessing.get_context("forkserver")
FORKS.set_forkserver_preload(IMPORTED)


class Fork:
    """Has the parts of `Popen` that the programs use."""

    def __init__(
        self, args: Sequence[Any], *, env: Mapping[str, str], cwd: Path, stdout: int | None = None, text: bool = False
    ) -> None:
        self.args = args
        self.stdout = output = None
        if stdout == PIPE:
            ours, output = FORKS.Pipe(duplex=False)
            with ours:
                self.stdout = os.fdopen(os.dup(ours.fileno()), "r" if text else "rb")
        self._process = FORKS.Process(target=_become, args=([*map(str, args)], dict(env), cwd, output))
        self._process.start()
        if output:
            output.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.stdout:
            self.stdout.close()
        self._process.join()

    @property
    def returncode(self) -> int | None:
        return self._process.exitcode

    def poll(self) -> int | None:
        return self.returncode

    def communicate(self, *_: object, **__: object) -> tuple[Any, None]:
        printed = self.stdout.read()
        self._process.join()
        return printed, None

    def send_signal(self, number: int) -> None:
        if self.returncode is None:
            os.kill(self._process.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def popen(command: Sequence[Any], **options: Any) -> Any:
    """Replaces `Popen`. A worker needs a real interpreter, because `--reload` runs its command line again."""
    is_mufakat = tuple(command[: len(MUFAKAT)]) == MUFAKAT and "worker" not in command
    is_script = tuple(command[:-1]) == SCRIPT and Path(command[-1]).is_relative_to(Path(__file__).parent)
    return (Fork if is_mufakat or is_script else Popen)(command, **options)


def run_fork(arguments: Sequence[str], environ: Mapping[str, str], folder: Path, stdin: str) -> tuple[int, str]:
    """Implements `shell.Run`."""
    (folder / "stdin").write_text(stdin)
    process = FORKS.Process(target=_become_with_files, args=([*MUFAKAT, *arguments], dict(environ), folder))
    process.start()
    process.join(SECONDS_MAX)
    if process.exitcode is None:
        process.kill()
        raise TimeoutError(f"`mufakat {' '.join(arguments)}` does not end.")
    return process.exitcode, (folder / "stdout").read_text()


def _become_with_files(command: list[str], environ: dict[str, str], folder: Path) -> None:
    with (folder / "stdin").open() as given, (folder / "stdout").open("w") as printed:
        os.dup2(given.fileno(), 0)
        os.dup2(printed.fileno(), 1)
    _become(command, environ, folder, None)


def _become(command: list[str], environ: dict[str, str], folder: Path, output: Connection | None) -> None:
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environ)
    if output:
        with output:
            os.dup2(output.fileno(), 1)
    # Replace the inherited stream objects, which are not connected to these files.
    sys.stdin, sys.stdout = os.fdopen(0, closefd=False), os.fdopen(1, "w", closefd=False)
    _, option, *sys.argv = command
    run = runpy.run_module if option == "-m" else runpy.run_path
    run(sys.argv[0], run_name="__main__")
