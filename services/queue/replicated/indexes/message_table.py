"""The storage of all messages, by id.

Only this table keeps message records, and with them payloads and headers. Queues, message groups and calendars hold
ids. The table is written by `store`, by `payloads`, and when a state is restored or upgraded.

The table is split into copy-on-write segments by message id, so copying a million messages for a snapshot copies
about a thousand references. A snapshot may keep the encoded form of a segment until that segment changes.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence

from msgspec import Struct

from mufakat_server.services.base.replicated.chunks import PackedRecord

from ..model.messages import Message

#: A segment holds 1,024 consecutive ids. Copying it takes about 10 us.
SEGMENT_BITS = 10
SEGMENT_IDS = 1 << SEGMENT_BITS


class Encoded(Struct, gc=False):
    """The snapshot records and the manifest page of a segment, if they were kept. Copies of the table share it."""

    records: list[PackedRecord] | None = None
    page: bytes | None = None


class MessageTable:
    """All messages by id. A point-in-time copy costs one reference per segment."""

    __slots__ = ("_encoded", "_owned", "_segments")

    def __init__(self) -> None:
        #: Segment number -> id -> message. No segment is empty.
        self._segments: dict[int, dict[int, Message]] = {}
        #: Numbers of the segments that are not shared with a copy. Used only for membership tests, never iterated.
        self._owned: set[int] = set()
        #: Has an item for each segment that is shared with a copy.
        self._encoded: dict[int, Encoded] = {}

    def __len__(self) -> int:
        return sum(map(len, self._segments.values()))

    def __contains__(self, message_id: int) -> bool:
        return self.get(message_id) is not None

    def __getitem__(self, message_id: int) -> Message:
        return self._segments[message_id >> SEGMENT_BITS][message_id]

    def get(self, message_id: int) -> Message | None:
        segment = self._segments.get(message_id >> SEGMENT_BITS)
        return None if segment is None else segment.get(message_id)

    def put(self, message_id: int, message: Message) -> None:
        number = message_id >> SEGMENT_BITS
        if number in self._owned:
            self._segments[number][message_id] = message
            return
        segment = dict(self._segments.get(number, ()))
        segment[message_id] = message
        self._segments[number] = segment
        self._owned.add(number)
        self._encoded.pop(number, None)

    def put_run(self, ids: range, messages: Sequence[Message]) -> None:
        done = 0
        while done < len(ids):
            first = ids[done]
            self.put(first, messages[done])
            end = done + SEGMENT_IDS - first % SEGMENT_IDS
            self._segments[first >> SEGMENT_BITS].update(zip(ids[done:end], messages[done:end], strict=True))
            done = end

    def remove(self, message_id: int) -> None:
        number = message_id >> SEGMENT_BITS
        segment = self._segments[number]
        if number not in self._owned:
            segment = self._segments[number] = dict(segment)
            self._owned.add(number)
            self._encoded.pop(number, None)
        del segment[message_id]
        if not segment:
            del self._segments[number]
            self._owned.discard(number)

    def following(self, after_id: int) -> Iterator[tuple[int, Message]]:
        """Yields the messages with an id above `after_id`, in id order. Do not change the table while iterating."""
        numbers = sorted(self._segments)
        for number in numbers[bisect_left(numbers, after_id >> SEGMENT_BITS) :]:
            segment = self._segments[number]
            for message_id in sorted(segment):
                if message_id > after_id:
                    yield message_id, segment[message_id]

    def copy(self) -> MessageTable:
        """Returns an independent copy. The two tables share each segment until one of them writes to it."""
        twin = MessageTable()
        self._encoded.update({number: Encoded() for number in self._owned})
        twin._segments, twin._encoded = dict(self._segments), dict(self._encoded)
        self._owned = set()
        return twin

    def items(self) -> Iterator[tuple[int, Message]]:
        """Yields all messages in id order. Do not change the table during the iteration."""
        for number in sorted(self._segments):
            yield from self._items_of(number)

    def segments(self) -> Iterator[tuple[Iterator[tuple[int, Message]], Encoded]]:
        """Yields the messages of each segment in id order, and its encoded form. Call this only on a copy."""
        return ((self._items_of(number), self._encoded[number]) for number in sorted(self._segments))

    def existing(self, ids: Iterable[int]) -> Iterator[int]:
        """Yields those of the ids that belong to a message."""
        get = self._segments.get
        return (each for each in ids if each in get(each >> SEGMENT_BITS, ()))

    def _items_of(self, number: int) -> Iterator[tuple[int, Message]]:
        segment = self._segments[number]
        for message_id in sorted(segment):
            yield message_id, segment[message_id]
