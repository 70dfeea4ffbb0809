"""Measures what each node uses, and checks that the usage levels off."""

import os
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.costs.memory import resident_bytes
from bench.nodes import Nodes
from tests.chaos.checkers import Verdict

#: The load repeats with this period. The nodes keep idempotency keys for the same time.
PERIOD_SECONDS = 600
#: The usage may rise for two periods. `levels_off` compares the later periods with the third.
WARM_UP_SECONDS = 2 * PERIOD_SECONDS
FULL_SECONDS = 6 * PERIOD_SECONDS

#: The usage of each resource, with the unit in its name. It is empty while the node is down.
Usage = dict[str, float]
MEMORY, DISK, FILES = "memory, MiB", "disk, MiB", "open files"
#: The allowed growth, as a share of the usage in the third period. `leaks.py` has a much finer check of the memory.
GROWTH_SHARE_MAX = 0.1
#: A slow leak stays below that limit. It shows as a rise in every period, by more than this share of the limit.
STEADY_SHARE_MAX = 1 / 6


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
    except FileNotFoundError, ProcessLookupError:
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
    """Compares each period with the third, at the same points of the backlog's cycle."""
    name = f"node{number + 1} {resource}"
    if samples[-1].seconds < FULL_SECONDS:
        return Verdict(None, f"{name}: this check needs a run of {FULL_SECONDS} s")
    last_s = int(samples[-1].seconds) - PERIOD_SECONDS
    starts = [*range(WARM_UP_SECONDS, last_s - PERIOD_SECONDS + 1, PERIOD_SECONDS), last_s]
    periods = [_by_minute(samples, number, resource, start_s) for start_s in starts]
    first, limit = periods[0], GROWTH_SHARE_MAX
    growths = [median(each[minute] / first[minute] - 1 for minute in each.keys() & first.keys()) for each in periods]
    keeps_rising = all(later - earlier > STEADY_SHARE_MAX * limit for earlier, later in pairwise(growths))
    text = (
        f"{name}: {median(first.values()):.0f} in minutes 20 to 30, then "
        f"{', '.join(f'{each:+.1%}' for each in growths[1:])} (limit: {limit:+.0%} at the end, and no steady rise)"
    )
    return Verdict(growths[-1] <= limit and not keeps_rising, text)


def _by_minute(samples: Sequence[Sample], number: int, resource: str, start_s: int) -> dict[int, float]:
    """Returns the usage in each minute of a period. A median ignores short peaks, such as that of a snapshot."""
    minutes: dict[int, list[float]] = {}
    for each in samples:
        if each.nodes[number] and 0 <= each.seconds - start_s < PERIOD_SECONDS:
            minutes.setdefault(int(each.seconds) % PERIOD_SECONDS // 60, []).append(each.nodes[number][resource])
    return {minute: median(values) for minute, values in minutes.items()}
