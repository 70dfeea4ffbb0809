"""Draws the dashboards without Grafana: `python -m docker.monitoring.pictures` (`make dashboard-pictures`).

The module reads Grafana's JSON files, sends their queries to Prometheus and draws the panels with matplotlib. It
supports only the Grafana features that our dashboards use.
"""

import argparse
import json
import math
import re
import sys
import time
from collections.abc import Mapping
from itertools import pairwise
from pathlib import Path
from typing import Any

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.patches import Rectangle
from matplotlib.ticker import EngFormatter, Formatter, FuncFormatter

from docker.monitoring.grafana import COLUMNS, FOLDER
from docker.monitoring.server import HOST, PORT, MonitoringFailed, Prometheus

INTO = Path("build/dashboards")
MINUTES = 10.0
#: Data points per curve.
POINTS = 240
#: Like Grafana, use a rate interval of at least four scrapes.
RATE_VALUES = 4
#: Size of a grid column and of a grid row, in inches.
COLUMN, ROW = 0.7, 0.36
DPI = 80
#: Maximum number of legend rows. Further entries are omitted.
LEGEND_ROWS = 2
#: Width of a colour marker and of a character in a legend, in inches.
MARK, LETTER = 0.32, 0.062

COLORS = {"green": "#56a64b", "yellow": "#e0b400", "red": "#e02f44", "blue": "#3274d9", "orange": "#ff780a"}
LINES = ("#56a64b", "#e0b400", "#3274d9", "#ff780a", "#8f3bb8", "#e02f44", "#0e7c86", "#7a5c00", "#705da0", "#9a9fa6")

Series = list[tuple[str, list[tuple[float, float]]]]


class Source:
    """Runs the queries of the panels for one time range."""

    def __init__(self, server: Prometheus, begin: float, end: float) -> None:
        self._server = server
        self.begin, self.end = begin, end
        self.step = (end - begin) / POINTS
        targets = server.ask("targets", state="active")["activeTargets"]
        if not targets:
            raise MonitoringFailed("That Prometheus watches no cluster.")
        self._cluster = targets[0]["labels"].get("cluster", "")
        interval = max(_seconds(each["scrapeInterval"]) for each in targets)
        self._rate = f"{max(interval * RATE_VALUES, self.step):.0f}s"
        self._interval = math.ceil(max(interval, self.step))

    def filled_in(self, expression: str) -> str:
        """Substitutes Grafana's variables in a query, selecting one cluster and all of its nodes."""
        chosen = {"$__rate_interval": self._rate, "$__interval": f"{self._interval}s", "$cluster": self._cluster}
        for variable, value in {**chosen, "$instance": ".*"}.items():
            expression = expression.replace(variable, value)
        return expression

    def lines(self, panel: Mapping[str, Any]) -> Series:
        """Returns the legend and the points of each series of a panel."""
        return [
            (_legend(target["legendFormat"], found["metric"]), _numbers(found["values"]))
            for target in panel["targets"]
            for found in self._server.query_range(self.filled_in(target["expr"]), self.begin, self.end, self.step)
        ]

    def marks(self, annotation: Mapping[str, Any]) -> list[float]:
        """Returns the times of an annotation's events."""
        found = self._server.query_range(self.filled_in(annotation["expr"]), self.begin, self.end, self._interval)
        return sorted({at for each in found for at, _ in _numbers(each["values"])})


def _seconds(duration: str) -> float:
    """Converts a duration such as `15s` or `1m30s` to seconds."""
    units = {"h": 3600.0, "m": 60.0, "s": 1.0, "ms": 0.001}
    return sum(float(number) * units[unit] for number, unit in re.findall(r"([\d.]+)(ms|h|m|s)", duration))


def _legend(wanted: str, labels: Mapping[str, str]) -> str:
    return re.sub(r"{{(\w+)}}", lambda found: labels.get(found[1], ""), wanted)


def _numbers(values: list[tuple[float, str]]) -> list[tuple[float, float]]:
    """Parses the samples and drops NaN and infinite values, which a division by zero produces."""
    return [(at, float(text)) for at, text in values if text not in ("NaN", "+Inf", "-Inf")]


