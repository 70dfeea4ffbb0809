"""Runs `mufakat` commands in forks of a preloaded process, because startup takes longer than most commands."""

from __future__ import annotations

import multiprocessing
import os
import runpy
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

from mufakat_cli import MODULES
from tests.released.programs.shell import MUFAKAT

IMPORTED = ["aiohttp", "mufakat_server.services.cli.main", *MODULES.values()]
SECONDS_MAX = 120


class Forked:
    """Implements `shell.Run` with a fork server."""

    def __init__(self) -> None:
        self._context = multiprocessing.get_context("forkserver")
        self._context.set_forkserver_preload(IMPORTED)

    def __call__(
        self, arguments: Sequence[str], environ: Mapping[str, str], folder: Path, stdin: str
    ) -> tuple[int, str]:
        given, printed = folder / "stdin", folder / "stdout"
        given.write_text(stdin)
        process = self._context.Process(target=_be_mufakat, args=(list(arguments), dict(environ), folder))
        process.start()
        process.join(SECONDS_MAX)
        if process.exitcode is None:
            process.kill()
            raise TimeoutError(f"`mufakat {' '.join(arguments)}` does not end.")
        return process.exitcode, printed.read_text()


def _be_mufakat(arguments: list[str], environ: dict[str, str], folder: Path) -> None:
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environ)
    for name, flags, stream in (("stdin", os.O_RDONLY, 0), ("stdout", os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 1)):
        file = os.open(name, flags, 0o600)
        os.dup2(file, stream)
        os.close(file)
    # Replace the inherited stream objects, which are not connected to these files.
    sys.stdin, sys.stdout = os.fdopen(0, closefd=False), os.fdopen(1, "w", closefd=False)
    sys.argv = [MUFAKAT[-1], *arguments]
    runpy.run_module(MUFAKAT[-1], run_name="__main__", alter_sys=False)
