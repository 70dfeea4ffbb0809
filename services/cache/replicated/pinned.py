"""Pinned lines: locks and claims, which somebody relies on until they expire. They are never evicted.

The rule of this file: pinned lines stand in a table of their own and not in the recency order, so that an eviction
passes by none of them, however many there are. They take no more than their share of the store, because a write must
find something to evict.
"""

from collections.abc import Iterable, Mapping

from mufakat_server.services.cache.replicated.limits import TAG_OVERHEAD_BYTES
from mufakat_server.services.cache.replicated.line import Line

#: Pinned lines may take one part in so many of `lines_max` and of `bytes_max`.
PINNED_SHARE = 2


class PinnedLines:
    """All of one store."""

    def __init__(self) -> None:
        self.by_key: dict[str, Line] = {}
        #: Sum of `_bytes_of` over all of them.
        self._bytes = 0

    def add(self, line: Line) -> None:
        self.by_key[line.key] = line
        self._bytes += _bytes_of(line)

    def remove(self, key: str) -> None:
        self._bytes -= _bytes_of(self.by_key.pop(key))

    def lacks(self, limits: Mapping[str, int], keys: Iterable[str], pinned: Iterable[Line]) -> str | None:
        """The limit whose share would be passed if `keys` were written, and of them the lines in `pinned` were pinned
        then. What takes no more than now is let pass: a limit may have been lowered."""
        replaced = [self.by_key[key] for key in keys if key in self.by_key]
        written = list(pinned)
        more_bytes = sum(map(_bytes_of, written)) - sum(map(_bytes_of, replaced))
        more_lines = len(written) - len(replaced)
        if more_lines > 0 and len(self.by_key) + more_lines > limits["lines_max"] // PINNED_SHARE:
            return "lines_max"
        if more_bytes > 0 and self._bytes + more_bytes > limits["bytes_max"] // PINNED_SHARE:
            return "bytes_max"
        return None


def _bytes_of(line: Line) -> int:
    """What the line counts for where no other carries its tags."""
    return line.counted_bytes + TAG_OVERHEAD_BYTES * len(line.tags)
