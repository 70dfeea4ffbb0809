"""Draws the dashboards from Prometheus data, for hosts without Grafana (`make dashboard-pictures`).

Every panel becomes a plain line chart.
"""

import argparse
import math
import re
import sys
import time
from pathlib import Path

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import EngFormatter, PercentFormatter

from docker.monitoring.boards import BOARDS, Board, Panel
from docker.monitoring.server import HOST, PORT, MonitoringFailed, Prometheus

UNITS = {"reqps": "/s", "ops": "/s", "s": "s", "bytes": "B"}
#: Maximum number of data points per curve.
POINTS_MAX = 240
#: A rate needs several scrapes, so it covers at least this time.
RATE_SECONDS = 20


def draw_panel(axes: Axes, panel: Panel, server: Prometheus, seconds: range, rate_seconds: int) -> None:
    """Draws the panel's queries at the given Unix times. The x axis counts from the first of them."""
    for legend, query in panel.queries.items():
        expression = query.replace("@", 'job="mufakat"').replace('cluster="$cluster"', 'cluster!=""')
        expression = expression.replace("[rate]", f"[{rate_seconds}s]")
        for series in server.query_range(expression, seconds.start, seconds.stop, seconds.step):
            values = {at: float(value) for at, value in series["values"]}
            label = legend
            for name in re.findall(r"{{(\w+)}}", legend):
                label = label.replace("{{" + name + "}}", series["metric"].get(name, ""))
            # NaN interrupts the curve while a node is down. A dollar sign would start a formula.
            points = [values.get(at, math.nan) for at in seconds]
            axes.plot([at - seconds.start for at in seconds], points, label=label.replace("$", r"\$"))
    if panel.unit in UNITS:
        axes.yaxis.set_major_formatter(EngFormatter(UNITS[panel.unit]))
    elif panel.unit == "percentunit":
        axes.yaxis.set_major_formatter(PercentFormatter(1))
    axes.set_title(panel.title, loc="left", weight="bold")
    axes.set(xlim=(0, seconds.stop - seconds.start), ylim=(0, axes.get_ylim()[1] * 1.35))
    axes.spines[["top", "right"]].set_visible(False)
    if axes.get_legend_handles_labels()[1]:
        axes.legend(fontsize=8, ncols=3, loc="upper center", frameon=False)


def draw_board(board: Board, server: Prometheus, seconds: range, path: Path) -> None:
    figure = Figure(figsize=(16, 3 * len(board.lines)), layout="constrained")
    rows = figure.subfigures(len(board.lines), squeeze=False)
    for row, panels in zip(rows.flat, board.lines, strict=True):
        for axes, panel in zip(row.subplots(1, len(panels), squeeze=False).flat, panels, strict=True):
            draw_panel(axes, panel, server, seconds, max(RATE_SECONDS, seconds.step))
    figure.suptitle(f"{board.title}; seconds since {time.strftime('%H:%M:%S', time.localtime(seconds.start))}")
    figure.savefig(path, dpi=90)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--port", type=int, default=PORT, help="port of Prometheus [%(default)s]")
    parser.add_argument("--minutes", type=float, default=10.0, help="time range to draw [%(default)g]")
    parser.add_argument("--to", type=Path, default=Path("build/dashboards"), help="output folder [%(default)s]")
    asked = parser.parse_args()
    if not 0 < asked.minutes < math.inf:
        parser.error("--minutes must be a positive number")
    end, length = int(time.time()), math.ceil(asked.minutes * 60)
    seconds = range(end - length, end, math.ceil(length / POINTS_MAX))
    asked.to.mkdir(parents=True, exist_ok=True)
    try:
        for name, board in BOARDS.items():
            draw_board(board, Prometheus(f"{HOST}:{asked.port}"), seconds, asked.to / f"{name}.png")
            print(asked.to / f"{name}.png")
    except MonitoringFailed as error:
        print(f"{error} `make monitoring` starts one.", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
