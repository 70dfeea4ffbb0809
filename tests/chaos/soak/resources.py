"""Measures what each node uses, and checks that the usage levels off."""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.costs.memory import resident_bytes
from bench.nodes import Nodes
from tests.chaos.checkers import Verdict

#: The load repeats with this period. The nodes keep idempotency keys for the same time.
PERIOD_SECONDS = 600
#: The usage may rise for two periods. `levels_off` compares the last period with the third.
WARM_UP_SECONDS = 2 * PERIOD_SECONDS
FULL_SECONDS = 6 * PERIOD_SECONDS
#: The allowed growth, as a share of the usage in the third period.
GROWTH_SHARE_MAX = 0.1

#: The usage of each resource, with the unit in its name. It is empty while the node is down.
Usage = dict[str, float]
MEMORY, DISK, FILES = "memory, MiB", "disk, MiB", "open files"


class Sample(NamedTuple):
    seconds: float
    nodes: list[Usage]
    backlog: int
    #: The median and the longest duration of the calls since the previous sample, in seconds, by protocol.
    latency: dict[str, tuple[float, float]]


def usage_of(nodes: Nodes, number: int) -> Usage:
    if (process := nodes.processes[number]) is None:
        return {}
    try:
        family = [process.pid, *_children(process.pid)]
        memory, files = sum(map(resident_bytes, family)), sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in family)
    except (FileNotFoundError, ProcessLookupError):
        return {}
    return {MEMORY: memory / 2**20, DISK: _disk_bytes(nodes.home / nodes.ids[number]) / 2**20, FILES: files}


def _children(pid: int) -> list[int]:
    """Returns the processes that a node has started, such as those for Lua scripts."""
    return [int(each) for path in Path(f"/proc/{pid}/task").glob("*/children") for each in path.read_text().split()]


def _disk_bytes(folder: Path) -> int:
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            # The node may have deleted the file since the listing.
            with suppress(FileNotFoundError):
                total += os.stat(os.path.join(parent, name)).st_blocks * 512
    return total


def levels_off(samples: Sequence[Sample], number: int, resource: str) -> Verdict:
    """Compares the medians of two periods. A median ignores short peaks, such as that of a snapshot."""
    name, end_s = f"node{number + 1} {resource}", samples[-1].seconds
    if end_s < FULL_SECONDS:
        return Verdict(None, f"{name}: this check needs a run of {FULL_SECONDS} s")
    first, last = (
        median(
            each.nodes[number][resource]
            for each in samples
            if each.nodes[number] and 0 <= each.seconds - start_s < PERIOD_SECONDS
        )
        for start_s in (WARM_UP_SECONDS, end_s - PERIOD_SECONDS)
    )
    allowed = first * (1 + GROWTH_SHARE_MAX)
    text = f"{name}: {first:.0f} after the warm-up, {last:.0f} in the last ten minutes (limit: {allowed:.0f})"
    return Verdict(last <= allowed, text)
