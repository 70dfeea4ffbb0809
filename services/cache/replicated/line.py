"""Defines cache lines (keys with their values), the events of the state machine, and the snapshot format of lines.

A snapshot has these rows:

    ["machine", time_ms, evicted, expired]
    ["clocks", outages_ms, offsets]                             see `SetClocks`
    ["eviction", policy or None, spared_from, lowest]           see `LineStore` and `Admission`
    ["key_events", flags]                                       see `SetKeyEvents`
    ["dead", tag, index]                                        an invalidated tag whose lines are not all freed yet
    ["commit", ...], ["removals", ...], ["script", ...]         see `SenderResults`, `Removals`, `Scripts`
    ["subscriptions", ...], ["piece", ...]                      see `Subscriptions`, `Uploads`
    ["replies", ...], ["large", ...]                            see `KeptReplies`, `LargeCommitState`
    ["lease", ...], ["invalidated", ...], ["forgotten", ...]    see `FillLeases.rows`
    ["directory", node, state, node, state, ...]                the nodes that cache a line, with their MESI states;
                                                                lines refer to these rows by number, from 0
    ["line", key, value, version, touched, expires_at, sweep_at, directory number, tag, ...]
    ["pinned", ...]                                             like "line", for a pinned line; after all "line" rows
    ["expiry", expiry_date_ms, is_lock, ...]                    wraps a "line" or "pinned" row. Without it, a line has
                                                                no date, and a pinned string that expires is a lock
    ["category", number, ...]                                   wraps one of the last three rows, unless the line has
                                                                its `basic_category`
    ["elements", keys, values]                                  part of a Redis list, hash, etc.; belongs to the next
                                                                "pinned" row, whose `value` is then the type's name
"""

from collections.abc import Iterable, Iterator
from sys import intern
from typing import Any

import msgspec

from mufakat_server.services.base.replicated.limits import text_bytes

from .collection import Collection
from .directory import Directories, Directory
from .eviction_policies import PLAIN, basic_category
from .limits import LINE_OVERHEAD_BYTES, LINE_TAG_OVERHEAD_BYTES


class Line(msgspec.Struct, frozen=True, gc=False):
    """An immutable cache line: one key with its value and metadata.

    `gc=False` is safe because lines form no reference cycles. Tracking a million lines would make every full
    garbage collection block the event loop.
    """

    key: str
    #: Raw JSON, or a collection such as a Redis list or hash. A line with a collection is always pinned.
    value: bytes | Collection
    #: Log index of the last write.
    version: int
    #: Log index of the last write or fill. (A fill is a log entry by which a node reads the line to cache it.)
    #: Eviction starts with the lowest `touched`.
    touched: int
    #: Time at which the line expires, in milliseconds, or None. For a lock, this is cluster time. For other lines, it
    #: is cluster time plus the duration of all outages. `LineStore.deadline_of` converts both to cluster time.
    expires_at: int | None
    #: The line's bucket in `Deadlines`, in cluster time plus outages. None for a lock that has outlived its bucket.
    sweep_at: int | None
    directory: Directory
    tags: tuple[str, ...] = ()
    #: The expiry as Unix time in milliseconds, if a Redis client has set it. It is used only for replies.
    expiry_date_ms: int | None = None
    #: True if a Redis client has written the line as a lock with an expiry. An outage does not shorten its life.
    is_lock: bool = False
    #: Decides which eviction policies may evict the line (see `eviction_policies`).
    category: int = PLAIN

    @property
    def counted_bytes(self) -> int:
        """The bytes that this line counts against `bytes_max`."""
        key = self.key
        size = LINE_OVERHEAD_BYTES + (len(key) if key.isascii() else text_bytes(key)) + len(self.value)
        if self.tags:
            tags = "".join(self.tags)
            size += LINE_TAG_OVERHEAD_BYTES * len(self.tags)
            size += len(tags) if tags.isascii() else sum(map(text_bytes, self.tags))
        return size


