"""Draws the charts of the report. Each chart function returns a figure, or None if its data is missing."""

import math
from collections.abc import Callable, Iterator, Mapping
from textwrap import wrap

from matplotlib.figure import Figure

from bench.report import style
from bench.report.comparison import side_by_side
from bench.report.labels import SHORT, rate
from bench.report.measured import Measured
from bench.report.model import OURS, costs, limit
from bench.results import Point
from bench.systems import LOCK_CYCLE, QUEUE_CYCLE, READ, WRITE

WORKS = (LOCK_CYCLE, WRITE, READ, QUEUE_CYCLE)


def _lines(
    points: list[Point], x: Callable[[Point], float], y: Callable[[Point], float]
) -> Mapping[str, style.Line]:
    """Returns one curve for each operation type."""
    return {SHORT[work]: sorted((x(point), y(point)) for point in points if point.work == work) for work in WORKS}


def users(measured: Measured) -> Figure | None:
    points = measured.points("users", system=OURS)
    if not points:
        return None
    figure, (above, below) = style.panels(2)
    done = _lines(points, lambda point: point.users, lambda point: point.per_second)
    took = _lines(points, lambda point: point.users, lambda point: point.p50 * 1000)
    style.draw_lines(above, "Done in a second", done)
    style.draw_lines(below, "Time that it takes (median), in ms", took, log="xy", below="users")
    return figure


def nodes(measured: Measured) -> Figure | None:
    points = measured.points("nodes")
    if not points:
        return None
    works = [work for work in WORKS if any(point.work == work for point in points)]
    figure, panels = style.panels(len(works), height=1.3)
    for axes, work in zip(panels, works, strict=True):
        bars = [
            (f"{point.nodes} node{'s' if point.nodes > 1 else ''}", point.per_second, rate(point.per_second))
            for point in points
            if point.work == work
        ]
        style.draw_bars(axes, f"{SHORT[work].capitalize()} in a second", bars, ours="3 nodes")
    return figure


def way(measured: Measured) -> Figure | None:
    points = measured.points("way")
    if not points:
        return None
    shown = (WRITE, READ)
    figure, panels = style.panels(len(shown))
    for axes, work in zip(panels, shown, strict=True):
        lines = {
            name: [(point.users, point.per_second) for point in points if point.work == work and point.way == way]
            for name, way in (("HTTP", "http"), ("stream", "stream"))
        }
        style.draw_lines(axes, f"{SHORT[work].capitalize()} in a second", lines)
    panels[-1].set_xlabel("requests under way at the same time")
    return figure


def peers(measured: Measured) -> Figure | None:
    """Draws the throughput with 64 users for each operation that several systems support."""
    tables = side_by_side(measured, users=64, value_bytes=100)
    if not tables:
        return None
    counts = [len(table) for table in tables.values()]
    figure = Figure(figsize=(style.WIDTH, style.BAR_HEIGHT * sum(counts) + 0.45 * len(counts)), layout="constrained")
    panels = figure.subplots(len(counts), squeeze=False, height_ratios=counts)[:, 0]
    for axes, (work, table) in zip(panels, tables.items(), strict=True):
        bars = [
            ("Mufakat" if system == OURS else system, per_second, rate(per_second))
            for system, per_second in table.items()
        ]
        style.draw_bars(axes, f"{SHORT[work].capitalize()} in a second", bars, ours="Mufakat")
    return figure


def failover(measured: Measured) -> Figure | None:
    if not (told := measured.failover):
        return None
    figure, (axes,) = style.panels(1, height=3.0)
    rates = [calls / told.slice_seconds for calls in told.calls]
    axes.stairs(rates, [number * told.slice_seconds for number in range(len(rates) + 1)], fill=True,
                color=style.COLORS[0])  # fmt: skip
    axes.set(title="Calls in a second", xlabel="seconds", ylim=(0, max(rates) * 1.65), xlim=(0, None))
    axes.yaxis.set_major_formatter(style.short_number)
    height, before = 0.0, -math.inf
    for at, event in told.events:
        # Put the label below the previous label if the events are close together, and at the top otherwise.
        height = height - 0.27 if at - before < len(rates) * told.slice_seconds / 3 else 1.63
        before = at
        axes.vlines(at, 0, max(rates) * height, color=style.COLORS[1], linewidth=1.5)
        # Do not wrap between a number and its unit.
        text = "\n".join(wrap(event.replace(" ms", "\N{NO-BREAK SPACE}ms"), 22))
        axes.annotate(text, (at, max(rates) * height), (4, 0), textcoords="offset points",
                      fontsize=10, va="top")  # fmt: skip
    return figure


