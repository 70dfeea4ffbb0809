"""Prints the output of commands: plain values for shells, JSON for scripts, and tables for people.

Names and values are user input and must not control the terminal. On a terminal, characters that move the cursor,
change the colour or reverse the text are printed as JSON escapes. Without a terminal, a value is printed unchanged.
"""

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from rich.console import Console, RenderableType
    from rich.table import Table

#: Table width without a terminal. It is large enough that lines are not wrapped.
WIDTH_MAX = 100_000
#: Placeholder for an empty cell.
NONE = "-"

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


def visible(text: str, keep: str = "") -> str:
    """Replaces unprintable characters, except those in `keep`, with their JSON escapes."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() or each in keep else json.dumps(each)[1:-1] for each in text)


class Number(float):
    """A float that keeps its original JSON text, so that it is printed without loss."""

    text: str

    def __new__(cls, text: str) -> Number:
        made = super().__new__(cls, text)
        made.text = text
        return made


def encode(value: Any, *, indent: int = 0) -> str:
    """Returns `value` as JSON with spaces after separators. It takes one line unless `indent` is set."""
    # Imported late, so that `--help` stays fast.
    import msgspec

    return msgspec.json.format(msgspec.json.encode(value, enc_hook=_as_written), indent=indent).decode()


def _as_written(value: Any) -> Any:
    from msgspec import Raw

    if isinstance(value, Number):
        return Raw(value.text.encode())
    raise TypeError(f"{value!r} is not JSON serializable")


def print_json(document: Mapping[str, Any], *, is_one_of_many: bool = False) -> None:
    """Prints a JSON document on one line. A single document on a terminal is indented instead."""
    indent = 2 if sys.stdout.isatty() and not is_one_of_many else 0
    # The output stays valid JSON: unprintable characters occur only in strings, where an escape means the same.
    click.echo(visible(encode(document, indent=indent), keep="\n"))


def as_text(value: Any) -> str:
    """Returns a string unchanged, and any other value as JSON."""
    return value if isinstance(value, str) else encode(value)


def as_json(payload: Any) -> Any:
    """Returns a payload that the library has received, as it was in the response."""
    from mufakat._values.forms import as_stored

    return as_stored(payload) if isinstance(payload, bytes) else payload


def as_raw(value: Any) -> bytes:
    """Returns the bytes of a binary value, and the UTF-8 of `as_text` for any other value."""
    from mufakat._values.forms import from_stored

    value = from_stored(value)
    return value if isinstance(value, bytes) else as_text(value).encode()


def print_value(value: Any) -> None:
    text = as_text(value)
    # `click.echo` would remove colour codes from the value.
    print(visible(text, keep="\n\t") if sys.stdout.isatty() else text, flush=True)


def check_raw_output(*, is_json: bool) -> None:
    """Raises `click.UsageError` if the command cannot print with `--raw`."""
    if is_json:
        raise click.UsageError("--raw and --json cannot be combined: both set the format of the output.")
    if sys.stdout is None or sys.stdout.isatty():
        raise click.UsageError("--raw does not write to a terminal. Redirect the output to a file or a pipe.")


def print_raw(value: Any) -> None:
    """Prints a value as bytes, without a newline."""
    rest = memoryview(as_raw(value))
    # With PYTHONUNBUFFERED, a write can be partial.
    while rest:
        rest = rest[sys.stdout.buffer.write(rest) :]
    sys.stdout.buffer.flush()


def note(sentence: str) -> None:
    """Prints a hint on stderr, but only if stdout and stderr are terminals."""
    if sys.stdout.isatty() and sys.stderr.isatty():
        click.echo(visible(sentence), err=True)


def warn(sentence: str) -> None:
    """Prints a warning on stderr, also in scripts."""
    click.echo(visible(f"Warning: {sentence}"), err=True)


def confirm(question: str) -> bool:
    """Prompts for yes or no. Raises `KeyboardInterrupt` on Ctrl-C, and `click.Abort` at the end of input."""
    try:
        return click.confirm(question, err=True)
    except click.Abort as abort:
        if isinstance(abort.__context__, KeyboardInterrupt):
            raise KeyboardInterrupt from None
        raise


def console() -> Console:
    """Returns the console for tables. It uses colours only on a terminal, and respects NO_COLOR."""
    # Imported late, because the import is slow and only tables need it.
    from rich.console import Console

    return Console(highlight=False, markup=False, emoji=False, width=None if sys.stdout.isatty() else WIDTH_MAX)


def table(headings: Sequence[str], rows: Iterable[Sequence[object]]) -> Table:
    """Builds a table. Columns of integers are right-aligned."""
    from rich.table import Table
    from rich.text import Text

    cells = [*rows]
    made = Table(box=None, pad_edge=False, header_style="bold", padding=(0, 2, 0, 0))
    for heading, column in zip(headings, zip(*cells, strict=True) if cells else [()] * len(headings), strict=True):
        made.add_column(heading, justify="right" if are_numbers(column) else "left", overflow="fold")
    for row in cells:
        made.add_row(*(each if isinstance(each, Text) else visible(str(each)) for each in row))
    return made


def are_numbers(column: Sequence[object]) -> bool:
    return bool(column) and all(isinstance(each, int) or each == NONE for each in column)


def print_table(headings: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    draw(table(headings, rows))


def draw(*drawn: RenderableType) -> None:
    """Prints rich renderables. Without a terminal, strips trailing spaces."""
    screen = console()
    if screen.is_terminal:
        screen.print(*drawn, sep="\n")
        return
    with screen.capture() as captured:
        screen.print(*drawn, sep="\n")
    click.echo("\n".join(map(str.rstrip, captured.get().splitlines())))


def seconds(amount: float | None) -> str:
    """Formats a duration with its two largest units, such as `2 h 5 min`."""
    if amount is None:
        return NONE
    if amount < 10:
        return f"{amount:.1f} s"
    whole = int(amount)
    for unit, name, part, part_name in ((86_400, "d", 3600, "h"), (3600, "h", 60, "min"), (60, "min", 1, "s")):
        if whole >= unit:
            rest = whole % unit // part
            return f"{whole // unit} {name}" + (f" {rest} {part_name}" if rest else "")
    return f"{whole} s"


def in_bytes(count: int) -> str:
    """Formats a size, such as `1.5 MiB`."""
    amount, unit = float(count), 0
    while amount >= 1024 and unit < len(_UNITS) - 1:
        amount, unit = amount / 1024, unit + 1
    return f"{amount:.0f} {_UNITS[unit]}" if unit == 0 or amount >= 10 else f"{amount:.1f} {_UNITS[unit]}"