def formatter(unit: str) -> Formatter:
    """Returns a formatter that imitates Grafana's format for `unit`."""
    if unit == "percentunit":
        return FuncFormatter(lambda number, _: f"{number * 100:.3g} %")
    if unit == "bytes":
        return EngFormatter("B", places=1)
    if unit == "s":
        return EngFormatter("s", places=1)
    suffix = {"ops": "/s", "reqps": "/s"}.get(unit, "")
    engineering = EngFormatter(places=1, sep="")
    return FuncFormatter(
        lambda number, _: (f"{number:g}" if 0.01 <= number < 1000 or number == 0 else engineering(number)) + suffix
    )


def draw(board: Mapping[str, Any], source: Source) -> Figure:
    rows = max(each["gridPos"]["y"] + each["gridPos"]["h"] for each in board["panels"])
    width, height = COLUMNS * COLUMN, rows * ROW + 0.5
    figure = Figure(figsize=(width, height), facecolor="#f4f5f5")
    figure.text(0.1 / width, 1 - 0.33 / height, board["title"], fontsize=15, weight="bold")
    marks = [at for each in board["annotations"]["list"] for at in source.marks(each)]
    for panel in board["panels"]:
        place = panel["gridPos"]
        bottom = (rows - place["y"] - place["h"]) * ROW / height
        box = (place["x"] / COLUMNS, bottom, place["w"] / COLUMNS, place["h"] * ROW / height)
        DRAWN[panel["type"]](figure, _inside(box, width, height), panel, source, marks)
    return figure


Box = tuple[float, float, float, float]


def _inside(box: Box, width: float, height: float) -> Box:
    """Shrinks a box by 0.05 inches on each side, to leave a gap between panels."""
    x, y = 0.05 / width, 0.05 / height
    return box[0] + x, box[1] + y, box[2] - 2 * x, box[3] - 2 * y


def draw_stat(figure: Figure, box: Box, panel: Mapping[str, Any], source: Source, marks: list[float]) -> None:
    """Draws the latest value on the colour of its threshold."""
    lines = source.lines(panel)
    field = panel["fieldConfig"]["defaults"]
    color, text = "#9a9fa6", "no data"
    if lines and lines[0][1]:
        last = lines[0][1][-1][1]
        text = formatter(field["unit"])(last)
        reached = [each for each in field["thresholds"]["steps"] if each["value"] is None or last >= each["value"]]
        color = COLORS[reached[-1]["color"]]
    axes = figure.add_axes(box, facecolor=color, xticks=[], yticks=[])
    axes.spines[:].set_visible(False)
    axes.text(0.04, 0.9, panel["title"], color="white", va="top", fontsize=9.5, transform=axes.transAxes)
    axes.text(0.5, 0.4, text, color="white", ha="center", va="center", fontsize=22, transform=axes.transAxes)


def _graph(
    figure: Figure, box: Box, panel: Mapping[str, Any], source: Source, *, left: float, below: float
) -> Axes:
    """Creates a titled panel with a time axis. `left` and `below` are the margins for labels, in inches."""
    width, height = figure.get_size_inches()
    back = figure.add_axes(box, facecolor="white", xticks=[], yticks=[])
    back.spines[:].set_color("#dcdee0")
    back.text(0.1 / (box[2] * width), 1 - 0.08 / (box[3] * height), panel["title"], va="top", fontsize=10,
              weight="bold", transform=back.transAxes)  # fmt: skip
    inside = (
        box[0] + left / width, box[1] + below / height,
        box[2] - (left + 0.15) / width, box[3] - (below + 0.38) / height,
    )  # fmt: skip
    axes = figure.add_axes(inside, xlim=(source.begin, source.end))
    axes.tick_params(labelsize=7.5, length=0)
    axes.spines[:].set_visible(False)
    axes.grid(color="#e8eaec", linewidth=0.7)
    axes.set_axisbelow(True)
    ticks = [source.begin + (source.end - source.begin) * part / 4 for part in range(1, 4)]
    axes.set_xticks(ticks, [time.strftime("%H:%M:%S", time.localtime(at)) for at in ticks])
    return axes


