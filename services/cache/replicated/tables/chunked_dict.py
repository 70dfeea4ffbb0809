"""Provides an insertion-ordered collection of string keys that never pauses for a large resize.

A dict also keeps insertion order, but it copies all items when it grows. With 700,000 items, that blocks the node
for 50 to 100 ms. This collection is split into chunks. Each chunk has the keys that were added in one range of Raft
log indexes. To remove a key, the caller passes the log index at which the key was added, which selects the chunk.
`TextDict` selects its parts by hash instead, and so has no order.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import chain

#: When a chunk has this many keys, the next log entry starts a new chunk. Small chunks make it fast to find the
#: oldest key, because a dict finds its first key by scanning past the slots of deleted keys.
CHUNK_MAX = 2_048


class ChunkedDict[Value]:
    """Maps string keys to values, in insertion order.

    Args:
        first: the initial items.
        last: the highest log index at which an initial item was added.
    """

    __slots__ = ("_chunks", "_last", "_starts", "length")

    def __init__(self, first: dict[str, Value] | None = None, last: int = 0) -> None:
        self._chunks: list[dict[str, Value]] = [{} if first is None else first]
        #: The lowest log index of each chunk.
        self._starts = [0]
        self._last = last
        self.length = len(self._chunks[0])

    def __len__(self) -> int:
        return self.length

    def __iter__(self) -> Iterator[str]:
        """Iterates over the keys. The collection must not change during the iteration."""
        return chain.from_iterable(self._chunks)

    def add(self, index: int, key: str, value: Value) -> None:
        """Adds a new key. `index` must not be lower than in any earlier call."""
        chunk = self._chunks[-1]
        if index > self._last:
            self._last = index
            if len(chunk) >= CHUNK_MAX:
                chunk = self._begin(index)
        chunk[key] = value
        self.length += 1

    def add_all(self, indexes: Sequence[int], keys: Sequence[str], values: Sequence[Value]) -> None:
        """Works like `add` for each key, but faster."""
        start = 0
        while start < len(keys):
            if indexes[start] > self._last and len(self._chunks[-1]) >= CHUNK_MAX:
                self._chunks.append({})
                self._starts.append(indexes[start])
            chunk = self._chunks[-1]
            # All keys of one log index must be in one chunk.
            self._last = indexes[min(start + max(1, CHUNK_MAX - len(chunk)), len(keys)) - 1]
            end = bisect_right(indexes, self._last, start)
            chunk.update(zip(keys[start:end], values[start:end], strict=True))
            start = end
        self.length += len(keys)

    def renew(self, added: int, index: int, key: str, value: Value) -> None:
        """Works like `discard` followed by `add`, but faster. The key must be present, with a value."""
        chunk = self._chunks[-1]
        if chunk.pop(key, None) is None:
            del self._chunks[bisect_right(self._starts, added) - 1][key]
        if index > self._last:
            self._last = index
            if len(chunk) >= CHUNK_MAX:
                chunk = self._begin(index)
        chunk[key] = value

    def discard(self, index: int, key: str) -> None:
        """Removes a key that was added at log index `index`, if present."""
        chunk = self._chunks[bisect_right(self._starts, index) - 1]
        if key in chunk:
            del chunk[key]
            self.length -= 1

    def first(self) -> Value:
        """Returns the oldest value. The collection must not be empty."""
        while not self._chunks[0]:
            # Remove the empty first chunk. The next chunk takes over its range, and so starts at log index 0.
            del self._chunks[0], self._starts[1]
        return next(iter(self._chunks[0].values()))

    def last(self) -> Value:
        """Returns the newest value. The collection must not be empty."""
        return next(reversed(next(filter(None, reversed(self._chunks))).values()))

    def newest_chunks(self) -> Iterator[tuple[int, dict[str, Value]]]:
        """Iterates over the chunks with their lowest log indexes, newest first. The caller must not change them."""
        return zip(reversed(self._starts), reversed(self._chunks), strict=True)

    def pop_last(self) -> str:
        """Removes and returns the newest key. The collection must not be empty."""
        while not self._chunks[-1]:
            del self._chunks[-1], self._starts[-1]
        self.length -= 1
        return self._chunks[-1].popitem()[0]

    def values(self) -> list[Value]:
        return [*chain.from_iterable(map(dict.values, self._chunks))]

    def _begin(self, index: int) -> dict[str, Value]:
        """Starts a new chunk. Also merges one pair of small adjacent chunks, to keep the number of chunks low."""
        chunks, starts = self._chunks, self._starts
        for position in range(len(chunks) - 1):
            if len(chunks[position]) + len(chunks[position + 1]) <= CHUNK_MAX:
                chunks[position].update(chunks[position + 1])
                del chunks[position + 1], starts[position + 1]
                break
        chunks.append({})
        starts.append(index)
        return chunks[-1]


#: An ordered set of keys. Most sets are small, and a plain dict is enough for them.
KeySet = dict[str, None] | ChunkedDict[None]


def add_key(texts: KeySet, index: int, key: str) -> KeySet:
    """Adds a new key. Returns the set to use from now on, which may be a new object."""
    if isinstance(texts, ChunkedDict):
        texts.add(index, key, None)
        return texts
    texts[key] = None
    return texts if len(texts) < CHUNK_MAX else ChunkedDict(texts, index)


def add_keys(texts: KeySet, indexes: Sequence[int], keys: Sequence[str]) -> KeySet:
    """Works like `add_key` for each key, but faster."""
    if not isinstance(texts, ChunkedDict):
        if len(texts) + len(keys) < CHUNK_MAX:
            texts.update(dict.fromkeys(keys))
            return texts
        texts = ChunkedDict(texts, indexes[0])
    texts.add_all(indexes, keys, [None] * len(keys))
    return texts


def discard_key(texts: KeySet, index: int, key: str) -> None:
    """Removes a key that was added at log index `index`, if present."""
    if isinstance(texts, ChunkedDict):
        texts.discard(index, key)
    else:
        texts.pop(key, None)


def pop_last_key(texts: KeySet) -> str:
    """Removes and returns the newest key. The set must not be empty."""
    return texts.pop_last() if isinstance(texts, ChunkedDict) else texts.popitem()[0]
