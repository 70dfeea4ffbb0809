"""Runs a real node that fails in a way that a marker file next to its data directory names.

Tests start this module instead of `mufakat serve`. Each marker works once.
"""

import asyncio
import errno
import os
import resource
import signal
import sys
import threading
from collections.abc import Callable
from importlib.abc import MetaPathFinder
from pathlib import Path

from mufakat_server.common.telemetry.log_file import LogFile
from mufakat_server.raft.storage.files import RealFile
from mufakat_server.services.cli.main import main
from mufakat_server.services.server import process

FOLDER = Path(os.environ["MUFAKAT_DATA_DIR"]).parent


def is_marked(name: str) -> bool:
    found = (FOLDER / name).exists()
    if found:
        (FOLDER / name).unlink()
    return found


def fail_with_a_full_log() -> None:
    def write(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    LogFile._write = write
    raise OSError(errno.EIO, "Input/output error", "/a/file")


def fail_to_sync(*_: object) -> None:
    raise OSError(errno.EIO, "Input/output error")


FAULTS: dict[str, Callable[[], object]] = {
    "sys.exit": lambda: sys.exit(0),
    "os._exit": lambda: os._exit(0),
    "thread": lambda: threading.Thread(target=lambda: 1 / 0).start(),
    "full log": fail_with_a_full_log,
    "broken disk": lambda: setattr(RealFile, "sync", fail_to_sync),
}


async def watch_markers(*_: object) -> None:
    while True:
        for name, fault in FAULTS.items():
            if is_marked(name):
                fault()
        await asyncio.sleep(0.02)


class FailingImport(MetaPathFinder):
    def find_spec(self, name: str, *_: object) -> None:
        if name == "mufakat_server.services.app":
            if is_marked("import error"):
                raise ImportError("a package is missing")
            if is_marked("early hangup"):
                signal.raise_signal(signal.SIGHUP)


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    # The test may run under nohup(1).
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    sys.meta_path.insert(0, FailingImport())
    # The fork server has imported it already.
    sys.modules.pop("mufakat_server.services.app", None)
    process._watch_directory = watch_markers
    sys.exit(main(["serve"]))
