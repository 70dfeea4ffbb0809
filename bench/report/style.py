"""Styles the charts of the report: one column that fits a phone, with light and dark themes.

Each SVG file uses CSS variables for its colours and defines them for both themes. On the docs site, text and axes
use the site's colours, like the diagrams of `docs/images/draw.py`. The curves use a colour-blind-safe palette based
on Okabe and Ito. Each curve is labelled at its end, so no legend is needed.
"""

import io
import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from html import escape

from matplotlib import rc_context
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, LogLocator, NullLocator

#: Placeholder colours, which `svg` replaces with CSS variables.
TEXT, FAINT, *COLORS = (f"#0{number}0{number}0{number}" for number in range(1, 7))
MARKERS = ("o", "s", "^", "D")

#: Sizes in inches. An inch is 72 SVG units, and a unit is about one pixel on a phone.
WIDTH, PANEL_HEIGHT, BAR_HEIGHT = 4.3, 2.4, 0.25
#: Minimum vertical distance between curve labels, in SVG units.
NAME_HEIGHT = 13.0

_SETTINGS = {
    "svg.fonttype": "none",
    "font.size": 11,
    "axes.titlesize": 12,
    "axes.titleweight": "bold",
    "axes.titlelocation": "left",
    "axes.edgecolor": FAINT,
    "axes.labelcolor": TEXT,
    "axes.facecolor": "none",
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.grid": True,
    "axes.grid.axis": "y",
    "axes.axisbelow": True,
    "grid.color": FAINT,
    "grid.alpha": 0.35,
    "grid.linewidth": 0.6,
    "figure.facecolor": "none",
    "text.color": TEXT,
    "xtick.color": FAINT,
    "ytick.color": FAINT,
    "xtick.labelcolor": TEXT,
    "ytick.labelcolor": TEXT,
}  # fmt: skip

#: The CSS variable for each placeholder colour, followed by the values for both themes.
_NAMES = ("color-foreground-primary, var(--text)", "color-foreground-muted, var(--faint)", "a", "b", "c", "d")
_LIGHT = "--text: #1f2328; --faint: #6e7781; --a: #0072b2; --b: #c04f00; --c: #00805c; --d: #a8508a;"
_DARK = "--text: #cfd0d0; --faint: #8b9098; --a: #56b4e9; --b: #f0883e; --c: #2bc295; --d: #e6a0cb;"
_STYLE = f"""<style>
.chart {{ {_LIGHT} }}
@media (prefers-color-scheme: dark) {{ .chart {{ {_DARK} }} }}
[data-theme="light"] .chart {{ {_LIGHT} }}
[data-theme="dark"] .chart {{ {_DARK} }}
</style>"""

Line = Sequence[tuple[float, float]]


def style(name: str) -> AbstractContextManager[None]:
    """Returns the context in which to create a figure. `name` seeds the element ids of the SVG file."""
    return rc_context({**_SETTINGS, "svg.hashsalt": name})


def panels(count: int, height: float = PANEL_HEIGHT) -> tuple[Figure, list[Axes]]:
    """Returns a figure with `count` vertically stacked panels."""
    figure = Figure(figsize=(WIDTH, height * count), layout="constrained")
    return figure, list(figure.subplots(count, squeeze=False)[:, 0])


def svg(figure: Figure, title: str) -> str:
    """Returns the figure as SVG text that works as a file and inline in an HTML page."""
    told = io.StringIO()
    figure.savefig(told, format="svg", metadata=dict.fromkeys(("Creator", "Date", "Format", "Type")))
    text = told.getvalue()
    text = text[text.index("<svg") :]
    for stands_for, name in zip((TEXT, FAINT, *COLORS), _NAMES, strict=True):
        text = text.replace(stands_for, f"var(--{name})")
    # Several charts are inlined in one page, so remove the ids that would collide and scope the CSS.
    text = re.sub(r' id="[\w.]+_\d+"', "", text).replace(">*{", ">.chart *{")
    text = re.sub(r"(font(?:-family)?: [^;\"]*?)'DejaVu Sans'[^;\"]*", r"\1sans-serif", text)
    text = text.replace("<svg ", '<svg class="chart" role="img" ', 1)
    return text.replace(">", f">\n<title>{escape(title)}</title>\n{_STYLE}", 1)


