"""Reads the Linux counters that show whether this process gets the processor time that it needs."""

import re
from pathlib import Path
from typing import NamedTuple


class SchedulerCounts(NamedTuple):
    """Each counter is None if the system does not provide it."""

    #: The time in which the main thread was ready to run, but had no processor.
    run_queue_ms: int | None = None
    #: Number of times that the control group has reached its CPU limit.
    throttled: int | None = None

    def since(self, earlier: "SchedulerCounts") -> "SchedulerCounts":
        pairs = zip(self, earlier, strict=True)
        return SchedulerCounts(*(None if now is None or then is None else max(0, now - then) for now, then in pairs))


def scheduler_counts(root: Path = Path("/")) -> SchedulerCounts:
    # The fields are the run time and the wait time in nanoseconds, and a count. All are 0 if accounting is off.
    found = re.match(r"[1-9]\d* (\d+) ", _read(f"{root}/proc/self/schedstat"))
    return SchedulerCounts(int(found[1]) // 1_000_000 if found else None, _throttled(root))


def _throttled(root: Path) -> int | None:
    for controllers, group in re.findall(r"^\d+:([^:]*):(.*)$", _read(f"{root}/proc/self/cgroup"), re.MULTILINE):
        # Version 2 of control groups has one hierarchy without a name.
        if not controllers or "cpu" in controllers.split(","):
            # A container may have its own group at the mount point, although `group` is the path on the host.
            for folder in (group, ""):
                counters = _read(f"{root}/sys/fs/cgroup/{controllers}{folder}/cpu.stat")
                if found := re.search(r"nr_throttled (\d+)", counters):
                    return int(found[1])
    return None


def _read(path: str) -> str:
    try:
        with open(path, "rb", buffering=0) as file:
            return file.read().decode(errors="replace")
    except OSError:
        return ""
