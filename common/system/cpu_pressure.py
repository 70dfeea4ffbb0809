"""Reads the Linux counters that show whether this process gets the processor time that it needs."""

import re
from pathlib import Path
from typing import NamedTuple

from .control_groups import control_groups, read


class SchedulerCounts(NamedTuple):
    """Each counter is None if the system does not provide it."""

    #: The time in which the main thread was ready to run, but had no processor.
    run_queue_ms: int | None = None
    #: Number of times that the control group or one of its parents has reached its CPU limit.
    throttled: int | None = None

    def since(self, earlier: SchedulerCounts) -> SchedulerCounts:
        pairs = zip(self, earlier, strict=True)
        return SchedulerCounts(*(None if now is None or then is None else max(0, now - then) for now, then in pairs))


def scheduler_counts(root: Path = Path("/")) -> SchedulerCounts:
    # The fields are the run time and the wait time in nanoseconds, and a count. All are 0 if accounting is off.
    found = re.match(r"[1-9]\d* (\d+) ", read(f"{root}/proc/self/schedstat"))
    return SchedulerCounts(int(found[1]) // 1_000_000 if found else None, _throttled(root))


def cpu_limit_ms(root: Path = Path("/")) -> int | None:
    """Returns the processor time per second that the control group and its parents allow, or None without a limit."""
    limits = []
    for folder in control_groups(root, "cpu"):
        text = "".join(read(f"{folder}/cpu.{name}") for name in ("max", "cfs_quota_us", "cfs_period_us"))
        # Without a limit, the quota is `max` or -1.
        if found := re.match(r"(\d+)\s+([1-9]\d*)", text):
            limits.append(1000 * int(found[1]) // int(found[2]))
    return min(limits, default=None)


def _throttled(root: Path) -> int | None:
    # A group counts only the throttling by its own limit. The group with the lowest limit is not enough, because
    # other processes can use up the higher limit of a parent.
    texts = [read(f"{folder}/cpu.stat") for folder in control_groups(root, "cpu")]
    counts = [int(found[1]) for text in texts if (found := re.search(r"nr_throttled (\d+)", text))]
    return sum(counts) if counts else None
