"""Implements a sorted set as a list of short sorted lists (chunks), so that no operation pauses for long.

Adding or removing an item shifts at most one chunk (`CHUNK_MAX` items) and the list of chunks. There are no
tombstones and no deferred cleanup. So results depend only on the current items, and are the same on every replica.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Sequence
from typing import Any, Protocol


class Ordered(Protocol):
    def __lt__(self, other: Any, /) -> bool: ...


#: A chunk that grows beyond this size is split.
CHUNK_MAX = 1024
#: Removing at least this many items from a chunk rebuilds the chunk. Fewer items are faster to remove one by one.
BULK_REMOVE_MIN = 32


class SortedSet[Item: Ordered]:
    __slots__ = ("_chunks", "_lasts", "_length")

    def __init__(self, items: Sequence[Item] = ()) -> None:
        """`items` must be sorted and unique."""
        #: No chunk is empty. All items of a chunk are less than all items of the next chunk.
        self._chunks: list[list[Item]] = []
        #: The greatest item of each chunk.
        self._lasts: list[Item] = []
        self._length = 0
        if items:
            self.add_all(items)

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[Item]:
        for chunk in self._chunks:
            yield from chunk

    def __contains__(self, item: Item) -> bool:
        index = bisect_left(self._lasts, item)
        if index == len(self._lasts):
            return False
        chunk = self._chunks[index]
        return chunk[bisect_left(chunk, item)] == item

    def clear(self) -> None:
        self._chunks.clear()
        self._lasts.clear()
        self._length = 0

    def take_parts(self) -> list[list[Item]]:
        """Empties the set and returns its chunks, so that the caller can free them gradually to avoid a pause."""
        parts, self._chunks = self._chunks, []
        self.clear()
        return parts

    def add(self, item: Item) -> None:
        """Adds an item, which must not be in the set yet."""
        lasts = self._lasts
        self._length += 1
        if not lasts:
            self._chunks.append([item])
            lasts.append(item)
            return
        index = bisect_left(lasts, item)
        if index == len(lasts):
            index -= 1
            chunk = self._chunks[index]
            chunk.append(item)
            lasts[index] = item
        else:
            chunk = self._chunks[index]
            insort(chunk, item)
        if len(chunk) > CHUNK_MAX:
            self._split(index)

    def add_all(self, items: Sequence[Item]) -> None:
        """Adds sorted, unique, new items. Appends them in bulk if they are greater than all current items."""
        if self._lasts and items and items[0] < self._lasts[-1]:
            for item in items:
                self.add(item)
            return
        done = 0
        if self._chunks:
            last = self._chunks[-1]
            done = CHUNK_MAX - len(last)
            last += items[:done]
            self._lasts[-1] = last[-1]
        for start in range(done, len(items), CHUNK_MAX):
            chunk = list(items[start : start + CHUNK_MAX])
            self._chunks.append(chunk)
            self._lasts.append(chunk[-1])
        self._length += len(items)

    def remove(self, item: Item) -> None:
        """Removes an item. Raises KeyError if it is missing."""
        index = bisect_left(self._lasts, item)
        if index == len(self._lasts):
            raise KeyError(item)
        chunk = self._chunks[index]
        offset = bisect_left(chunk, item)
        if chunk[offset] != item:
            raise KeyError(item)
        self._take(index, offset)

    def remove_all(self, items: Sequence[Item]) -> None:
        """Removes sorted items, which must all be in the set. Filters a chunk in one pass if it loses many items."""
        start = 0
        while start < len(items):
            index = bisect_left(self._lasts, items[start])
            end = start + 1 if index == len(self._lasts) else bisect_right(items, self._lasts[index], start)
            if end - start < BULK_REMOVE_MIN:
                for item in items[start:end]:
                    self.remove(item)
            else:
                self._filter(index, set(items[start:end]))
            start = end

    def _filter(self, index: int, removed: set[Item]) -> None:
        """Removes the given items from one chunk, which must contain all of them."""
        kept = [item for item in self._chunks[index] if item not in removed]
        assert len(kept) == len(self._chunks[index]) - len(removed), "all items must be in the chunk"
        self._length -= len(removed)
        if kept:
            self._chunks[index], self._lasts[index] = kept, kept[-1]
        else:
            del self._chunks[index], self._lasts[index]

    def discard(self, item: Item) -> None:
        if item in self:
            self.remove(item)

    def rank(self, item: Item) -> int:
        """Returns the number of items that are less than `item`."""
        index = bisect_left(self._lasts, item)
        if index == len(self._lasts):
            return self._length
        return sum(map(len, self._chunks[:index])) + bisect_left(self._chunks[index], item)

    def first(self) -> Item | None:
        """Returns the smallest item, or None if the set is empty."""
        return self._chunks[0][0] if self._chunks else None

    def pop_first(self) -> Item:
        """Removes and returns the smallest item. The set must not be empty."""
        item = self._chunks[0][0]
        self._take(0, 0)
        return item

    def after(self, item: Item) -> Iterator[Item]:
        """Yields the items greater than `item`, in order. The set must not change during the iteration."""
        index = bisect_right(self._lasts, item)
        if index < len(self._lasts):
            chunk = self._chunks[index]
            yield from chunk[bisect_right(chunk, item) :]
        for number in range(index + 1, len(self._chunks)):
            yield from self._chunks[number]

    def begins_with(self: SortedSet[str], prefix: str, after: str = "") -> Iterator[str]:
        """Yields the strings greater than `after` that start with `prefix`. Do not modify the set while iterating."""
        if after < prefix:
            if prefix in self:
                yield prefix
            after = prefix
        for item in self.after(after):
            if not item.startswith(prefix):
                return
            yield item

    def _take(self, index: int, offset: int) -> None:
        chunk = self._chunks[index]
        del chunk[offset]
        self._length -= 1
        if not chunk:
            del self._chunks[index], self._lasts[index]
        elif offset == len(chunk):
            self._lasts[index] = chunk[-1]

    def _split(self, index: int) -> None:
        chunk = self._chunks[index]
        # From the last chunk, split off only one item. Otherwise, ascending inserts would leave all chunks half full.
        half = CHUNK_MAX if index == len(self._chunks) - 1 else CHUNK_MAX // 2
        self._chunks[index : index + 1] = [chunk[:half], chunk[half:]]
        self._lasts[index : index + 1] = [chunk[half - 1], chunk[-1]]
