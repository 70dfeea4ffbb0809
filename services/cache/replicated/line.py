"""Defines cache lines (keys with their values) and the events of the state machine."""

import msgspec

from mufakat_server.services.base.replicated.limits import text_bytes

from .collection import Collection
from .directory import Directory
from .eviction_policies import PLAIN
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
    #: Log index of the last write, `MarkUsed` or fill. (A fill is a log entry by which a node reads the line.)
    #: Eviction starts with the lowest `touched`.
    touched: int
    #: Time at which the line expires, in milliseconds, or None. For a lock, this is cluster time. For other lines, it
    #: is cluster time plus the duration of all outages. `LineStore.deadline_of` converts both to cluster time.
    expires_at: int | None
    #: The line's bucket in `Deadlines`, in cluster time plus outages. None for a lock that has outlived its bucket.
    sweep_at: int | None
    #: The holders as of `touched`. `Sharers.directory_of` returns the current ones.
    stored_directory: Directory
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


def counted_bytes_of(lines: list[Line]) -> int:
    """Returns the sum of `Line.counted_bytes`, without a call for each ordinary line."""
    sizes = [
        LINE_OVERHEAD_BYTES + len(line.key) + len(line.value)
        if line.key.isascii() and not line.tags
        else line.counted_bytes
        for line in lines
    ]
    return sum(sizes)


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
