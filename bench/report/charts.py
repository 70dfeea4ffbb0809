"""Draws the charts of docs/concepts/performance.md. A mark shows the median, and a whisker the range."""

import hashlib
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from statistics import median

import msgspec
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, NullLocator

from bench.formats import number
from bench.report.peers import ratio
from bench.results import Point, Results, Section
from bench.scenarios import (
    CPU_QUOTA,
    SCALING_SETUPS,
    SCALING_USERS,
    SCALING_WORKS,
    STREAM_CASES,
    USERS,
    WORKS,
    Case,
    of_peer,
    scaling_case,
)

_TEAL, _GREY = "#0e7c86", "#9aa5ab"
_COLORS = (_TEAL, "#d1770a", "#7b4fb0", "#c23b55", "#4d5a61")
_MARKERS = "osD^v"

#: Returns the value of a run that a chart shows.
Value = Callable[[Point], float]


def fingerprint(results: Results) -> str:
    """Identifies the data of the charts. Each picture stores it, so that a test can detect an outdated picture."""
    points = [results[name].points for name in ("peers", "scaling", "load")]
    return hashlib.sha256(msgspec.json.encode(points)).hexdigest()


def draw_all(results: Results, folder: Path) -> None:
    for name, draw in CHARTS.items():
        draw(results).savefig(folder / name, dpi=120, metadata={"Comment": fingerprint(results)})


def _lines(axes: Axes, section: Section, lines: Mapping[str, Sequence[Case]], value: Value) -> None:
    """Draws a line for each list of cases, over their numbers of users."""
    for (label, cases), color, marker in zip(lines.items(), _COLORS, _MARKERS, strict=False):
        runs = [[value(run) for run in section.runs_of(case)] or [math.nan] for case in cases]
        ranges = [[median(each) - min(each) for each in runs], [max(each) - median(each) for each in runs]]
        users, medians = [case.users for case in cases], [median(each) for each in runs]
        axes.errorbar(users, medians, ranges, label=label, color=color, marker=marker, markersize=4, capsize=2)
    axes.set(xscale="log", xlabel="users")
    axes.set_xticks(users, map(number, users))
    axes.xaxis.set_minor_locator(NullLocator())
    axes.grid(axis="y", alpha=0.3)
    axes.spines[["top", "right"]].set_visible(False)


def _finish(figure: Figure, titles: Iterable[str]) -> Figure:
    for title, axes in zip(titles, figure.axes, strict=True):
        axes.set_title(title, loc="left", fontsize=11)
        axes.yaxis.set_major_formatter(FuncFormatter(lambda tick, _: number(tick)))
    handles, labels = axes.get_legend_handles_labels()
    figure.legend(handles, labels, loc="outside lower center", ncols=len(labels), frameon=False)
    return figure


def _users(results: Results) -> Figure:
    panels: Mapping[str, Value] = {
        "Operations per second": lambda run: run.per_second,
        "Median latency (ms)": lambda run: 1000 * run.p50,
        "99th percentile of latency (ms)": lambda run: 1000 * run.p99,
    }
    figure = Figure(figsize=(10, 3.9), layout="constrained")
    lines = {work: [Case(work=work, users=users) for users in USERS] for work in WORKS}
    for value, axes in zip(panels.values(), figure.subplots(1, len(panels)), strict=True):
        _lines(axes, results["load"], lines, value)
        axes.set_yscale("log")
    figure.axes[2].sharey(figure.axes[1])
    figure.axes[2].autoscale(axis="y")
    return _finish(figure, panels)


def _scaling(results: Results) -> Figure:
    figure = Figure(figsize=(10, 3.9), layout="constrained")
    title = f"Operations per second, with {CPU_QUOTA:g} processors for each node"
    figure.suptitle(title, x=0.01, horizontalalignment="left")
    for work, axes in zip(SCALING_WORKS, figure.subplots(1, len(SCALING_WORKS)), strict=True):
        lines = {setup: [scaling_case(setup, work, users) for users in SCALING_USERS] for setup in SCALING_SETUPS}
        _lines(axes, results["scaling"], lines, lambda run: run.per_second)
        axes.set_ylim(bottom=0)
    return _finish(figure, SCALING_WORKS)


def _peers(results: Results) -> Figure:
    figure = Figure(figsize=(10, 3.9), layout="constrained")
    axes = figure.add_subplot()
    labels = [f"{case.work}, {case.users} at once ({of_peer(case).system})" for case in STREAM_CASES]
    ratios = [ratio(results["peers"], case) or math.nan for case in STREAM_CASES]
    bars = axes.barh(labels, ratios, 0.65, color=[_TEAL if each >= 1 else _GREY for each in ratios])
    axes.bar_label(bars, fmt="%.2f", padding=-28, fontsize=9, color="white", fontweight="bold")
    axes.axvline(1, color=_COLORS[-1], linewidth=0.8, zorder=0)
    axes.set_title("Rate of Mufakat, divided by the rate of the peer", loc="left", fontsize=11)
    axes.invert_yaxis()
    axes.spines[["top", "right"]].set_visible(False)
    return figure


#: File name -> the function that draws the chart.
CHARTS: Mapping[str, Callable[[Results], Figure]] = {
    "peers.png": _peers,
    "scaling.png": _scaling,
    "users.png": _users,
}
