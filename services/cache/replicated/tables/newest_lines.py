"""Finds where the newest lines of an LRU order end, by their number and by their bytes.

The result decides only which reads a node reports. It is not replicated, so it may be an estimate.
"""

from bisect import bisect_right
from itertools import accumulate, islice

from ..line import Line
from .chunked_dict import ChunkedDict

#: A chunk is measured again after it has lost more than `1 / STALE_DIVISOR` of its lines.
STALE_DIVISOR = 4


class NewestLines:
    """Remembers the sizes of an order's chunks, so that a search reads the lines of only a few chunks."""

    __slots__ = ("_order", "_sizes")

    def __init__(self, order: ChunkedDict[Line]) -> None:
        self._order = order
        #: The number of lines and the bytes of their values, by the first log index of their chunk.
        self._sizes: dict[int, tuple[int, int]] = {}

    def horizon(self, lines_max: int, bytes_max: int) -> int:
        """Returns the log index of the newest line that is beyond either limit, or 0 if all lines are within them."""
        known, self._sizes = self._sizes, {}
        for position, (start, chunk) in enumerate(self._order.newest_chunks()):
            length, size = known.get(start, (-1, 0))
            is_current = length - length // STALE_DIVISOR <= len(chunk) <= length
            if not is_current or len(chunk) > lines_max or size > bytes_max:
                lines = [*islice(reversed(chunk.values()), lines_max + 1)]
                ends = [*accumulate([len(line.value) for line in lines])]
                if (within := min(lines_max, bisect_right(ends, bytes_max))) < len(lines):
                    return lines[within].touched
                length, size = len(lines), ends[-1] if ends else 0
            # The newest chunk can replace a small value with a large one, and keep its length.
            if position:
                self._sizes[start] = length, size
            lines_max, bytes_max = lines_max - len(chunk), bytes_max - size
        return 0
