"""Runs a Python program with a simulated slow disk: `python -m bench.faults.slow_sync FILE PROGRAM ARGUMENT...`

FILE contains the minimum duration of an fsync in milliseconds. It is read again for every fsync, and while one waits.
So `inf` hangs the disk until the file changes.
"""

import os
import runpy
import sys
import time
from collections.abc import Callable
from pathlib import Path

REREAD_SECONDS = 0.1


def set_sync(file: Path, milliseconds: float) -> None:
    """Sets the fsync delay. The file is replaced atomically because the nodes read it all the time."""
    new = file.with_suffix(".new")
    new.write_text(str(milliseconds))
    new.replace(file)


def slowed(sync: Callable[[int], None], file: Path) -> Callable[[int], None]:
    """Wraps `sync` so that it takes at least the time in `file`."""

    def slow(descriptor: int) -> None:
        began = time.perf_counter()
        sync(descriptor)
        while (left_s := began + float(file.read_text()) / 1000 - time.perf_counter()) > 0:
            time.sleep(min(left_s, REREAD_SECONDS))

    return slow


def main() -> None:
    _, file, *program = sys.argv
    os.fsync = slowed(os.fsync, Path(file))
    os.fdatasync = slowed(os.fdatasync, Path(file))
    sys.argv = program
    runpy.run_path(program[0], run_name="__main__")


if __name__ == "__main__":
    main()
