"""Paginates lists that are sorted by a changing count, such as the number of waiters.

Each request scans all items in small batches. Other tasks run between the batches, so the counts are not all from
the same moment. The cursor is the sort key of the previous page's last item. An item is missed or listed twice only
if its count changes between two pages and moves it to the other side of the cursor.
"""

import re
from collections.abc import Iterable

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.yielding import in_slices

#: The sort key of an item: `(count, name)`, ascending. The count is negated to list the highest counts first.
Cursor = tuple[int, str]

#: Sorts before all items.
BEGINNING: Cursor = (-(1 << 63), "")

_CURSOR = re.compile(r"([0-9]{1,18})\.(.+)", re.DOTALL)


async def first_after(after: Cursor, slices: Iterable[list[Cursor]], count: int) -> list[Cursor]:
    """Returns the `count` smallest sort keys above `after`. `slices` should produce each batch in under 1 ms."""
    first: list[Cursor] = []
    async for cursors in in_slices(slices):
        first += [cursor for cursor in cursors if cursor > after]
        first.sort()
        del first[count:]
    return first


def format_cursor(cursor: Cursor) -> str:
    """Encodes a cursor as text. For example, `(-3, "jobs")` becomes "3.jobs"."""
    return f"{abs(cursor[0])}.{cursor[1]}"


def parse_cursor(text: str, *, is_most_first: bool = True) -> Cursor:
    """Decodes the parameter `after`; "" selects the first page. Raises `ApiError` (400) for an invalid cursor."""
    if not text:
        return BEGINNING
    found = _CURSOR.fullmatch(text)
    if found is None:
        raise bad_request("The parameter `after` must be the `next` value of a page with the same `sort`.")
    number = int(found[1])
    return (-number if is_most_first else number), found[2]
