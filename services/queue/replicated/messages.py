"""One message, the table of all messages, and who has those that are in flight.

The rule: a `Message` never changes. A change of state puts a new record into the table, so a snapshot may hold on
to the old one. The table is cut into segments by message id and shares them with a snapshot until it next writes
to one (copy on write): taking a point-in-time copy of a million messages copies about a thousand references.

`Message` takes no part in the cyclic garbage collector (`gc=False`): a million tracked objects would cost the
event loop a pause of many milliseconds at each full collection, and a record of bytes, text and numbers can
form no cycle.

A consumer is known for as long as it has a message, and all its messages refer to one `Consumer`. So a message costs
no more than a reference for it, and who is known follows from the messages alone: replicas agree on it, whatever
snapshot they began with.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from enum import IntEnum

import msgspec

from mufakat_server.services.queue.replicated.limits import (
    CONSUMERS_MAX,
    DEDUP_ID_OVERHEAD_BYTES,
    DETAILS_OVERHEAD_BYTES,
    GROUP_OVERHEAD_BYTES,
    MESSAGE_OVERHEAD_BYTES,
)
from mufakat_server.services.replicated.limits import text_bytes

#: Ids of one segment share all bits above these: 1,024 messages, about 10 us to copy.
SEGMENT_BITS = 10
SEGMENT_IDS = 1 << SEGMENT_BITS


#: In place of the end of a message that has none, whatever its queue's `message_ttl`: later than any cluster time.
ENDLESS_MS = 1 << 52
#: In place of the end of a message that was cancelled while a consumer has it: it is over, and only an ack can still
#: count. No cluster time is so early.
CANCELLED_MS = -1
#: Added to a date (milliseconds since 1970) to make a `due_ms`. Cluster time never reaches the sum: the wall clock of
#: the leader ends such a delay (`delays.reach_date`).
DATED_MS = ENDLESS_MS


class State(IntEnum):
    """Where a message is. The numbers are in snapshots: never reuse one."""

    READY = 0
    DELAYED = 1
    IN_FLIGHT = 2
    DEAD = 3


#: Plain numbers for the hot path: comparing an enum member costs several times as much.
READY, DELAYED, IN_FLIGHT, DEAD = (int(state) for state in State)


class Consumer(msgspec.Struct, gc=False, eq=False):
    """Who was delivered messages, as people recognise it. Only `in_flight` changes."""

    #: As the consumer gave it, else the address from which it asked.
    name: str
    #: The node that it asked.
    node: str
    #: Messages that it has.
    in_flight: int = 0


class Consumers:
    """Those that have messages."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, str], Consumer] = {}

    def __len__(self) -> int:
        return len(self._known)

    def named(self, name: str, node: str) -> Consumer | None:
        """To be written into the messages that it is delivered; None where too many others have some."""
        consumer = self._known.get((name, node))
        if consumer is None and len(self._known) < CONSUMERS_MAX:
            return Consumer(name, node)
        return consumer

    def add_message(self, consumer: Consumer) -> None:
        if not consumer.in_flight:
            self._known[consumer.name, consumer.node] = consumer
        consumer.in_flight += 1

    def remove_message(self, consumer: Consumer) -> None:
        consumer.in_flight -= 1
        if not consumer.in_flight:
            del self._known[consumer.name, consumer.node]


class Failure(msgspec.Struct, frozen=True, gc=False):
    """How a delivery ended that was not acknowledged; order as in snapshots."""

    #: Cluster time, milliseconds.
    at_ms: int
    #: Who had it, and the node that it asked; empty where that was not told.
    consumer: str = ""
    node: str = ""
    #: What the consumer gave as the reason; empty where it gave none.
    reason: str = ""
    #: The visibility ended before the consumer said anything.
    is_late: bool = False


