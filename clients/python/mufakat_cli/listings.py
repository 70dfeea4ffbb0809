"""Prints the lists that a cluster returns in pages.

A script cannot know that rows are missing, so a pipe or a file gets all rows, unless the user gives `--limit`. Each
page is printed before the next one is requested. A terminal gets the first rows, and a note about the others.
"""

import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import click

from .connection import Cluster, merged
from .output import are_numbers, encode, print_table, visible

Page = Mapping[str, Any]
#: The headings and the rows of a table.
Cells = tuple[Sequence[str], Sequence[Sequence[object]]]
#: Returns the number by which a row is sorted, highest first. None omits the row.
Rank = Callable[[Mapping[str, Any]], float | None]


def limit_option[Command: Callable[..., None]](
    on_terminal: int = 100, what: str = "rows"
) -> Callable[[Command], Command]:
    """Returns the option `--limit`. Its value is None for all rows."""

    def with_default(context: click.Context, parameter: click.Parameter, limit: int | None) -> int | None:
        return on_terminal if limit is None and sys.stdout.isatty() else limit

    text = f"Maximum number of {what}. Default: {on_terminal} on a terminal, otherwise all."
    return click.option("--limit", type=click.IntRange(1), callback=with_default, help=text)


def ranked_pages(
    cluster: Cluster, operation: str, rows: str, limit: int | None, rank: Rank, **fields: Any
) -> Iterable[Page]:
    """Like `Cluster.pages`, for a list whose field `sort` can name a number that changes, such as a count.

    A row whose number changes between two pages can be lost or repeated. So a whole list of several pages is read by
    name, and sorted here.
    """
    pages = cluster.pages(operation, rows, limit, **fields)
    if fields["sort"] is None or fields["after"] or limit is not None:
        return pages
    if (first := next(pages))["next"] is None:
        return [first]
    whole = cluster.read_pages(operation, rows, None, **fields | {"sort": None})
    ranked = [(number, row) for row in whole[rows] if (number := rank(row)) is not None]
    return [whole | {rows: [row for _, row in sorted(ranked, key=lambda each: -each[0])]}]


def print_pages(cluster: Cluster, pages: Iterable[Page], rows: str, cells_of: Callable[[Page], Cells]) -> Page:
    """Prints the pages as one table or one JSON document, and returns the last page.

    Args:
        rows: the field of a page that holds its rows.
    """
    if sys.stdout.isatty():
        whole = merged(pages, rows)
        cluster.print_response(whole, lambda: print_table(*cells_of(whole)))
        return whole
    return _stream_json(pages, rows) if cluster.is_json else _stream_table(pages, rows, cells_of)


def _stream_json(pages: Iterable[Page], rows: str) -> Page:
    """Leaves the document incomplete if a page fails, so that no parser takes a part of the list for all of it."""
    page: Page = {}
    separator = ""
    try:
        for number, page in enumerate(pages):
            if not number:
                others = {name: value for name, value in page.items() if name not in (rows, "next")}
                click.echo(visible(encode({**others, rows: []}).removesuffix("]}")), nl=False)
            if page[rows]:
                click.echo(separator + visible(encode(page[rows])[1:-1]), nl=False)
                separator = ", "
    except click.ClickException:
        if page:
            click.echo()
        raise
    click.echo(visible(f'], "next": {encode(page["next"])}}}'))
    return page


def _stream_table(pages: Iterable[Page], rows: str, cells_of: Callable[[Page], Cells]) -> Page:
    """Widens the columns for longer cells of later pages. Repeats the headings only if they change."""
    # Imported late, because the import is slow.
    from rich.cells import cell_len

    page: Page = {}
    shown: Sequence[str] = ()
    widths: list[int] = []
    for page in pages:
        # A filter can leave a page empty.
        if not page[rows]:
            continue
        headings, cells = cells_of(page)
        lines = [[visible(str(each)) for each in row] for row in cells]
        if headings != shown:
            shown, widths = headings, [0] * len(headings)
            lines.insert(0, [*headings])
        widths = [max(width, *map(cell_len, column)) for width, *column in zip(widths, *lines, strict=True)]
        columns = [*zip(widths, map(are_numbers, zip(*cells, strict=True)), strict=True)]
        click.echo("\n".join(_aligned(line, columns, cell_len) for line in lines))
    if not shown:
        print_table(*cells_of(page))
    return page


def _aligned(line: Sequence[str], columns: Sequence[tuple[int, bool]], length_of: Callable[[str], int]) -> str:
    padded = []
    for text, (width, is_right_aligned) in zip(line, columns, strict=True):
        gap = " " * (width - length_of(text))
        padded.append(gap + text if is_right_aligned else text + gap)
    return "  ".join(padded).rstrip()
