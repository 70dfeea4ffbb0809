"""Measures the heap of a node at the end of each period, and checks that it does not grow.

The resident memory varies by tens of MiB with the logs and the free pages. So this check uses the allocated bytes.
"""

import asyncio
import json
import os
from collections import Counter
from collections.abc import Sequence
from itertools import combinations
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests.chaos.checkers import Verdict
from tests.chaos.soak import probe
from tests.chaos.soak.probe import Heap
from tests.chaos.soak.resources import FULL_SECONDS, PERIOD_SECONDS, WARM_UP_SECONDS

MIB = 2**20
#: The allowed growth in each period.
LEAK_BYTES_MAX = MIB / 2
#: A snapshot or a request in progress only adds bytes, so the smallest of some measurements counts.
PROBES, PROBE_PAUSE_SECONDS = 5, 1.0
#: A frozen node responds after the fault.
PROBE_SECONDS_MAX = 60
TYPES_SHOWN = 5


class Measurement(NamedTuple):
    #: The end of the period.
    seconds: float
    heap: Heap
    #: The number of objects that the garbage collector tracks, by type.
    objects: Counter[str]


async def measure(pid: int, folder: Path, seconds: float) -> Measurement:
    """The process must run under `probe.py` with this folder."""
    file, found = probe.file_of(folder, pid), []
    for _ in range(PROBES):
        os.kill(pid, probe.SIGNAL)
        async with asyncio.timeout(PROBE_SECONDS_MAX):
            while not file.exists():  # noqa: ASYNC110 - another process writes the file
                await asyncio.sleep(0.05)
        heap, objects = json.loads(file.read_text())
        file.unlink()
        found.append(Measurement(seconds, Heap(*heap), Counter(objects)))
        await asyncio.sleep(PROBE_PAUSE_SECONDS)
    return min(found, key=lambda each: each.heap.kept)


def table(measurements: Sequence[Measurement]) -> str:
    names = ["minute", *(name.replace("_", " ") for name in Heap._fields)]
    rows = [[f"{each.seconds / 60:.0f}", *(f"{size / MIB:.1f}" for size in each.heap)] for each in measurements]
    return "\n".join(
        "  ".join(cell.rjust(max(len(name), 6)) for cell, name in zip(row, names, strict=True))
        for row in (names, *rows)
    )


def has_no_leak(measurements: Sequence[Measurement]) -> Verdict:
    """Uses the median of the slopes between all pairs (Theil-Sen), which ignores a single outlier."""
    if not measurements or measurements[-1].seconds < FULL_SECONDS:
        return Verdict(None, f"leaks: this check needs a run of {FULL_SECONDS} s")
    warm = [each for each in measurements if each.seconds >= WARM_UP_SECONDS]
    slopes = [
        (late.heap.kept - early.heap.kept) / (late.seconds - early.seconds) for early, late in combinations(warm, 2)
    ]
    growth = PERIOD_SECONDS * median(slopes)
    text = (
        f"leaks: the kept bytes change by {growth / MIB:+.2f} MiB in each period (limit: {LEAK_BYTES_MAX / MIB:+.2f})"
    )
    if growth <= LEAK_BYTES_MAX:
        return Verdict(True, text)
    grown = (warm[-1].objects - warm[0].objects).most_common(TYPES_SHOWN)
    return Verdict(False, f"{text}; new containers: {', '.join(f'{count:,} {name}' for name, count in grown)}")
