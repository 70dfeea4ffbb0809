"""Samples the memory of processes, and counts the writes of a block device."""

import os
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from subprocess import Popen

from bench.operating import memory_mib

MIB = 1 << 20
_SAMPLE_SECONDS = 0.02
#: The kernel counts in this unit, whatever the sector size of the device is.
_SECTOR_BYTES = 512
_SECTORS_WRITTEN_FIELD = 6

Processes = Sequence[Popen[bytes] | None]


def anonymous_mib(processes: Processes) -> list[float]:
    """Returns RssAnon of each process, which excludes the page cache. A process that does not run has 0."""
    return [memory_mib(process.pid, "RssAnon") if process else 0.0 for process in processes]


@contextmanager
def memory_peaks(processes: Callable[[], Processes]) -> Iterator[list[float]]:
    """Yields the highest sample of `anonymous_mib` for each position. A restart may replace a process meanwhile."""
    peaks, ended = anonymous_mib(processes()), threading.Event()

    def sample() -> None:
        is_last = False
        while not is_last:
            is_last = ended.wait(_SAMPLE_SECONDS)
            peaks[:] = map(max, peaks, anonymous_mib(processes()), strict=False)

    thread = threading.Thread(target=sample, name="sample the memory")
    thread.start()
    try:
        yield peaks
    finally:
        ended.set()
        thread.join()


def device_bytes_written(folder: Path) -> int | None:
    """Syncs, and returns the bytes that all programs have written to the block device of `folder`.

    Returns None if the file system names no block device. /proc/PID/io is no substitute: it counts a large page of
    the page cache in full whenever a part of it changes.
    """
    device = folder.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if not counters.exists():
        return None
    os.sync()
    return int(counters.read_text().split()[_SECTORS_WRITTEN_FIELD]) * _SECTOR_BYTES
