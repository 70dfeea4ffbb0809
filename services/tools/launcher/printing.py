"""Prints the output of the commands: messages, tables and progress. `logs.view` prints the logs of nodes.

The output is plain text without colours. A terminal gets a progress bar; other outputs get a line now and then.
"""

import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from mufakat_cli.advice import advice
from mufakat_cli.output import in_bytes

if TYPE_CHECKING:
    from rich.progress import Progress

#: Interval of progress lines when the output is not a terminal.
PROGRESS_SECONDS = 5.0
BAR_WIDTH = 20
ITEMS_PER_UPDATE = 512


def echo(text: str) -> None:
    print(advice(text), flush=True)


def warn(text: str) -> None:
    print(f"Warning: {advice(text)}", file=sys.stderr, flush=True)


def table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Formats a table with left-aligned columns and no trailing spaces."""
    widths = [max(len(cell) for cell in column) for column in zip(headings, *rows, strict=True)]
    lines = [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in (headings, *rows)
    ]
    return "\n".join(lines)


class ProgressLine:
    """Shows the progress of a long operation on one line. The end of a `with` block clears it."""

    def __init__(self) -> None:
        self._bar: Progress | None = None
        self._printed_at = time.monotonic()

    def __enter__(self) -> ProgressLine:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()

    def update(self, text: str, fraction: float | None = None) -> None:
        """Shows `text`. `fraction` is the completed fraction of the work, if it is known."""
        now = time.monotonic()
        if sys.stdout.isatty():
            if self._bar is None:
                self._bar = _start_bar()
            total = None if fraction is None else 1.0
            self._bar.update(self._bar.task_ids[0], description=text, total=total, completed=fraction or 0.0)
        elif now - self._printed_at >= PROGRESS_SECONDS:
            echo(text)
            self._printed_at = now

    def clear(self) -> None:
        if self._bar is not None:
            self._bar.stop()
            self._bar = None


@contextmanager
def showing(step: str) -> Iterator[Callable[[int, int], None]]:
    """Yields a function that shows a line such as "Verifying the backup: 1.0 GiB of 5.0 GiB"."""
    with ProgressLine() as line:
        yield lambda done, total: line.update(f"{step}: {in_bytes(done)} of {in_bytes(total)}", done / max(1, total))


def with_progress[Item](items: Iterable[Item], status: Callable[[int], tuple[str, float]]) -> Iterator[Item]:
    """Yields the items. `status` gets the number of finished items, and returns a text and the completed fraction."""
    with ProgressLine() as progress:
        for count, item in enumerate(items):
            if not count % ITEMS_PER_UPDATE:
                progress.update(*status(count))
            yield item


def _start_bar() -> Progress:
    # Imported lazily: `rich` is slow to import, and most commands do not need it.
    from rich.progress import BarColumn, Progress, TextColumn
    from rich.table import Column

    text = TextColumn("{task.description}", markup=False, table_column=Column(no_wrap=True, overflow="ellipsis"))
    bar = Progress(BarColumn(BAR_WIDTH), text, transient=True)
    bar.add_task("", total=None)
    bar.start()
    return bar
