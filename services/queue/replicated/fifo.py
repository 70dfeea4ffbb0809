"""A first-in first-out order of message ids, made for point-in-time copies and for removal by neglect.

The rule: chunks only ever grow at their end, so a copy is the list of chunks and two numbers. An id whose message
went away from the middle (it expired, it was purged) stays behind as a *stale* id that whoever pops must skip. At
most half of each chunk is stale, so nobody skips more than the ids of one chunk.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from operator import attrgetter

from msgspec import Struct

from mufakat_server.common.large_dict import NumberDict

#: Ids in one chunk.
CHUNK_IDS = 1024


class FrozenFifo:
    """What a `Fifo` held when it was copied."""

    __slots__ = ("_chunks", "_head", "_tail")

    def __init__(self, chunks: list[list[int]], head: int, tail: int) -> None:
        self._chunks = chunks
        #: Position of the first id in the first chunk.
        self._head = head
        #: Length of the last chunk at the time of the copy; the live order may have appended since.
        self._tail = tail

    def __iter__(self) -> Iterator[int]:
        last = len(self._chunks) - 1
        for number, chunk in enumerate(self._chunks):
            begin = self._head if number == 0 else 0
            end = self._tail if number == last else len(chunk)
            yield from chunk[begin:end]

    def after(self, message_id: int) -> Iterator[int]:
        """What lies behind an id. Everything where that is not in here: it was popped, and all before it."""
        chunks = self._chunks
        # Most ids rise, so the chunk is among the first that this looks into.
        likely = sorted(range(len(chunks)), key=lambda each: not _spans(chunks[each], message_id))
        for number in likely:
            try:
                # The first chunk still holds what was popped, and that may have been put in again since.
                place = chunks[number].index(message_id, 0 if number else self._head)
            except ValueError:
                continue
            return iter(FrozenFifo(chunks[number:], place + 1, self._tail))
        return iter(self)


def _spans(chunk: list[int], message_id: int) -> bool:
    return bool(chunk) and chunk[0] <= message_id <= chunk[-1]


class Chunk(Struct, eq=False, gc=False):
    """Ids that follow one another."""

    #: The greatest id that came into the order before these.
    after_id: int
    ids: list[int]
    #: How many of them are stale at most.
    stale: int = 0


class Fifo:
    """Ids in order of arrival, stale ones among them."""

    __slots__ = ("_chunks", "_greatest", "_head", "_strays")

    def __init__(self) -> None:
        #: Never empty. Only the last may hold nothing; the first may be used up.
        self._chunks: list[Chunk] = [Chunk(0, [])]
        #: Position of the next id in the first chunk.
        self._head = 0
        #: The greatest id that ever came.
        self._greatest = 0
        #: The chunks of the ids that came after a greater one. Those of the others can be told from their ids.
        self._strays: NumberDict[Chunk] = NumberDict()

    def __len__(self) -> int:
        """Ids that are in the order, stale ones included."""
        return sum([len(chunk.ids) for chunk in self._chunks]) - self._head

    def append(self, message_id: int) -> None:
        chunk = self._chunks[-1]
        if len(chunk.ids) >= CHUNK_IDS:
            chunk = Chunk(self._greatest, [])
            self._chunks.append(chunk)
        chunk.ids.append(message_id)
        if message_id > self._greatest:
            self._greatest = message_id
        else:
            self._strays[message_id] = chunk

    def extend(self, ids: Sequence[int]) -> None:
        """The same for many."""
        if not ids or ids[0] <= self._greatest or sorted(ids) != ids:
            for message_id in ids:
                self.append(message_id)
            return
        tail = self._chunks[-1].ids
        room = CHUNK_IDS - len(tail)
        tail += ids[:room]
        for start in range(room, len(ids), CHUNK_IDS):
            before = ids[start - 1] if start else self._greatest
            self._chunks.append(Chunk(before, ids[start : start + CHUNK_IDS]))
        self._greatest = ids[-1]

    def pop(self) -> int | None:
        """Take the first id off; None where there is none."""
        chunk = self._first()
        if chunk is None:
            return None
        message_id = chunk.ids[self._head]
        self._head += 1
        if self._strays.parts:
            self._forget_stray(message_id)
        return message_id

    def head(self, is_live: Callable[[int], bool]) -> int | None:
        """The first id that is not stale, left in its place; None where there is none."""
        while (chunk := self._first()) is not None:
            message_id = chunk.ids[self._head]
            if is_live(message_id):
                return message_id
            self.pop()
        return None

    def copy(self) -> FrozenFifo:
        return FrozenFifo([chunk.ids for chunk in self._chunks], self._head, len(self._chunks[-1].ids))

    def note_removed(self, message_id: int, is_live: Callable[[int], bool]) -> None:
        """This id in here has just become stale: rid its chunk of stale ids if they are half of it."""
        chunk = self._forget_stray(message_id) or self._chunk_of(message_id)
        chunk.stale += 1
        is_first = chunk is self._chunks[0]
        head = self._head if is_first else 0
        if 2 * chunk.stale <= len(chunk.ids) - head:
            return
        # A new list: copies may hold the old one.
        chunk.ids = [each for each in chunk.ids[head:] if is_live(each)]
        chunk.stale = 0
        if is_first:
            self._head = 0
        if not chunk.ids and chunk is not self._chunks[-1]:
            self._chunks.remove(chunk)

    def _first(self) -> Chunk | None:
        """The chunk that holds the next id; None where there is none."""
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
        """The chunk of an id that came after lesser ones only."""
        return self._chunks[bisect_left(self._chunks, message_id, key=_after_id) - 1]

    def _forget_stray(self, message_id: int) -> Chunk | None:
        """The chunk of an id that came after a greater one; None for the others."""
        chunk = self._strays.get(message_id)
        if chunk is not None:
            del self._strays[message_id]
        return chunk


_after_id = attrgetter("after_id")
