"""What the commands print: tables and the progress line. (Logs of nodes are shown by `log_view`.)

Plain text, no colours. Progress is a bar on a terminal; elsewhere it is one line from time to time. Advice names the
program as it was called, so that it can be copied.
"""

import os
import shlex
import sys
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.progress import Progress

#: Away from a terminal a line comes after so long, and then as often.
PROGRESS_SECONDS = 5.0
#: Columns of a bar.
BAR_WIDTH = 20


def program() -> str:
    """How to call this program again from here, quoted for a shell."""
    called = sys.argv[0]
    if os.path.basename(called) != "mufakat" or os.sep != "/":
        # Shells of Windows would take a path in quotes for a text.
        return "mufakat"
    return shlex.quote(min(called, os.path.relpath(called), key=len))


def advice(text: str) -> str:
    """The text, in which each `mufakat ...` can be copied."""
    called = "`mufakat "
    # Most text has none, and to look where the program is takes longer than to print a line.
    return text.replace(called, f"`{program()} ") if called in text else text


def echo(text: str) -> None:
    """Print something for people at once."""
    print(advice(text), flush=True)


def table(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Rows under headings, each column as wide as its widest cell; no trailing blanks."""
    widths = [max(len(cell) for cell in column) for column in zip(headings, *rows, strict=True)]
    lines = [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in (headings, *rows)
    ]
    return "\n".join(lines)


class ProgressLine:
    """One line that shows the progress of a longer wait."""

    def __init__(self) -> None:
        self._bar: Progress | None = None
        self._printed_at = time.monotonic()

    def update(self, text: str, share: float | None = None) -> None:
        """Show the progress.

        Args:
            share: of the work that is done; None: nobody knows it.
        """
        now = time.monotonic()
        if sys.stdout.isatty():
            if self._bar is None:
                self._bar = _begun_bar()
            total = None if share is None else 1.0
            self._bar.update(self._bar.task_ids[0], description=text, total=total, completed=share or 0.0)
        elif now - self._printed_at >= PROGRESS_SECONDS:
            echo(text)
            self._printed_at = now

    def clear(self) -> None:
        """Remove the line; the next output starts there."""
        if self._bar is not None:
            self._bar.stop()
            self._bar = None


def _begun_bar() -> "Progress":
    # Imported here: it takes a moment, and most commands need none of it.
    from rich.progress import BarColumn, Progress, TextColumn
    from rich.table import Column

    text = TextColumn("{task.description}", markup=False, table_column=Column(no_wrap=True, overflow="ellipsis"))
    bar = Progress(BarColumn(BAR_WIDTH), text, transient=True)
    bar.add_task("", total=None)
    bar.start()
    return bar