def load(measured: Measured) -> Figure | None:
    """Draws the open-loop latency at fractions of the maximum throughput."""
    points = measured.points("load")
    highest = {point.work: point.per_second for point in points if point.rate is None}
    due = [point for point in points if point.rate and point.work in highest]
    if not due:
        return None
    figure, (above, below) = style.panels(2)
    for axes, title, field in (
        (above, "Half of the work takes at most, in ms", "p50"),
        (below, "99 % of it takes at most, in ms", "p99"),
    ):
        lines = _lines(
            due,
            lambda point: round(100 * (point.rate or 0) / highest[point.work]),
            lambda point, field=field: getattr(point, field) * 1000,
        )  # fmt: skip
        style.draw_lines(axes, title, lines, log="y")
    below.set_xlabel("asked for, in % of the highest rate")
    return figure


def values(measured: Measured) -> Figure | None:
    points = measured.points("value size")
    if not points:
        return None
    figure, (axes,) = style.panels(1)
    lines = _lines(points, lambda point: point.value_bytes, lambda point: point.per_second)
    style.draw_lines(axes, "Done in a second", lines, below="bytes of a value")
    return figure


def state(measured: Measured) -> Figure | None:
    points = measured.points("state")
    if not points:
        return None
    figure, (axes,) = style.panels(1)
    lines = _lines(points, lambda point: _rounded(point.state), lambda point: point.per_second)
    style.draw_lines(axes, "Done in a second", lines, below="locks, keys or messages that are there already")
    return figure


def _rounded(number: int) -> float:
    """Rounds to one significant digit, because preloading creates slightly more objects than requested."""
    return float(f"{number:.0e}")


def cost(measured: Measured) -> Figure | None:
    """Draws the measured CPU time as markers and the fitted model as curves."""
    limits = [limit(measured, work) for work in WORKS]
    if not all(limits):
        return None
    figure, (axes,) = style.panels(1, height=3.0)
    lines = {}
    for found, color, marker in zip(filter(None, limits), style.COLORS, style.MARKERS, strict=False):
        known = costs(measured, found.work)
        axes.plot(*zip(*known, strict=True), marker, color=color, markersize=6)
        steps = [10 ** (step / 20) for step in range(61)]
        lines[SHORT[found.work]] = line = [(users, found.cost.at(users)) for users in steps]
        axes.plot(*zip(*line, strict=True), color=color, linewidth=1.5)
    axes.set(title="Processor time of all nodes, in µs", xlabel="users", xscale="log")
    axes.xaxis.set_major_formatter(style.short_number)
    style.use_log_y_axis(axes)
    style.name_ends(axes, lines)
    return figure


#: Chart name -> (alt text, function that draws the chart).
CHARTS: Mapping[str, tuple[str, Callable[[Measured], Figure | None]]] = {
    "users": ("What more users get done in a second, and how long it takes them", users),
    "peers": ("What 64 users get done in a second with each system", peers),
    "nodes": ("What one node, three and five get done in a second", nodes),
    "way": ("What is done in a second by HTTP and by the stream", way),
    "load": ("How long work takes below the highest rate", load),
    "values": ("What is done in a second with larger values", values),
    "state": ("What is done in a second by a cluster that holds more", state),
    "failover": ("Calls in a second, while the leader is killed and comes back", failover),
    "cost": ("Processor time for one piece of work falls with more users", cost),
}


def drawings(measured: Measured) -> Iterator[tuple[str, str]]:
    """Yields the name and the SVG text of each chart that has data."""
    for name, (title, make) in CHARTS.items():
        with style.style(name):
            if figure := make(measured):
                yield name, style.svg(figure, title)
