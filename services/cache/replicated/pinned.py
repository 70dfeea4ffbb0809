"""Stores pinned cache lines, which are never evicted. Clients rely on them, for example as locks or job queues.

Pinned lines have their own table outside the LRU order, so eviction never has to skip them. They may use only half
of the store, so that a full store always has other lines to evict. A commit that consumes elements may use a
reserve beyond that. A worker records each job that it takes, and could not empty a full queue without the reserve.
"""

from collections.abc import Iterable, Mapping

from mufakat_server.services.cache.replicated.limits import TAG_OVERHEAD_BYTES
from mufakat_server.services.cache.replicated.line import Line

#: Pinned lines may use at most `lines_max` and `bytes_max` divided by this number.
PINNED_QUOTA_DIVISOR = 2
#: The reserve is `lines_max` and `bytes_max` divided by this number.
RESERVE_DIVISOR = 8


class PinnedLines:
    def __init__(self) -> None:
        self.by_key: dict[str, Line] = {}
        self._bytes = 0

    def add(self, line: Line) -> None:
        self.by_key[line.key] = line
        self._bytes += _bytes_of(line)

    def remove(self, key: str) -> None:
        self._bytes -= _bytes_of(self.by_key.pop(key))

    def exceeded_limit(
        self, limits: Mapping[str, int], keys: Iterable[str], pinned: Iterable[Line], uses_reserve: bool
    ) -> str | None:
        """Returns the name of the limit that a commit would exceed with its pinned lines, or None.

        The commit changes `keys` and pins the lines in `pinned`. The usage may already be above a limit that was
        lowered, so a commit that does not increase the usage is always allowed.
        """
        replaced = [self.by_key[key] for key in keys if key in self.by_key]
        written = list(pinned)
        more_bytes = sum(map(_bytes_of, written)) - sum(map(_bytes_of, replaced))
        more_lines = len(written) - len(replaced)
        if more_lines > 0 and len(self.by_key) + more_lines > _quota(limits["lines_max"], uses_reserve):
            return "lines_max"
        if more_bytes > 0 and self._bytes + more_bytes > _quota(limits["bytes_max"], uses_reserve):
            return "bytes_max"
        return None


def _quota(limit: int, uses_reserve: bool) -> int:
    return limit // PINNED_QUOTA_DIVISOR + (limit // RESERVE_DIVISOR if uses_reserve else 0)


def _bytes_of(line: Line) -> int:
    """Returns the counted size of the line, assuming that no other line has its tags."""
    return line.counted_bytes + TAG_OVERHEAD_BYTES * len(line.tags)
