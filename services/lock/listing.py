"""Builds the pages of the lock list, sorted by key or by the number of waiters."""

from collections.abc import Iterator

import msgspec
from msgspec import UNSET

from mufakat_server.common.settings.tokens import Prefixes, narrowed, page_in
from mufakat_server.common.yielding import in_slices
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.ranking import Cursor, first_after, format_cursor, parse_cursor
from mufakat_server.services.base.api.search import SLICE_SIZE, search

from .answers import Listed, ListedLock, Totals, in_seconds
from .bodies import ListQuery
from .replicated.machine import LockMachine


async def page_of(call: Call[LockMachine], asked: ListQuery) -> Listed:
    """Returns the requested page. Raises `ApiError` (400) if `after` is not a valid cursor."""
    cursor = None if asked.sort == "name" else parse_cursor(asked.after)
    prefixes = narrowed(call.prefixes, asked.prefix)
    machine = await call.linearizable()
    if cursor is None:
        keys, after = await search(machine.page, prefixes, asked.after, asked.limit, asked.contains)
    else:
        first = await first_after(cursor, _sort_keys(machine, asked, prefixes), asked.limit + 1)
        keys = [key for _, key in first[: asked.limit]]
        after = format_cursor(first[asked.limit - 1]) if len(first) > asked.limit else None
    now_ms = call.node().cluster_time_ms()
    # Build the rows one at a time: building 1,000 at once would block the event loop.
    rows = (row for key in keys for row in machine.summaries([key], blocked=asked.blocked))
    totals = machine.statistics()
    return Listed(
        locks=[msgspec.convert(in_seconds(row, now_ms), ListedLock) async for row in in_slices(rows)],
        next=after,
        totals=Totals(totals.locks_held, totals.waiters) if asked.totals else UNSET,
    )


def _sort_keys(machine: LockMachine, asked: ListQuery, prefixes: Prefixes) -> Iterator[list[Cursor]]:
    """Yields the sort key of each matching lock that has waiters, in batches."""
    after = ""
    while lengths := page_in(prefixes, machine.wait_list_lengths, after, SLICE_SIZE):
        yield [(-length, key) for key, length in lengths if asked.contains in key]
        after = lengths[-1][0]