class Details(msgspec.Struct, frozen=True, gc=False):
    """What few messages have; order as in snapshots."""

    #: Messages of one group are delivered one after the other.
    group: str = ""
    #: As long as this one is not done, there is no other with this id.
    dedup_id: str = ""
    #: The last, where a reason was given or the message is dead.
    failure: Failure | None = None
    #: What its sender said of it beside the payload: a JSON object; empty where that is nothing.
    headers: bytes = b""
    #: The queue in which it was a dead letter.
    source: str = ""
    #: When it was first delivered to somebody who wanted to know, by the clock of that node; 0: never.
    first_ms: int = 0
    #: Its position in its group if it was redriven or moved; 0: its id is its position. Positions are taken from the
    #: sequence of message ids, so the two can be compared.
    position: int = 0
    #: Later messages of its group wait for it even during its initial delay.
    keeps_position: bool = False
    #: How many of its last deliveries ended without an answer, up to `SUSPECT_UNANSWERED`.
    unanswered: int = 0

    @property
    def taken_id(self) -> str:
        """The `dedup_id` that it takes in its queue. A dead letter of another queue takes none."""
        return "" if self.source else self.dedup_id

    @property
    def counted_bytes(self) -> int:
        """What they take beside what every message does."""
        size = GROUP_OVERHEAD_BYTES + text_bytes(self.group) if self.group else 0
        if self.headers or self.source or self.first_ms:
            size += DETAILS_OVERHEAD_BYTES + len(self.headers) + text_bytes(self.source)
        if self.dedup_id:
            size += DEDUP_ID_OVERHEAD_BYTES + text_bytes(self.dedup_id)
        if self.failure is not None:
            # The record itself has room in what every message counts for: dead letters have no deadline of their own.
            size += text_bytes(self.failure.consumer) + text_bytes(self.failure.reason)
        return size


NO_DETAILS = Details()
#: After this number of deliveries without an answer, a message may be the reason why its consumers crash. One is not
#: enough: each lost machine causes one, and consumers run suspect messages one at a time.
SUSPECT_UNANSWERED = 2
#: By `unanswered`. Messages without other details share these, so the number needs no memory.
_ONLY_UNANSWERED = (None, *(Details(unanswered=count + 1) for count in range(SUSPECT_UNANSWERED)))


class Message(msgspec.Struct, frozen=True, gc=False):
    """A message in one state. Times are cluster time in milliseconds; 0 means none."""

    #: Name of its queue (the very string that the queue holds).
    queue: str
    #: JSON text.
    payload: bytes
    priority: int
    #: When it was put in.
    enqueued_ms: int
    #: When it stops being deliverable, by a time to live of its own; where it has none, the queue's decides
    #: (`Queue.expires_ms`).
    expires_ms: int
    #: A number of `State`.
    state: int
    #: End of the delay or of the visibility. Above `DATED_MS`, it is a date.
    due_ms: int
    #: The newest delivery's; 0 as long as there was none (or since a redrive).
    receipt: int
    #: How many times it was handed out.
    deliveries: int
    #: Who has it; None where it is not in flight, or nobody said so.
    consumer: Consumer | None = None
    details: Details | None = None

    @property
    def deadline_ms(self) -> int:
        """When the calendar must look at this message next; 0 where never."""
        if self.state == IN_FLIGHT:
            return self.due_ms
        if self.state == READY or self.due_ms > DATED_MS:
            return self.expires_ms if self.expires_ms < ENDLESS_MS else 0
        if self.state == DELAYED:
            return min(self.due_ms, self.expires_ms) if self.expires_ms else self.due_ms
        return 0

    @property
    def is_cancelled(self) -> bool:
        """Whether the delivery that is under way is the last, and its consumer is to stop."""
        return self.expires_ms == CANCELLED_MS

    @property
    def counted_bytes(self) -> int:
        """What it counts for against the bytes that a queue and the group may hold."""
        size = MESSAGE_OVERHEAD_BYTES + len(self.payload)
        return size if self.details is None else size + self.details.counted_bytes

    @property
    def told_bytes(self) -> int:
        """The length of what is told of it, apart from names and numbers."""
        return len(self.payload) if self.details is None else len(self.payload) + len(self.details.headers)

    @property
    def group(self) -> str:
        """"" where it is in none."""
        return "" if self.details is None else self.details.group

    def moved(
        self, state: int, due_ms: int, receipt: int, deliveries: int, consumer: Consumer | None = None
    ) -> "Message":
        """The same message in another state; it forgets who had it."""
        return Message(
            self.queue, self.payload, self.priority, self.enqueued_ms, self.expires_ms,
            state, due_ms, receipt, deliveries, consumer, self.details,
        )  # fmt: skip

    def first_delivered(self, wall_ms: int) -> "Message":
        """The same message, which is delivered now, with when it was first."""
        details = self.details or NO_DETAILS
        if details.first_ms and self.deliveries > 1:
            return self
        return msgspec.structs.replace(self, details=msgspec.structs.replace(details, first_ms=wall_ms))

    def with_unanswered(self, count: int) -> "Message":
        """The same message with another number of deliveries that ended without an answer."""
        if self.details is None or self.details in _ONLY_UNANSWERED:
            return msgspec.structs.replace(self, details=_ONLY_UNANSWERED[count])
        return msgspec.structs.replace(self, details=msgspec.structs.replace(self.details, unanswered=count))

    def failed(self, failure: Failure) -> "Message":
        """The same message with why it was not acknowledged."""
        return msgspec.structs.replace(
            self, details=msgspec.structs.replace(self.details or NO_DETAILS, failure=failure)
        )


