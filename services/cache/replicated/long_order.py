"""Provides an insertion-ordered collection of string keys that never pauses for a large resize.

A dict also keeps insertion order, but it copies all items when it grows. With 700,000 items, that blocks the node
for 50 to 100 ms. This collection is split into chunks, and each chunk covers a range of log indexes. To remove a
key, the caller passes the log index at which the key was added.
"""

from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain
from typing import Generic, TypeVar

Value = TypeVar("Value")

#: When a chunk has this many keys, the next log entry starts a new chunk. Small chunks keep `first` fast, because a
#: dict skips all emptied slots to find its first key.
PIECE_MAX = 2_048


class LongOrder(Generic[Value]):
    """Maps string keys to values, in insertion order.

    Args:
        first: the initial items.
        last: the highest log index at which an initial item was added.
    """

    __slots__ = ("_last", "_pieces", "_starts", "length")

    def __init__(self, first: dict[str, Value] | None = None, last: int = 0) -> None:
        self._pieces: list[dict[str, Value]] = [{} if first is None else first]
        #: The lowest log index of each chunk.
        self._starts = [0]
        self._last = last
        self.length = len(self._pieces[0])

    def __len__(self) -> int:
        return self.length

    def __iter__(self) -> Iterator[str]:
        """Iterates over the keys. The collection must not change during the iteration."""
        return chain.from_iterable(self._pieces)

    def add(self, index: int, key: str, value: Value) -> None:
        """Adds a new key. `index` must not be lower than in any earlier call."""
        piece = self._pieces[-1]
        if index > self._last:
            self._last = index
            if len(piece) >= PIECE_MAX:
                piece = self._begin(index)
        piece[key] = value
        self.length += 1

    def discard(self, index: int, key: str) -> None:
        """Removes a key that was added at log index `index`, if present."""
        piece = self._pieces[bisect_right(self._starts, index) - 1]
        if key in piece:
            del piece[key]
            self.length -= 1

    def first(self) -> Value:
        """Returns the oldest value. The collection must not be empty."""
        while not self._pieces[0]:
            # The next chunk takes over the start index of the removed chunk.
            del self._pieces[0], self._starts[1]
        return next(iter(self._pieces[0].values()))

    def pop_last(self) -> str:
        """Removes and returns the newest key. The collection must not be empty."""
        while not self._pieces[-1]:
            del self._pieces[-1], self._starts[-1]
        self.length -= 1
        return self._pieces[-1].popitem()[0]

    def values(self) -> list[Value]:
        """Returns a list of the values in insertion order."""
        return [*chain.from_iterable(map(dict.values, self._pieces))]

    def _begin(self, index: int) -> dict[str, Value]:
        """Starts a new chunk. Also merges one pair of small adjacent chunks, to keep the number of chunks low."""
        pieces, starts = self._pieces, self._starts
        for position in range(len(pieces) - 1):
            if len(pieces[position]) + len(pieces[position + 1]) <= PIECE_MAX:
                pieces[position].update(pieces[position + 1])
                del pieces[position + 1], starts[position + 1]
                break
        pieces.append({})
        starts.append(index)
        return pieces[-1]


#: An ordered set of keys. Most sets are small, and a plain dict is enough for them.
Texts = dict[str, None] | LongOrder[None]


def add_text(texts: Texts, index: int, key: str) -> Texts:
    """Adds a new key. Returns the set to use from now on, which may be a new object."""
    if isinstance(texts, LongOrder):
        texts.add(index, key, None)
        return texts
    texts[key] = None
    return texts if len(texts) < PIECE_MAX else LongOrder(texts, index)


def discard_text(texts: Texts, index: int, key: str) -> None:
    """Removes a key that was added at log index `index`, if present."""
    if isinstance(texts, LongOrder):
        texts.discard(index, key)
    else:
        texts.pop(key, None)


def pop_last_text(texts: Texts) -> str:
    """Removes and returns the newest key. The set must not be empty."""
    return texts.pop_last() if isinstance(texts, LongOrder) else texts.popitem()[0]
