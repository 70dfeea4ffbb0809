"""Helpers for the adapter tests, which run the example programs of the docs and their workers."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil

from tests.cluster.tools import Cluster
from tests.helpers import code_blocks
from tests.library import interpreters

#: The frameworks' executables are in the same directory as the Python interpreter.
BIN = Path(sys.executable).parent
MUFAKAT = str(BIN / "mufakat")


def addresses_of(running: Cluster) -> str:
    """Returns the cluster's addresses, separated by commas."""
    return ",".join(f"http://127.0.0.1:{port}" for port in running.ports())


def program(framework: str, nodes: str, **replaced: str) -> str:
    """Returns the program for a framework in docs/clients/python-frameworks.md, changed to use these nodes."""
    (text,) = (each for each in code_blocks("clients/python-frameworks.md", "python") if framework in each)
    addresses = ("http://localhost:8000,http://localhost:8001,http://localhost:8002", nodes)
    schemeless = tuple(each.replace("http://", "") for each in addresses)
    for old, new in (addresses, schemeless, *replaced.items()):
        text = text.replace(old, new)
    return text


def is_alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


class Process:
    """Runs a command in its own process group, so that its children can be killed with it."""

    def __init__(self, folder: Path, *command: str, environ: dict[str, str] | None = None) -> None:
        self.log = folder / f"{len(list(folder.glob('*.log')))}.log"
        with self.log.open("wb") as log:
            self._process = interpreters.popen(
                command,
                cwd=folder,
                env={**os.environ, **(environ or {})},
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def kill(self) -> None:
        """Kills the whole process group, as a power failure would."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()

    def stop(self, how: int = signal.SIGTERM) -> None:
        """Signals the main process only."""
        self._process.send_signal(how)

    def stop_group(self) -> None:
        """Sends SIGTERM to the whole process group, as systemd does."""
        os.killpg(self._process.pid, signal.SIGTERM)

    def wait(self, seconds: float) -> int:
        """Waits for the process and returns its exit code."""
        return self._process.wait(seconds)

    def output(self) -> str:
        return self.log.read_text("utf-8", "replace")

    def __enter__(self) -> Process:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        # pytest shows this output if the test fails.
        print(self.output())


def run(folder: Path, file: str) -> str:
    """Runs a Python file and returns its output."""
    return interpreters.run(["python", file], cwd=folder, check=True).stdout