def draw_lines(axes: Axes, title: str, lines: Mapping[str, Line], *, log: str = "x", below: str = "") -> None:
    """Draws a line chart.

    Args:
        lines: The curves by label. An empty curve is not drawn but still uses up its colour.
        log: The logarithmic axes: "x", "y" or "xy".
        below: Label of the x axis, with its unit.
    """
    for points, color, marker in zip(lines.values(), COLORS, MARKERS, strict=False):
        if points:
            axes.plot(*zip(*points, strict=True), color=color, marker=marker, markersize=5, linewidth=2)
    axes.set_title(title)
    axes.set_xlabel(below)
    places = sorted({x for points in lines.values() for x, _ in points})
    if "x" in log:
        axes.set_xscale("log")
        places = _apart(places)
    if "y" in log:
        use_log_y_axis(axes)
    else:
        axes.set_ylim(0, max(y for points in lines.values() for _, y in points) * 1.08)
    axes.set_xticks(places)
    axes.xaxis.set_minor_locator(NullLocator())
    axes.xaxis.set_major_formatter(FuncFormatter(short_number))
    axes.yaxis.set_major_formatter(FuncFormatter(short_number))
    name_ends(axes, lines)


def _apart(places: Sequence[float]) -> list[float]:
    """Thins out the ticks so that their labels fit. Each tick is at least 2.5 times the previous tick."""
    kept: list[float] = []
    for place in places:
        if not kept or place >= 2.5 * kept[-1]:
            kept.append(place)
    return kept


def use_log_y_axis(axes: Axes) -> None:
    """Makes the y axis logarithmic, with ticks at 1, 2, 5, 10 and so on."""
    axes.set_yscale("log")
    axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
    axes.yaxis.set_minor_locator(NullLocator())
    axes.yaxis.set_major_formatter(FuncFormatter(short_number))


def name_ends(axes: Axes, lines: Mapping[str, Line]) -> None:
    """Labels each curve at its right end, without overlaps."""
    axes.figure.draw_without_rendering()
    scale = 72 / axes.figure.dpi
    ends = {name: points[-1] for name, points in lines.items() if points}
    heights = {name: axes.transData.transform(end)[1] * scale for name, end in ends.items()}
    places: dict[str, float] = {}
    lowest = float("-inf")
    for name in sorted(heights, key=heights.__getitem__):
        places[name] = max(heights[name], lowest)
        lowest = places[name] + NAME_HEIGHT
    # Move labels back down if they were pushed above the top of the axes.
    highest = axes.bbox.ymax * scale
    for name in reversed(places):
        places[name] = min(places[name], highest)
        highest = places[name] - NAME_HEIGHT
    colors = dict(zip(lines, COLORS, strict=False))
    for name, end in ends.items():
        axes.annotate(
            name, end, (9, places[name] - heights[name]), textcoords="offset points", va="center",
            color=colors[name], weight="bold", annotation_clip=False,
        )  # fmt: skip


def short_number(value: float, _: object = None) -> str:
    """Formats 20,000 as `20k`."""
    for unit, suffix in ((1e6, "M"), (1e3, "k")):
        if value >= unit:
            return f"{value / unit:g}{suffix}"
    return f"{value:g}"


def draw_bars(axes: Axes, title: str, bars: Sequence[tuple[str, float, str]], ours: str) -> None:
    """Draws horizontal bars, each given as (name, length, formatted value). Highlights the bar named `ours`."""
    colors = [COLORS[0] if name == ours else "#8c959f" for name, _, _ in bars]
    drawn = axes.barh(range(len(bars)), [length for _, length, _ in bars], color=colors, height=0.72)
    axes.bar_label(drawn, [value for _, _, value in bars], padding=4)
    axes.set_title(title)
    axes.set_yticks(range(len(bars)), [name for name, _, _ in bars])
    axes.set_xticks([])
    axes.set_xlim(0, max(length for _, length, _ in bars) * 1.25)
    axes.invert_yaxis()
    axes.grid(visible=False)
    axes.tick_params(length=0)
    axes.spines["bottom"].set_visible(False)
