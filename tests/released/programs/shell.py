"""Runs `mufakat` commands for the compatibility programs, and starts their cluster."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from string import Template
from typing import Any

from tests.released.programs.told import Told, kinds_of

#: Run the module instead of the installed script, so that an uninstalled checkout of a release works.
MUFAKAT = (sys.executable, "-m", "mufakat_server.services.cli")
#: A function that runs `mufakat`: `(arguments, environment, directory, stdin) -> (exit code, stdout)`.
Run = Callable[[Sequence[str], Mapping[str, str], Path, str], tuple[int, str]]

_NUMBERS = re.compile(r"\d+(\.\d+)?")


def run_process(arguments: Sequence[str], environ: Mapping[str, str], folder: Path, stdin: str) -> tuple[int, str]:
    command = [*MUFAKAT, *arguments]
    ended = subprocess.run(command, env=environ, cwd=folder, input=stdin, stdout=subprocess.PIPE, text=True)
    return ended.returncode, ended.stdout


class Shell:
    """Runs `mufakat` commands and records their results in `told`::

        token = shell("lock acquire A --ttl 60", prints=True)
        shell("lock release A $token", token=token)

    In a command, `$folder` is the working directory, `$data` is the data directory of the first node, and `$node`
    is the address of that node.

    Attributes:
        folder: the working directory.
        addresses: the URLs of the nodes that `cluster` starts.
        environ: the environment of the commands. Programs may change it.
    """

    def __init__(self, folder: Path, port_offset: int, run: Run = run_process) -> None:
        self.told = Told()
        self.folder = folder
        self.addresses = [f"http://127.0.0.1:{port_offset + port}" for port in (8_001, 8_002, 8_003)]
        kept = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
        self.environ = {"HOME": str(folder), "MUFAKAT_HOME": str(folder / "home"), "NO_COLOR": "1", **kept}
        self._run = run
        self._known = {
            "folder": folder,
            "data": folder / "home" / "combined" / "node1" / "data",
            "node": self.addresses[0].removeprefix("http://"),
            "port_offset": port_offset,
        }

    @contextmanager
    def cluster(self) -> Iterator[None]:
        """Runs three nodes that host all groups."""
        up = self.run("up --topology combined --mode local --port-offset $port_offset")
        assert up[0] == 0, up
        try:
            yield
        finally:
            self.run("down --wipe")

    def run(self, line: str, stdin: str = "", **named: object) -> tuple[int, str]:
        """Runs a command without recording it. Returns the exit code and the output."""
        return self._run(self._arguments(line, named), self.environ, self.folder, stdin)

    def __call__(self, line: str, *, stdin: str = "", prints: bool = False, **named: object) -> str:
        """Runs a command, records its result, and returns its output.

        Args:
            prints: also record the plain text output, because scripts depend on it.
            named: placeholder values, which may differ between runs.
        """
        code, printed = self.run(line, stdin, **named)
        self._tell(line, code, printed, prints)
        return printed.removesuffix("\n")

    @contextmanager
    def until_interrupted(self, line: str) -> Iterator[Callable[[], None]]:
        """Runs a command until the block ends, then interrupts it. Yields a function that waits for an output line.
        """
        command = [*MUFAKAT, *self._arguments(line, {})]
        with subprocess.Popen(
            command, env=self.environ, cwd=self.folder, stdout=subprocess.PIPE, text=True
        ) as process:
            printed: list[str] = []
            try:
                yield lambda: printed.append(process.stdout.readline())
            finally:
                process.send_signal(signal.SIGINT)
                process.stdout.read()
        self._tell(line, process.returncode, printed[-1], False)

    def _arguments(self, line: str, named: Mapping[str, object]) -> list[str]:
        return [Template(each).substitute(self._known, **named) for each in shlex.split(line)]

    def _tell(self, line: str, code: int, printed: str, prints: bool) -> None:
        said: dict[str, Any] = {"code": code}
        if "--json" in line and printed:
            # Record only the types, because any node may respond. The HTTP programs check the values.
            said["json"] = kinds_of(_document(printed))
        elif prints:
            said["text"] = _NUMBERS.sub("#", printed)
        self.told(f"mufakat {line}", said)


def _document(printed: str) -> Any:
    """Parses the output as JSON. For JSON Lines, parses only the first line."""
    try:
        return json.loads(printed)
    except ValueError:
        return json.loads(printed.splitlines()[0])
