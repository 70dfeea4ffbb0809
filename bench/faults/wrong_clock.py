"""Runs a Python program with a wrong wall clock: `python -m bench.faults.wrong_clock FILE PROGRAM ARGUMENT...`

FILE contains the error of the clock in seconds. It may change while the program runs. Monotonic clocks stay correct.
"""

import runpy
import sys
import time
from pathlib import Path


def set_error(file: Path, seconds: int) -> None:
    """The file is replaced atomically, because the program reads it with each reading of the clock."""
    new = file.with_suffix(".new")
    new.write_text(str(seconds))
    new.replace(file)


def main() -> None:
    _, file, *program = sys.argv
    true_ns, read_error = time.time_ns, Path(file).read_bytes
    time.time_ns = lambda: true_ns() + int(read_error()) * 10**9
    time.time = lambda: time.time_ns() / 1e9
    sys.argv = program
    runpy.run_path(program[0], run_name="__main__")


if __name__ == "__main__":
    main()
