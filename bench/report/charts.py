"""Draws the charts of docs/performance.md. A mark shows the median of the runs, and a whisker their range."""

import hashlib
import math
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from statistics import median

import msgspec
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, NullLocator

from bench.formats import number
from bench.report.tables import runs_of
from bench.results import Point, Results
from bench.scenarios import OURS, PEERS, SINGLE_WORKS, USERS, WORKS, Case

_TEAL, _GREY = "#0e7c86", "#9aa5ab"
_COLORS = (_TEAL, "#d1770a", "#7b4fb0", "#c23b55", "#4d5a61")
_MARKERS = "osD^v"

#: Returns the value of a run that a chart shows.
Value = Callable[[Point], float]


def fingerprint(results: Results) -> str:
    """Identifies the data of the charts. Each picture stores it, so that a test can detect an outdated picture."""
    return hashlib.sha256(msgspec.json.encode(results["load"].points)).hexdigest()


def draw_all(results: Results, folder: Path) -> None:
    for name, draw in CHARTS.items():
        draw(results).savefig(folder / name, dpi=120, metadata={"Comment": fingerprint(results)})


def _summary(results: Results, cases: Sequence[Case], value: Value) -> tuple[list[float], list[list[float]]]:
    """Returns the medians, and their distances to the lowest and highest values. A case without runs gives NaN."""
    runs = [[value(run) for run in runs_of(results, case)] or [math.nan] for case in cases]
    below, above = [median(each) - min(each) for each in runs], [max(each) - median(each) for each in runs]
    return [median(each) for each in runs], [below, above]


def _users(results: Results) -> Figure:
    panels: Mapping[str, Value] = {
        "Operations per second": lambda run: run.per_second,
        "Median latency (ms)": lambda run: 1000 * run.p50,
        "99th percentile of latency (ms)": lambda run: 1000 * run.p99,
    }
    figure = Figure(figsize=(10, 3.9), layout="constrained")
    for (title, value), axes in zip(panels.items(), figure.subplots(1, len(panels)), strict=True):
        for work, color, marker in zip(WORKS, _COLORS, _MARKERS, strict=True):
            medians, ranges = _summary(results, [Case(work=work, users=users) for users in USERS], value)
            axes.errorbar(USERS, medians, ranges, label=work, color=color, marker=marker, markersize=4, capsize=2)
        axes.set(xscale="log", yscale="log", xlabel="users")
        axes.set_title(title, loc="left", fontsize=11)
        axes.set_xticks(USERS, map(str, USERS))
        axes.xaxis.set_minor_locator(NullLocator())
        axes.yaxis.set_major_formatter(FuncFormatter(lambda tick, _: number(tick)))
        axes.grid(axis="y", alpha=0.3)
        axes.spines[["top", "right"]].set_visible(False)
    figure.axes[2].sharey(figure.axes[1])
    figure.axes[2].autoscale(axis="y")
    figure.legend(*axes.get_legend_handles_labels(), loc="outside lower center", ncols=len(WORKS), frameon=False)
    return figure


def _bars(axes: Axes, results: Results, cases: Mapping[str, Case]) -> None:
    """Draws a bar for each case that has runs. The bar of three Mufakat nodes is highlighted."""
    cases = {name: case for name, case in cases.items() if runs_of(results, case)}
    medians, ranges = _summary(results, list(cases.values()), lambda run: run.per_second)
    colors = [_TEAL if case == Case(work=case.work) else _GREY for case in cases.values()]
    bars = axes.barh(list(cases), medians, 0.65, xerr=ranges, color=colors, capsize=2, error_kw={"linewidth": 0.8})
    axes.bar_label(bars, [number(each) for each in medians], padding=4, fontsize=9)
    axes.margins(x=0.2)
    axes.set_ylim(max(3, len(cases)) - 0.5, -0.5)
    axes.set_xticks([])
    axes.spines[["top", "right", "bottom"]].set_visible(False)


def _bar_chart(results: Results, works: Sequence[str], cases: Callable[[str], Mapping[str, Case]]) -> Figure:
    """Draws a panel with its own scale for each operation."""
    rows = math.ceil(len(works) / 2)
    figure = Figure(figsize=(10, 0.5 + 1.7 * rows), layout="constrained")
    figure.suptitle(f"Operations per second with {Case.users} users", x=0.01, horizontalalignment="left")
    for position, work in enumerate(works, 1):
        axes = figure.add_subplot(rows, 2, position)
        axes.set_title(work, loc="left", fontsize=11, fontweight="bold")
        _bars(axes, results, cases(work))
    return figure


def _nodes(results: Results) -> Figure:
    sizes = {"one node": 1, "three nodes": 3, "five nodes": 5}.items()
    return _bar_chart(
        results, SINGLE_WORKS, lambda work: {name: Case(work=work, nodes=size) for name, size in sizes}
    )


def _peers(results: Results) -> Figure:
    return _bar_chart(results, WORKS, lambda work: {name: Case(work=work, system=name) for name in (OURS, *PEERS)})


#: File name -> the function that draws the chart.
CHARTS: Mapping[str, Callable[[Results], Figure]] = {"users.png": _users, "nodes.png": _nodes, "peers.png": _peers}
