"""Draws the samples of a soak test, and marks its faults."""

import math
from collections.abc import Sequence
from pathlib import Path

from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter

from tests.chaos.faults import Injected
from tests.chaos.soak.leaks import MIB, Measurement
from tests.chaos.soak.resources import DISK, FILES, MEMORY, Sample
from tests.chaos.soak.schedule import KINDS, SURVIVOR

COLORS = ("#0e7c86", "#d1770a", "#7b4fb0", "#c23b55")


def draw(samples: Sequence[Sample], heaps: Sequence[Measurement], faults: Sequence[Injected], path: Path) -> None:
    figure = Figure(figsize=(10, 10), layout="constrained")
    panels = figure.subplots(6, sharex=True, height_ratios=(1.8, 1.2, 2, 2, 2, 2.4))
    marks, backlog, *usages, latency = panels
    minutes = [each.seconds / 60 for each in samples]

    marks.scatter([each.began_s / 60 for each in faults], [KINDS.index(each.kind) for each in faults], 12, "#4d5a61")
    marks.set_yticks(range(len(KINDS)), KINDS)
    marks.set_ylim(-0.7, len(KINDS) - 0.3)
    backlog.fill_between(minutes, [each.backlog for each in samples], color="#9aa5ab")
    backlog.set_ylabel("backlog")
    for axes, resource in zip(usages, (MEMORY, DISK, FILES), strict=True):
        for number in range(len(samples[0].nodes)):
            label = f"node{number + 1}" + (", never restarted" if number == SURVIVOR else "")
            values = [each.nodes[number].get(resource, math.nan) for each in samples]
            axes.plot(minutes, values, label=label, color=COLORS[number], lw=1.8 if number == SURVIVOR else 0.8)
        axes.set(ylabel=resource, ylim=(0, None))
    kept = [each.seconds / 60 for each in heaps], [each.heap.kept / MIB for each in heaps]
    usages[0].plot(*kept, "o--", label="node1, kept bytes", color=COLORS[SURVIVOR], markersize=4, clip_on=False)
    usages[0].legend(loc="lower right", bbox_to_anchor=(1, 0.95), ncols=4, frameon=False)
    for name, color in zip(sorted({name for each in samples for name in each.latency}), COLORS, strict=False):
        typical, longest = zip(*(each.latency.get(name, (math.nan, math.nan)) for each in samples), strict=True)
        latency.plot(minutes, typical, label=name, color=color, linewidth=0.8)
        latency.scatter(minutes, longest, 3, color)
    latency.set(yscale="log", ylabel="latency, s\nline: median\ndots: longest")
    latency.set(xlabel="minutes", xlim=(0, minutes[-1]))
    latency.legend(loc="lower right", bbox_to_anchor=(1, 0.95), ncols=4, frameon=False)
    for axes in (backlog, latency):
        axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:,g}"))
    for axes in panels:
        axes.grid(axis="y", alpha=0.3)
        axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(path, dpi=100)