def new_message(
    queue: str, now_ms: int, payload: bytes, priority: int, delay_ms: int, ttl_ms: int, details: Details | None = None
) -> Message:
    """A message that is put in now; no delay and no time to live are 0."""
    return Message(
        queue, payload, priority, now_ms,
        now_ms + ttl_ms if ttl_ms else 0,
        DELAYED if delay_ms else READY,
        now_ms + delay_ms if delay_ms else 0,
        0, 0, None, details,
    )  # fmt: skip


class MessageTable:
    """All messages by id, with point-in-time copies at the price of one reference a segment."""

    __slots__ = ("_owned", "_segments")

    def __init__(self) -> None:
        #: Segment number -> id -> message. No segment is empty.
        self._segments: dict[int, dict[int, Message]] = {}
        #: Numbers of the segments that no copy shares. Membership only, never iterated.
        self._owned: set[int] = set()

    def __len__(self) -> int:
        return sum(map(len, self._segments.values()))

    def __contains__(self, message_id: int) -> bool:
        return self.get(message_id) is not None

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

    def put_run(self, ids: range, messages: Sequence[Message]) -> None:
        """The same for ids that follow one another."""
        done = 0
        while done < len(ids):
            first = ids[done]
            self.put(first, messages[done])
            end = done + SEGMENT_IDS - first % SEGMENT_IDS
            self._segments[first >> SEGMENT_BITS].update(zip(ids[done:end], messages[done:end], strict=True))
            done = end

    def remove(self, message_id: int) -> None:
        """Raises KeyError where the message is not there."""
        number = message_id >> SEGMENT_BITS
        segment = self._segments[number]
        if number not in self._owned:
            segment = self._segments[number] = dict(segment)
            self._owned.add(number)
        del segment[message_id]
        if not segment:
            del self._segments[number]
            self._owned.discard(number)

    def following(self, after_id: int) -> Iterator[tuple[int, Message]]:
        """Every message whose id is above `after_id`, by rising id. Nothing may be written meanwhile."""
        numbers = sorted(self._segments)
        for number in numbers[bisect_left(numbers, after_id >> SEGMENT_BITS) :]:
            segment = self._segments[number]
            for message_id in sorted(segment):
                if message_id > after_id:
                    yield message_id, segment[message_id]

    def copy(self) -> "MessageTable":
        """A copy that later writes to this table do not reach, nor the other way round."""
        twin = MessageTable()
        twin._segments = dict(self._segments)
        self._owned = set()
        return twin

    def items(self) -> Iterator[tuple[int, Message]]:
        """Every message by rising id. Nothing may be written meanwhile."""
        for number in sorted(self._segments):
            segment = self._segments[number]
            for message_id in sorted(segment):
                yield message_id, segment[message_id]
