"""Limits the CPU time of a benchmark's own processes with control groups, as the limit of a container does."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from bench.systems.programs import Missing

_ROOT = Path("/sys/fs/cgroup")
#: With the usual 100 ms, a small quota would stop a node for longer than a heartbeat.
_PERIOD_US = 20_000


@contextmanager
def limited(process: int, processors: float) -> Iterator[None]:
    """Gives a process its own control group with this quota. Raises `Missing` if the user may not create one."""
    is_version_2 = (_ROOT / "cgroup.controllers").exists()
    top = _ROOT if is_version_2 else _ROOT / "cpu"
    group, quota_us = top / f"mufakat-bench-{os.getpid()}-{process}", round(processors * _PERIOD_US)
    settings = (
        {"cpu.max": f"{quota_us} {_PERIOD_US}"}
        if is_version_2
        else {"cpu.cfs_period_us": _PERIOD_US, "cpu.cfs_quota_us": quota_us}
    )
    try:
        group.mkdir()
    except OSError as error:
        raise Missing(f"a CPU quota needs root, and write access to {top}: {error}") from error
    try:
        for name, value in {**settings, "cgroup.procs": process}.items():
            (group / name).write_text(str(value))
        yield
    finally:
        # Only an empty group can be removed.
        with suppress(ProcessLookupError):
            (top / "cgroup.procs").write_text(str(process))
        group.rmdir()
