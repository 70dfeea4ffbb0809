"""Stores the evictable cache lines (keys with their values) by key and in LRU order."""

from bisect import bisect_right

from mufakat_server.common.large_dict import PART_MASK, TextDict
from mufakat_server.services.cache.replicated.chunked_dict import CHUNK_MAX, ChunkedDict
from mufakat_server.services.cache.replicated.line import Line


class RecentLines(ChunkedDict[Line]):
    """The evictable lines, least recently used first. A line is used when a log entry writes or reads it."""

    __slots__ = ("parts",)

    def __init__(self) -> None:
        super().__init__()
        #: The lines by key, split by key hash into many small dicts (see `TextDict`).
        self.parts = TextDict[Line]().parts

    def get(self, key: str) -> Line | None:
        return self.parts[hash(key) & PART_MASK].get(key)

    def put(self, line: Line, before: Line | None) -> None:
        """Adds `line` as the most recently used line, replacing `before`. Repeats base class code for speed."""
        key, index = line.key, line.touched
        self.parts[hash(key) & PART_MASK][key] = line
        if before is None:
            self.length += 1
        else:
            del self._chunks[bisect_right(self._starts, before.touched) - 1][key]
        chunk = self._chunks[-1]
        if index > self._last:
            self._last = index
            if len(chunk) >= CHUNK_MAX:
                chunk = self._begin(index)
        chunk[key] = line

    def remove(self, line: Line) -> None:
        key = line.key
        del self.parts[hash(key) & PART_MASK][key]
        self.discard(line.touched, key)
