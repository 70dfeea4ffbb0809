"""Stores the pinned cache lines: keys with values that are never evicted, such as a client's locks or job queues.

Pinned lines are outside the LRU order, so eviction never has to skip them. Their quota is half of the cache, so a
full cache always has other lines to evict. A commit (an atomic write) that consumes elements, as `LPOP` does, may
also use a reserve above the quota. The reason: a worker that takes a job from a queue also stores a record of that
job. Without the reserve, this write would fail when the quota is used up, and the queue could never be emptied.
"""

from collections.abc import Iterable, Mapping

from mufakat_server.services.cache.replicated.limits import TAG_OVERHEAD_BYTES
from mufakat_server.services.cache.replicated.line import Line

#: The quota is the cache's limits on lines (`lines_max`) and on bytes (`bytes_max`), divided by this number.
PINNED_QUOTA_DIVISOR = 2
#: The reserve is `lines_max` and `bytes_max` divided by this number.
RESERVE_DIVISOR = 8


class PinnedLines:
    def __init__(self) -> None:
        self.by_key: dict[str, Line] = {}
        self.bytes = 0

    def add(self, line: Line) -> None:
        self.by_key[line.key] = line
        self.bytes += _bytes_of(line)

    def remove(self, key: str) -> None:
        self.bytes -= _bytes_of(self.by_key.pop(key))

    def growth(self, keys: Iterable[str], pinned: list[Line]) -> tuple[int, int]:
        """Returns the lines and bytes that a commit adds. It changes `keys`, and writes these pinned lines."""
        replaced = [self.by_key[key] for key in keys if key in self.by_key]
        return len(pinned) - len(replaced), sum(map(_bytes_of, pinned)) - sum(map(_bytes_of, replaced))

    def exceeded_limit(
        self, limits: Mapping[str, int], more_lines: int, more_bytes: int, uses_reserve: bool
    ) -> str | None:
        """Returns the name of the limit that this growth would exceed, or None. A commit that does not increase the
        usage is always allowed, even if a limit was lowered below the current usage."""
        if more_lines > 0 and len(self.by_key) + more_lines > _quota(limits["lines_max"], uses_reserve):
            return "lines_max"
        if more_bytes > 0 and self.bytes + more_bytes > _quota(limits["bytes_max"], uses_reserve):
            return "bytes_max"
        return None


def _quota(limit: int, uses_reserve: bool) -> int:
    return limit // PINNED_QUOTA_DIVISOR + (limit // RESERVE_DIVISOR if uses_reserve else 0)


def _bytes_of(line: Line) -> int:
    """Returns the line's size for the quota. Includes the overhead of each tag, even if other lines share the tag."""
    return line.counted_bytes + TAG_OVERHEAD_BYTES * len(line.tags)
