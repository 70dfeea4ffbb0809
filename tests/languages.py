"""Builds and runs small programs that use third-party clients in several languages, and kills a node while they
run.

Each program has a folder that is named after its language in `LANGUAGES`. The protocol is:
1. The program does half of its work and prints `working`.
2. The test kills a node and writes `dead` to the program's stdin.
3. The program does the other half and prints its results as JSON.

A Python program with a `requirements.txt` gets these packages in its own folder, outside the test environment.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.tools import Cluster, kill_process_of

#: The commands to fetch dependencies, to build and to run, per language.
LANGUAGES = {
    "python": ([], [], [sys.executable, "work.py"]),
    "php": ([], [], ["php", "work.php"]),
    "ruby": ([], [], ["ruby", "work.rb"]),
    "node": (["npm", "install", "--no-audit", "--no-fund", "--no-package-lock"], [], ["node", "work.js"]),
    "go": (["go", "get", "."], ["go", "build", "-o", "work", "."], ["./work"]),
    "java": (
        ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=jars"],
        ["javac", "-cp", "jars/*:.", "Work.java"],
        ["java", "-cp", "jars/*:.", "Work"],
    ),
}
#: The first Go build takes minutes.
MAKE_SECONDS_MAX = 600
WORK_SECONDS_MAX = 60
PIP_INSTALL = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]


def fetch(command: Sequence[str], folder: Path) -> None:
    """Runs a command that downloads packages into `folder`. Skips the test if the command is missing or fails."""
    if not shutil.which(command[0]):
        pytest.skip(f"{command[0]} is not installed")
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=MAKE_SECONDS_MAX)
    if done.returncode:
        pytest.skip(f"{command[0]} cannot fetch the packages: {(done.stderr or done.stdout)[-300:]}")


def fetch_python(package: str, folder: Path) -> Path:
    """Installs a package outside the test environment. Returns the folder to add to `PYTHONPATH`."""
    installed = folder / "libs"
    fetch([*PIP_INSTALL, "--target", str(installed), package], folder)
    return installed


def kill_with_children(program: subprocess.Popen) -> None:
    """Kills a program and the worker processes that it started."""
    # macOS raises PermissionError if the group contains only processes that have exited.
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(program.pid, signal.SIGKILL)


@dataclass(frozen=True, slots=True)
class Program:
    """A program that is built and ready to run."""

    command: Sequence[str]
    folder: Path

    def work(
        self, given: Sequence[str], halfway: Callable[[], object], environ: Mapping[str, str] | None = None
    ) -> Any:
        """Runs the program with the arguments `given` and returns its results. Calls `halfway` after the first
        half."""
        with subprocess.Popen(
            [*self.command, *given],
            cwd=self.folder,
            env={**os.environ, **(environ or {})},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
        ) as running:
            # `readline` has no timeout.
            watchdog = threading.Timer(WORK_SECONDS_MAX, kill_with_children, [running])
            watchdog.start()
            try:
                assert "working\n" == running.stdout.readline()
                watchdog.cancel()
                halfway()
                told, _ = running.communicate("dead\n", timeout=WORK_SECONDS_MAX)
                assert 0 == running.returncode, "the program failed, and wrote why to stderr"
                return json.loads(told)
            finally:
                watchdog.cancel()
                kill_with_children(running)

    def work_while_a_node_dies(
        self, cluster: Cluster, victim: str, given: Sequence[str], environ: Mapping[str, str] | None = None
    ) -> Any:
        """Like `work`, but kills the node `victim` halfway."""
        return self.work(given, partial(kill_process_of, cluster, victim), environ)


def make_program(source: Path, folder: Path, shared: Sequence[Path] = ()) -> Program:
    """Copies `source` and the `shared` files to the new directory `folder`, fetches dependencies and builds."""
    get, make, run = LANGUAGES[source.name]
    shutil.copytree(source, folder)
    for file in shared:
        shutil.copy(file, folder)
    if (folder / "requirements.txt").exists():
        # Python searches the folder of a script first.
        get = [*PIP_INSTALL, "--target", ".", "--requirement", "requirements.txt"]
    if get:
        fetch(get, folder)
    if make:
        subprocess.run(make, cwd=folder, check=True, timeout=MAKE_SECONDS_MAX)
    return Program(run, folder)
