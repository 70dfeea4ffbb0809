"""Paginates lists that are sorted by key, and filters them by a part of the key.

A page ends after `LOOKED_AT_MAX` keys, even if no key matched. So a page can be empty and still have a cursor.
"""

from collections.abc import Callable, Iterator

from mufakat_server.common.settings.tokens import Prefixes, page_in
from mufakat_server.common.yielding import in_slices

#: Number of keys that a search reads before other tasks may run.
SLICE_SIZE = 500
#: Maximum number of keys that a search reads for one page.
LOOKED_AT_MAX = 100_000

#: Called with `(prefix, after, count)`. Returns the first `count` keys that have the prefix and sort after `after`.
ReadKeys = Callable[[str, str, int], list[str]]


async def search(
    read: ReadKeys, prefixes: Prefixes, after: str, limit: int, contains: str, shown: Callable[[str], str] = str
) -> tuple[list[str], str | None]:
    """Returns up to `limit` keys for which `shown(key)` includes the text `contains`, and the cursor of the next
    page. The cursor is None on the last page."""
    found: list[str] = []
    last, looked_at = after, 0
    async for keys in in_slices(batches(read, prefixes, after, SLICE_SIZE if contains else limit + 1)):
        for key in keys:
            if len(found) == limit or looked_at == LOOKED_AT_MAX:
                return found, last
            last, looked_at = key, looked_at + 1
            if contains in shown(key):
                found.append(key)
    return found, None


def batches(read: ReadKeys, prefixes: Prefixes, after: str, size: int) -> Iterator[list[str]]:
    """Yields the keys that sort after `after`, in batches. Keys may be added or removed between two batches."""
    while keys := page_in(prefixes, read, after, size):
        yield keys
        after = keys[-1]
