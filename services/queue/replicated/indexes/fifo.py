"""A FIFO of message ids with cheap point-in-time copies and lazy deletion.

The ids are stored in append-only chunks, so a copy needs only the list of chunks and two indexes. If a message in
the middle expires or is purged, its id remains as a *stale* id, which the caller must skip. A chunk is
compacted when more than half of it is stale, so a caller never has to skip more than about one chunk of ids in a row.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import filterfalse
from operator import attrgetter

from msgspec import Struct

from mufakat_server.common.structures.large_dict import NumberDict

CHUNK_IDS = 1024


class FrozenFifo:
    """A point-in-time copy of a `Fifo`."""

    __slots__ = ("_chunks", "_head", "_tail")

    def __init__(self, chunks: list[list[int]], head: int, tail: int) -> None:
        self._chunks = chunks
        #: Index of the first id in the first chunk.
        self._head = head
        #: Length of the last chunk at the time of the copy. Ids that the `Fifo` appends later are ignored.
        self._tail = tail

    def __iter__(self) -> Iterator[int]:
        last = len(self._chunks) - 1
        for number, chunk in enumerate(self._chunks):
            begin = self._head if number == 0 else 0
            end = self._tail if number == last else len(chunk)
            yield from chunk[begin:end]

    def count_through(self, message_id: int) -> int:
        """Returns the number of ids up to and including `message_id`, or 0 if that id was already popped."""
        chunks = self._chunks
        # Ids are mostly ascending, so first search the chunks whose range of ids includes this id.
        likely = sorted(range(len(chunks)), key=lambda each: not _spans(chunks[each], message_id))
        for number in likely:
            try:
                # Skip the popped part of the first chunk: a popped id may have been appended again.
                index = chunks[number].index(message_id, 0 if number else self._head)
            except ValueError:
                continue
            return sum(map(len, chunks[:number])) - self._head + index + 1
        return 0

    def without_first(self, count: int) -> Iterator[int]:
        index = self._head + count
        for number, chunk in enumerate(self._chunks):
            if index < len(chunk):
                return iter(FrozenFifo(self._chunks[number:], index, self._tail))
            index -= len(chunk)
        return iter(())


def _spans(chunk: list[int], message_id: int) -> bool:
    return bool(chunk) and chunk[0] <= message_id <= chunk[-1]


class Chunk(Struct, eq=False, gc=False):
    #: The greatest id that was appended before this chunk.
    after_id: int
    ids: list[int]
    #: Upper bound for the number of stale ids.
    stale: int = 0
    #: Those of its remaining ids that `first_unmarked` skips.
    marked: set[int] | None = None


class Fifo:
    """Message ids in order of arrival, including stale ids."""

    __slots__ = ("_chunks", "_greatest", "_head", "_out_of_order")

    def __init__(self) -> None:
        #: Never empty. Only the last chunk may have no ids. The first chunk may be fully popped.
        self._chunks: list[Chunk] = [Chunk(0, [])]
        #: Index of the next id in the first chunk.
        self._head = 0
        self._greatest = 0
        #: Maps an id to its chunk if the id arrived after a greater id. All other ids are found by binary search.
        self._out_of_order: NumberDict[Chunk] = NumberDict()

    def __len__(self) -> int:
        return sum([len(chunk.ids) for chunk in self._chunks]) - self._head

    def __iter__(self) -> Iterator[int]:
        """Yields the ids in order, without the cost of a copy. Do not change the FIFO while iterating."""
        for number, chunk in enumerate(self._chunks):
            yield from map(chunk.ids.__getitem__, range(0 if number else self._head, len(chunk.ids)))

    def __contains__(self, message_id: int) -> bool:
        if self._out_of_order.get(message_id) is not None:
            return True
        chunk = self._chunk_of(message_id)
        return message_id in chunk.ids[self._head if chunk is self._chunks[0] else 0 :]

    def append(self, message_id: int) -> None:
        chunk = self._chunks[-1]
        if len(chunk.ids) >= CHUNK_IDS:
            chunk = Chunk(self._greatest, [])
            self._chunks.append(chunk)
        chunk.ids.append(message_id)
        if message_id > self._greatest:
            self._greatest = message_id
        else:
            self._out_of_order[message_id] = chunk

    def prepend(self, message_id: int) -> None:
        chunk = self._chunks[0]
        # Build a new list, because copies may share the old list.
        chunk.ids, self._head = chunk.ids[self._head :], 0
        if len(chunk.ids) >= CHUNK_IDS:
            chunk = Chunk(0, [])
            self._chunks.insert(0, chunk)
        chunk.ids.insert(0, message_id)
        self._out_of_order[message_id] = chunk

    def extend(self, ids: Sequence[int]) -> None:
        if not ids or ids[0] <= self._greatest or sorted(ids) != ids:
            for message_id in ids:
                self.append(message_id)
            return
        tail = self._chunks[-1].ids
        space = CHUNK_IDS - len(tail)
        tail += ids[:space]
        for start in range(space, len(ids), CHUNK_IDS):
            before = ids[start - 1] if start else self._greatest
            self._chunks.append(Chunk(before, ids[start : start + CHUNK_IDS]))
        self._greatest = ids[-1]

    def first(self) -> int | None:
        """Returns the first id, which may be stale, or None if the FIFO is empty."""
        ids = self._chunks[0].ids
        if self._head < len(ids):
            return ids[self._head]
        chunk = self._first()
        return None if chunk is None else chunk.ids[0]

    def pop(self) -> int | None:
        """Removes and returns the first id, or None if the FIFO is empty."""
        chunk = self._first()
        if chunk is None:
            return None
        message_id = chunk.ids[self._head]
        self._head += 1
        if chunk.marked:
            chunk.marked.discard(message_id)
        if self._out_of_order.parts:
            self._pop_out_of_order(message_id)
        return message_id

    def peek(self, count: int) -> list[int]:
        """Returns up to `count` of the next ids, all from the first chunk. They may be stale."""
        return self._chunks[0].ids[self._head : self._head + count]

    def skip(self, count: int) -> None:
        """Removes the first `count` ids that `peek` has returned."""
        if self._chunks[0].marked or self._out_of_order.parts:
            for _ in range(count):
                self.pop()
        else:
            self._head += count

    def head(self, is_live: Callable[[int], bool]) -> int | None:
        """Returns the first live id without removing it, or None. Pops the stale ids before it."""
        while (chunk := self._first()) is not None:
            message_id = chunk.ids[self._head]
            if is_live(message_id):
                return message_id
            self.pop()
        return None

    def mark(self, message_id: int) -> None:
        """Hides an id of this FIFO from `first_unmarked`."""
        chunk = self._out_of_order.get(message_id) or self._chunk_of(message_id)
        chunk.marked = chunk.marked or set()
        chunk.marked.add(message_id)

    def first_unmarked(self, is_live: Callable[[int], bool]) -> int | None:
        """Returns the first live id without a mark, or None. It does not look into a chunk of marked ids."""
        head = self._head
        for chunk in self._chunks:
            if len(chunk.ids) - head > len(chunk.marked or ()):
                marked = chunk.marked = chunk.marked or set()
                for message_id in filterfalse(marked.__contains__, chunk.ids[head:]):
                    if is_live(message_id):
                        return message_id
                    marked.add(message_id)
            head = 0
        return None

    def copy(self) -> FrozenFifo:
        return FrozenFifo([chunk.ids for chunk in self._chunks], self._head, len(self._chunks[-1].ids))

    def parts(self) -> list[object]:
        """Returns the data in small parts, so that the caller can free a discarded FIFO gradually."""
        return [*self._chunks, *self._out_of_order.parts.values()]

    def remove(self, message_id: int, is_live: Callable[[int], bool]) -> None:
        """Removes an id. If its message is gone, the id usually just becomes stale, which is cheaper."""
        chunk = self._chunks[0]
        if self._head < len(chunk.ids) and chunk.ids[self._head] == message_id:
            self._head += 1
            if chunk.marked:
                chunk.marked.discard(message_id)
            if self._out_of_order.parts:
                self._pop_out_of_order(message_id)
            return
        chunk = self._pop_out_of_order(message_id) or self._chunk_of(message_id)
        is_first = chunk is self._chunks[0]
        head = self._head if is_first else 0
        # Both branches build a new list, because copies may share the old list.
        if is_live(message_id):
            chunk.ids = chunk.ids[head:]
            chunk.ids.remove(message_id)
        else:
            chunk.stale += 1
            if 2 * chunk.stale <= len(chunk.ids) - head:
                return
            chunk.ids, chunk.stale = [each for each in chunk.ids[head:] if is_live(each)], 0
        if chunk.marked:
            chunk.marked.intersection_update(chunk.ids)
        if is_first:
            self._head = 0
        if not chunk.ids and chunk is not self._chunks[-1]:
            self._chunks.remove(chunk)

    def _first(self) -> Chunk | None:
        """Returns the chunk with the next id, or None if the FIFO is empty."""
        chunk = self._chunks[0]
        if self._head < len(chunk.ids):
            return chunk
        if len(self._chunks) == 1:
            return None
        del self._chunks[0]
        self._head = 0
        chunk = self._chunks[0]
        return chunk if chunk.ids else None

    def _chunk_of(self, message_id: int) -> Chunk:
        """Returns the chunk of an id that was appended in ascending order."""
        return self._chunks[bisect_left(self._chunks, message_id, key=_after_id) - 1]

    def _pop_out_of_order(self, message_id: int) -> Chunk | None:
        """Removes an out-of-order id from `_out_of_order` and returns its chunk. Returns None for any other id."""
        chunk = self._out_of_order.get(message_id)
        if chunk is not None:
            del self._out_of_order[message_id]
        return chunk


_after_id = attrgetter("after_id")
