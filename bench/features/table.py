"""Lists all features, and turns their times into tables."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from bench.formats import number, table

from . import caches, locks, queues

FEATURES = (*caches.FEATURES, *locks.FEATURES, *queues.FEATURES)
COMMAND = "command"
#: The features that show how long a command needs to start, and its name.
STARTS = {"cache: get text": "cache get", "queue: send": "queue send", "lock: acquire, release": "lock run"}
WORST_COUNT = 10


class Row(NamedTuple):
    feature: str
    input: str
    interface: str
    seconds: float
    #: The time of one baseline interpreter for each process of the command line.
    start_s: float = 0.0
    error: str = ""


class Run:
    """The rows of one checkout."""

    def __init__(self, rows: Sequence[Row]) -> None:
        self.rows = {row[:3]: row for row in rows}
        self.failed = [row for row in rows if row.error]
        self.fastest: dict[tuple[str, ...], Row] = {}
        for row in sorted((row for row in rows if not row.error), key=lambda row: row.seconds):
            self.fastest.setdefault(row[:2], row)

    def ratio(self, row: Row) -> float:
        return row.seconds / (self.fastest[row[:2]].seconds + row.start_s)

    def worst(self) -> list[Row]:
        return sorted((row for row in self.rows.values() if not row.error), key=self.ratio, reverse=True)[
            :WORST_COUNT
        ]

    def cells(self, row: Row) -> list[str]:
        """Returns this run's figures for a row, which may be from another run."""
        if (row := self.rows[row[:3]]).error:
            return ["failed", "-", "-"]
        return [number(1000 * row.seconds), self.fastest[row[:2]].interface, f"{self.ratio(row):.1f}"]

    def start_cells(self, row: Row) -> list[str]:
        if (row := self.rows[row[:3]]).error:
            return ["failed", "-", "-"]
        return [number(1000 * row.seconds), number(1000 * row.start_s), f"{row.seconds / row.start_s:.2f}"]


def summary(rows: Sequence[Row]) -> str:
    """Describes the rows of one input in a line, for the progress."""
    times = ", ".join(f"{row.interface} {row.error or number(1000 * row.seconds, 2) + ' ms'}" for row in rows)
    return f"{rows[0].feature}, {rows[0].input}: {times}"


def report(runs: Mapping[str, Run]) -> str:
    """Returns all tables. The key of a run is the prefix of its columns."""

    def headings(*names: str) -> list[str]:
        return [f"{prefix}{name}" for prefix in runs for name in names]

    def listed(rows: Sequence[Row]) -> str:
        cells = [[*row[:3], *(cell for run in runs.values() for cell in run.cells(row))] for row in rows]
        return table(["feature", "input", "interface", *headings("ms", "fastest", "ratio")], cells)

    rows = [*next(iter(runs.values())).rows.values()]
    parts = [
        listed(rows),
        "A ratio compares with the fastest interface. For the command line, it compares with the fastest interface "
        "plus one `python -c 'import asyncio, click, msgspec'` for each process.",
    ]
    # The small input comes first.
    starts = {row.feature: row for row in reversed(rows) if row.feature in STARTS and row.interface == COMMAND}
    if starts:
        cells = [
            [f"`mufakat {STARTS[name]}`", *(cell for run in runs.values() for cell in run.start_cells(row))]
            for name, row in reversed(starts.items())
        ]
        parts.append(table(["installed from a wheel", *headings("ms", "interpreter, ms", "ratio")], cells))
    for prefix, run in runs.items():
        parts += [f"The worst rows by {prefix}ratio:", listed(run.worst())]
        parts += [f"{prefix}failed: {', '.join(row[:3])}: {row.error}" for row in run.failed]
    return "\n\n".join(parts)
