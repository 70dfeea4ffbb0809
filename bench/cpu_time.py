"""Reads the CPU time of processes from /proc. CPU time is less noisy than throughput or latency."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from bench.users import Address

_PROC = Path("/proc")
_LISTENS = "0A"


def listeners(addresses: Iterable[Address]) -> tuple[int, ...]:
    """Returns the ids of the processes that listen on these ports and are visible to the current user."""
    ports = {port for _, port in addresses}
    inodes = set()
    for table in ("tcp", "tcp6"):
        for line in (_PROC / "net" / table).read_text().splitlines()[1:]:
            fields = line.split()
            if fields[3] == _LISTENS and int(fields[1].rpartition(":")[2], 16) in ports:
                inodes.add(f"socket:[{fields[9]}]")
    return tuple(int(process.name) for process in _PROC.glob("[0-9]*") if inodes & _open_files(process))


def seconds_used(processes: Iterable[int]) -> float:
    """Returns the total CPU seconds of the live threads of these processes."""
    return sum(_seconds(thread) for process in processes for thread in (_PROC / str(process) / "task").iterdir())


def _seconds(thread: Path) -> float:
    try:
        return int((thread / "schedstat").read_text().split()[0]) / 1e9
    except FileNotFoundError, ProcessLookupError:
        # The thread has just exited.
        return 0.0


def _open_files(process: Path) -> set[str]:
    files = set()
    # The process may have exited or belong to another user.
    with suppress(OSError):
        for file in (process / "fd").iterdir():
            # The process may have closed this file since the listing.
            with suppress(FileNotFoundError):
                files.add(str(file.readlink()))
    return files