class Written(msgspec.Struct, frozen=True, gc=False):
    """A line that a write stores. `expires_at` is cluster time."""

    key: str
    value: bytes | Collection
    tags: tuple[str, ...]
    expires_at: int | None
    date_ms: int | None
    category: int
    is_lock: bool


class Removed(msgspec.Struct, frozen=True, gc=False):
    key: str
    #: None, `TRANSIENT` or `MOVED`.
    how: int | None


class Transition(msgspec.Struct, frozen=True, gc=False):
    """Event: a log entry changed one line."""

    key: str
    #: `write`, `fill`, `delete`, `expire`, `evict` or `invalidate`; or `move`, the removal of a renamed key.
    cause: str
    #: Versions before and after the change. 0 means that the key is missing.
    version_before: int
    version_after: int
    before: Directory
    after: Directory
    #: Log index of the entry, and its cluster time.
    index: int
    time_ms: int


class Invalidated(msgspec.Struct, frozen=True, gc=False):
    """Event: an entry invalidated all lines with a tag, immediately and permanently.

    The `Transition` event of each line follows later, when a command accesses the line or its memory is freed.
    """

    tag: str
    #: Log index of the entry.
    index: int
    #: The nodes that may have cached a line with the tag.
    holders: tuple[str, ...]
    lines: int


class Statistics(msgspec.Struct, frozen=True):
    lines: int
    bytes: int
    evicted: int
    expired: int
    #: Number of distinct tags in use.
    tags: int = 0
    fill_leases: int = 0


def encode_lines(
    directories: list[Directory], lines: Iterable[Line], pinned: list[Line]
) -> Iterator[list[Any]]:
    """Yields the snapshot rows of all lines. `directories` lists the directories that they use, in a fixed order."""
    number_of: dict[Directory, int] = {}
    for number, directory in enumerate(directories):
        number_of[directory] = number
        yield ["directory", *(text for holder in directory.holders for text in holder)]
    for table, rows in (("line", lines), ("pinned", pinned)):
        for line in rows:
            number = number_of[line.directory]
            times = (line.version, line.touched, line.expires_at, line.sweep_at)
            value = line.value
            if isinstance(value, Collection):
                yield from (["elements", *page] for page in value.rows())
            row = [table, line.key, value if isinstance(value, bytes) else value.kind, *times, number, *line.tags]
            is_like_lock = table == "pinned" and line.expires_at is not None and isinstance(value, bytes)
            is_plain = line.expiry_date_ms is None and line.is_lock == is_like_lock
            row = row if is_plain else ["expiry", line.expiry_date_ms, line.is_lock, *row]
            basic = basic_category(line.expires_at, is_pinned=table == "pinned", is_lock=line.is_lock)
            yield row if line.category == basic else ["category", line.category, *row]


def decode_lines(records: Iterable[list[Any]], registry: Directories) -> Iterator[Line]:
    """Decodes the rows of `encode_lines`. Interns the directories in `registry`."""
    directories: list[Directory] = []
    elements = Collection("")
    for table, *row in records:
        date_ms, is_lock, category = None, None, None
        if table == "category":
            category, table, *row = row
        if table == "expiry":
            date_ms, is_lock, table, *row = row
        if table in ("line", "pinned"):
            key, value, version, touched, expires_at, sweep_at, number, *tags = row
            if isinstance(value, str):
                value, elements = Collection(intern(value), elements.root), Collection("")
            holders = directories[number]
            carried = tuple(map(intern, tags)) if tags else ()
            if is_lock is None:
                is_lock = table == "pinned" and expires_at is not None and isinstance(value, bytes)
            if category is None:
                category = basic_category(expires_at, is_pinned=table == "pinned", is_lock=is_lock)
            times = version, touched, expires_at, sweep_at
            yield Line(key, value, *times, holders, carried, date_ms, is_lock, category)
        elif table == "elements":
            elements = elements.splice(elements.count, elements.count, *row)
        elif table == "directory":
            directories.append(registry.of(zip(row[::2], row[1::2], strict=True)))
        else:
            raise ValueError(f"a cache snapshot has no table {table!r}")