def draw_timeseries(figure: Figure, box: Box, panel: Mapping[str, Any], source: Source, marks: list[float]) -> None:
    """Draws curves or stacked areas, with a vertical line for each annotation."""
    axes = _graph(figure, box, panel, source, left=0.62, below=0.62)
    field = panel["fieldConfig"]["defaults"]
    lines = [(legend, points) for legend, points in source.lines(panel) if points]
    if field["custom"]["stacking"]["mode"] == "normal" and lines:
        times = sorted({at for _, points in lines for at, _ in points})
        heights = [[dict(points).get(at, 0.0) for at in times] for _, points in lines]
        axes.stackplot(times, heights, labels=[legend for legend, _ in lines], colors=LINES, alpha=0.75)
    else:
        for number, (legend, points) in enumerate(lines):
            axes.plot(*_with_gaps(points, source.step), label=legend, color=LINES[number % len(LINES)], linewidth=1.1)
    for at in marks:
        axes.axvline(at, color=LINES[4], linewidth=0.9, linestyle=":")
    axes.set_ylim(0, max(axes.get_ylim()[1], 1e-9) if any(high for _, points in lines for _, high in points) else 1)
    axes.yaxis.set_major_formatter(formatter(field["unit"]))
    if lines:
        _name(axes, box[2] * figure.get_size_inches()[0])
    else:
        axes.text(0.5, 0.5, "no data", ha="center", color="#9a9fa6", transform=axes.transAxes)


def _with_gaps(points: list[tuple[float, float]], step: float) -> tuple[list[float], list[float]]:
    """Returns the times and values of a curve. Inserts NaN to break the curve at missing samples."""
    times, values = [points[0][0]], [points[0][1]]
    for (before, _), (at, value) in pairwise(points):
        if at - before > 1.5 * step:
            times.append(at)
            values.append(math.nan)
        times.append(at)
        values.append(value)
    return times, values


def _name(axes: Axes, width: float) -> None:
    """Adds a legend below a panel that is `width` inches wide."""
    handles, labels = axes.get_legend_handles_labels()
    columns = max(1, int((width - 0.2) / (MARK + LETTER * max(map(len, labels), default=0))))
    room = columns * LEGEND_ROWS
    axes.legend(
        handles[:room], labels[:room], ncols=columns, loc="upper left", bbox_to_anchor=(-0.5 / width, -0.09),
        fontsize=7, frameon=False, handlelength=1, columnspacing=1, handletextpad=0.4, labelspacing=0.2,
    )  # fmt: skip


def draw_states(figure: Figure, box: Box, panel: Mapping[str, Any], source: Source, marks: list[float]) -> None:
    """Draws a state timeline, with one bar per series and one colour per value."""
    axes = _graph(figure, box, panel, source, left=1.2, below=0.3)
    names = panel["fieldConfig"]["defaults"]["mappings"][0]["options"]
    lines = sorted(source.lines(panel), reverse=True)
    for row, (_, points) in enumerate(lines):
        for value, told in names.items():
            bars = [(at, source.step * 1.05) for at, number in points if number == float(value)]
            axes.broken_barh(bars, (row - 0.4, 0.8), color=COLORS[told["color"]], linewidth=0)
    axes.set_yticks(range(len(lines)), [legend for legend, _ in lines])
    handles = [Rectangle((0, 0), 1, 1, color=COLORS[told["color"]]) for told in names.values()]
    axes.legend(handles, [told["text"] for told in names.values()], fontsize=7.5, ncols=3, loc="lower right",
                bbox_to_anchor=(1, 1), frameon=False)  # fmt: skip


DRAWN = {"stat": draw_stat, "timeseries": draw_timeseries, "state-timeline": draw_states}


def draw_all(server: Prometheus, folder: Path, seconds: float, *, prefix: str = "") -> list[Path]:
    """Draws the last `seconds` of every dashboard and returns the image paths. May raise `MonitoringFailed`."""
    end = time.time()
    source = Source(server, end - seconds, end)
    folder.mkdir(parents=True, exist_ok=True)
    drawn = []
    for path in sorted(FOLDER.glob("*.json")):
        figure = draw(json.loads(path.read_text("utf-8")), source)
        drawn.append(folder / f"{prefix}{path.stem}.png")
        figure.savefig(drawn[-1], dpi=DPI)
    return drawn


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--port", type=int, default=PORT, help="port of Prometheus [%(default)s]")
    parser.add_argument("--minutes", type=float, default=MINUTES, help="time range to draw [%(default)g]")
    parser.add_argument("--to", type=Path, default=INTO, help="folder for the pictures [%(default)s]")
    asked = parser.parse_args()
    try:
        for path in draw_all(Prometheus(f"{HOST}:{asked.port}"), asked.to, asked.minutes * 60):
            print(path)
    except MonitoringFailed as error:
        print(f"{error} `make monitoring` starts one.", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
