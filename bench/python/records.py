"""The file in which handlers record their starts. All processes of a host share the monotonic clock."""

import os
from collections.abc import Callable
from pathlib import Path
from struct import Struct
from time import monotonic, sleep

#: The number of a job, and the time at which its handler started.
RECORD = Struct("=qd")
#: A run fails if no job is handled for this long.
STALL_SECONDS_MAX = 60.0


def recording_handler(path: Path) -> Callable[[str], None]:
    """Returns a handler whose argument is the number of its job. Threads and forked processes can share it."""
    descriptor = os.open(path, os.O_WRONLY | os.O_APPEND)

    def handle(payload: str) -> None:
        os.write(descriptor, RECORD.pack(int(payload), monotonic()))

    return handle


def wait_handled(path: Path, jobs: int, pause_seconds: float) -> None:
    """Pauses at least once, and until the file has `jobs` records. Raises TimeoutError if the worker stalls."""
    handled, changed_s = -1, monotonic()
    while handled < jobs:
        sleep(pause_seconds)
        if (found := path.stat().st_size // RECORD.size) > handled:
            handled, changed_s = found, monotonic()
        elif monotonic() - changed_s > STALL_SECONDS_MAX:
            raise TimeoutError(f"Only {handled} of {jobs} jobs were handled.")


def read_starts(path: Path, jobs: int) -> list[float]:
    """Returns the start of each job, ordered by number. Raises ValueError unless each was handled exactly once."""
    records = sorted(RECORD.iter_unpack(path.read_bytes()))
    if [number for number, _ in records] != list(range(jobs)):
        raise ValueError(f"{jobs} jobs were sent, but {len(dict(records))} were handled, in {len(records)} calls.")
    return [started_s for _, started_s in records]
