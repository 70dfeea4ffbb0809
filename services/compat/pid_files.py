"""Reads the pid files that the old release `fc3f489` leaves in a cluster's folder.

Each node has a file such as `separated/node1/pid.json`, next to its data directory. The file has the process id and
the start time: `{"pid", "started"}`. The `stop` command deletes the file; a crash leaves it.

Newer nodes lock a file named PROCESS while they run, and report which cluster they belong to. Nodes of `fc3f489` do
neither. So code that checks whether a node runs must also use this module, or it would treat such a node as
stopped.
"""

import contextlib
import os
from pathlib import Path

import msgspec

from mufakat_server.common.system.start_mark import mark_from_ps, start_mark

PID_NAME = "pid.json"


class _PidFile(msgspec.Struct):
    pid: int
    started: str


def recorded_process(data_dir: Path) -> tuple[int, str, bool] | None:
    """Returns `(pid, start time, is running)` from pid.json, or None if the file is missing or unreadable."""
    if (recorded := _read_pid_file(data_dir)) is None:
        return None
    is_alive = _version0_start_mark(recorded.pid) == recorded.started
    started = start_mark(recorded.pid) if is_alive else None
    return recorded.pid, started or recorded.started, is_alive


def forget(data_dir: Path) -> None:
    """Deletes pid.json after the process has exited or was stopped. Raises `OSError`."""
    if _read_pid_file(data_dir) is not None:
        (data_dir.parent / PID_NAME).unlink(missing_ok=True)


def _read_pid_file(data_dir: Path) -> _PidFile | None:
    with contextlib.suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode((data_dir.parent / PID_NAME).read_bytes(), type=_PidFile)
    return None


def _version0_start_mark(pid: int) -> str | None:
    """Returns the start time of a process in the format of `fc3f489`. Without /proc (macOS), that format depends on
    the caller's time zone and locale."""
    return start_mark(pid) if os.path.isdir("/proc/self") else mark_from_ps(pid, os.environ)
