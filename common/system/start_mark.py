"""Reads the start time of a process as an opaque string, called its start mark.

The operating system reuses process ids, but an id together with its start mark identifies exactly one process.
"""

import os
import subprocess
from functools import cache
from pathlib import Path

#: A fixed environment for `ps`, so that its output does not depend on the caller's time zone or locale.
_PS_ENVIRON = {"PATH": "/usr/bin:/bin:/usr/sbin:/sbin", "LC_ALL": "C", "TZ": "UTC0"}


def start_mark(pid: int) -> str | None:
    """Returns the start mark of a process, or None if the process does not exist or is a zombie."""
    if os.path.isdir("/proc/self"):
        return _from_proc(pid)
    return mark_from_ps(pid)


def is_of_this_boot(mark: str) -> bool:
    """Returns False if the mark shows that its process ran before the last boot, or on another host."""
    return not _boot_id() or mark.startswith(f"{_boot_id()}/")


@cache
def _boot_id() -> str:
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    except OSError:
        return ""


def _from_proc(pid: int) -> str | None:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii", errors="replace")
    except OSError:
        return None
    # The command name is in parentheses and may contain anything, so parse after the last ")". See proc(5).
    fields = stat.rpartition(")")[2].split()
    state, started_ticks = fields[0], fields[19]
    return None if state in "ZX" else f"{_boot_id()}/{started_ticks}"


def mark_from_ps(pid: int) -> str | None:
    """Returns the start mark on a system without /proc (macOS)."""
    result = subprocess.run(
        ["ps", "-o", "stat=,lstart=", "-p", str(pid)], capture_output=True, text=True, check=False, env=_PS_ENVIRON
    )
    state, _, started = result.stdout.strip().partition(" ")
    return None if result.returncode or not state or state.startswith("Z") else started.strip()
