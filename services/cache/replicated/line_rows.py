"""Encodes cache lines (keys with their values) as the rows of a snapshot, and decodes them.

A snapshot has these rows:

    ["machine", time_ms, evicted, expired]
    ["clocks", outages_ms, offsets]                             see `SetClocks`
    ["eviction", policy or None, spared_from, lowest]           see `LineStore` and `Admission`
    ["default_policy", policy]                                  see `eviction.adopt_default_policy`
    ["legacy", legacy_below]                                    see `eviction.protect_new_writes`
    ["key_events", flags]                                       see `SetKeyEvents`
    ["sharers", node, ...]                                      see `SetSharing`
    ["dead", tag, index]                                        an invalidated tag whose lines are not all freed yet
    ["commit", ...], ["removals", ...], ["script", ...]         see `SenderResults`, `Removals`, `Scripts`
    ["subscriptions", ...], ["piece", ...]                      see `Subscriptions`, `Uploads`
    ["replies", ...], ["large", ...]                            see `KeptReplies`, `LargeCommitState`
    ["lease", ...], ["invalidated", ...], ["forgotten", ...]    see `FillLeases.rows`
    ["directory", node, state, node, state, ...]                the nodes that cache a line, with their MESI states;
                                                                lines refer to these rows by number, from 0
    ["lines", category, keys, values, versions, touched, expires_at, sweep_at, directory numbers, tags, expiry dates]
                                                                lines that are not pinned, as one list per field, by
                                                                category and in LRU order; `tags` is None if no line
                                                                has one. From `COLUMNS_SINCE` on, instead of "line"
    ["line", key, value, version, touched, expires_at, sweep_at, directory number, tag, ...]
    ["pinned", ...]                                             like "line", for a pinned line; after all other lines
    ["expiry", expiry_date_ms, is_lock, ...]                    wraps a "line" or "pinned" row. Without it, a line has
                                                                no date, and a pinned string that expires is a lock
    ["category", number, ...]                                   wraps one of the last three rows, unless the line has
                                                                its `basic_category`
    ["elements", keys, values]                                  part of a Redis list, hash, etc.; belongs to the next
                                                                "pinned" row, whose `value` is then the type's name
"""

from collections.abc import Iterable, Iterator
from itertools import repeat
from sys import intern
from typing import Any

from msgspec.structs import astuple

from .collection import Collection
from .directory import Directories, Directory
from .eviction_policies import PINNED_CATEGORIES, basic_category
from .line import Line
from .sharers import Sharers

#: A "lines" row ends when its lines have this many `counted_bytes`. The number decides the bytes of a snapshot, which
#: must be equal on all replicas. So changing it needs a new log version.
ROW_BYTES = 80 << 10


class LineEncoder:
    """`directories` lists the directories that the lines use, in a fixed order."""

    def __init__(self, directories: list[Directory], sharers: Sharers) -> None:
        self._directory_of = sharers.directory_of
        self._number_of = {directory: number for number, directory in enumerate(directories)}

    def directory_rows(self) -> Iterator[list[Any]]:
        for directory in self._number_of:
            yield ["directory", *(text for holder in directory.holders for text in holder)]

    def single_rows(self, lines: Iterable[Line]) -> Iterator[list[Any]]:
        """Yields a "line" or "pinned" row for each line."""
        for line in lines:
            is_pinned, value = line.category in PINNED_CATEGORIES, line.value
            times = (line.version, line.touched, line.expires_at, line.sweep_at)
            if isinstance(value, Collection):
                yield from (["elements", *page] for page in value.rows())
            table, number = "pinned" if is_pinned else "line", self._number_of[self._directory_of(line)]
            row = [table, line.key, value if isinstance(value, bytes) else value.kind, *times, number, *line.tags]
            is_like_lock = is_pinned and line.expires_at is not None and isinstance(value, bytes)
            is_plain = line.expiry_date_ms is None and line.is_lock == is_like_lock
            row = row if is_plain else ["expiry", line.expiry_date_ms, line.is_lock, *row]
            basic = basic_category(line.expires_at, is_pinned=is_pinned, is_lock=line.is_lock)
            yield row if line.category == basic else ["category", line.category, *row]

    def column_rows(self, orders: Iterable[list[Line]]) -> Iterator[list[Any]]:
        """Yields "lines" rows. Each of `orders` has the lines of one category that is not pinned."""
        for order in orders:
            start = size = 0
            for end, line in enumerate(order, 1):
                size += line.counted_bytes
                if size >= ROW_BYTES or end == len(order):
                    yield self._columns(order[start:end])
                    start, size = end, 0

    def _columns(self, lines: list[Line]) -> list[Any]:
        # The first columns are the first fields of `Line`. A line that is not pinned is never a lock.
        *plain, _, tags, dates, _, categories = zip(*map(astuple, lines), strict=True)
        numbers = [self._number_of[directory] for directory in map(self._directory_of, lines)]
        return ["lines", categories[0], *plain, numbers, tags if any(tags) else None, dates]


class LineDecoder:
    """Decodes the rows of a `LineEncoder`, in their order. Interns the directories in `registry`."""

    def __init__(self, registry: Directories) -> None:
        self._registry = registry
        self._directories: list[Directory] = []
        self._elements = Collection("")

    def columns(self, row: list[Any]) -> list[Line]:
        """Returns the lines of a "lines" row."""
        _, category, *plain, numbers, tags, dates = row
        directories = map(self._directories.__getitem__, numbers)
        carried = repeat(()) if tags is None else [tuple(map(intern, each)) for each in tags]
        return [*map(Line, *plain, directories, carried, dates, repeat(False), repeat(category))]

    def single(self, row: list[Any]) -> Line | None:
        """Returns the line of any other row, or None if the row only prepares later lines."""
        table, date_ms, is_lock, category = row[0], None, None, None
        if table == "category":
            category, table, row = row[1], row[2], row[2:]
        if table == "expiry":
            date_ms, is_lock, table, row = row[1], row[2], row[3], row[3:]
        if table in ("line", "pinned"):
            _, key, value, version, touched, expires_at, sweep_at, number, *tags = row
            if isinstance(value, str):
                value, self._elements = Collection(intern(value), self._elements.root), Collection("")
            holders = self._directories[number]
            carried = tuple(map(intern, tags)) if tags else ()
            if is_lock is None:
                is_lock = table == "pinned" and expires_at is not None and isinstance(value, bytes)
            if category is None:
                category = basic_category(expires_at, is_pinned=table == "pinned", is_lock=is_lock)
            return Line(
                key, value, version, touched, expires_at, sweep_at, holders, carried, date_ms, is_lock, category
            )
        if table == "elements":
            self._elements = self._elements.splice(self._elements.count, self._elements.count, *row[1:])
        elif table == "directory":
            self._directories.append(self._registry.of(zip(row[1::2], row[2::2], strict=True)))
        else:
            raise ValueError(f"a cache snapshot has no table {table!r}")
        return None
