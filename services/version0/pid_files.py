"""What the release `fc3f489` leaves in a cluster's folder, read as today's commands need it.

    cluster.json               {"mode", "topology", "port_offset"}: exists from its `up` to its `down`. It has no id
                               and no settings: those came from the environment of each command
    separated/node1/pid.json   {"pid", "started"}: the node's process. `stop` deletes it, a node that dies leaves it

Its nodes do not hold the file PROCESS, and do not say of which cluster they are. The rule of the file: whether a node
runs is asked here, so that nobody takes one of that release for stopped.
"""

import contextlib
import os
from pathlib import Path

import msgspec

from mufakat_server.common.start_mark import mark_from_ps, start_mark

PID_NAME = "pid.json"


class _Noted(msgspec.Struct):
    """pid.json."""

    pid: int
    started: str


def recorded_process(data_dir: Path) -> tuple[int, str, bool] | None:
    """Returns the pid in pid.json, the start time of that process, and whether it still runs. None without the file."""
    if (noted := _noted(data_dir)) is None:
        return None
    is_alive = _mark_as_noted(noted.pid) == noted.started
    started = start_mark(noted.pid) if is_alive else None
    return noted.pid, started or noted.started, is_alive


def forget(data_dir: Path) -> None:
    """Its process has ended, or was stopped. Raises OSError."""
    if _noted(data_dir) is not None:
        (data_dir.parent / PID_NAME).unlink(missing_ok=True)


def _noted(data_dir: Path) -> _Noted | None:
    with contextlib.suppress(OSError, msgspec.DecodeError):
        return msgspec.json.decode((data_dir.parent / PID_NAME).read_bytes(), type=_Noted)
    return None


def _mark_as_noted(pid: int) -> str | None:
    """When a process started, as that release wrote it: without /proc (macOS) in the zone and the language of whoever
    called."""
    return start_mark(pid) if os.path.isdir("/proc/self") else mark_from_ps(pid, os.environ)
