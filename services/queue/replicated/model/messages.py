"""The message record, and the consumers that have messages in flight.

A `Message` is immutable. A state change stores a new record, so a snapshot can keep the old record.

`Message` has `gc=False`, because a million tracked objects would pause the event loop for many milliseconds at each
full garbage collection. This is safe, because the record is never part of a reference cycle.

The messages in flight at one consumer share one `Consumer` object, which exists only as long as such messages exist.
A replica that loads a snapshot can therefore rebuild exactly the same consumers from the messages alone.

Times are in cluster time (the clock that the leader writes into each log entry), unless stated otherwise.
"""

from enum import IntEnum
from typing import Any, Literal

import msgspec

from mufakat_server.raft.payload_refs import PayloadRef

from .details import NO_DETAILS, Details
from .jobs import NO_JOB, Job
from .limits import CONSUMERS_MAX, LARGE_PAYLOAD_BYTES, MESSAGE_OVERHEAD_BYTES

#: The `expires_ms` of a message that never expires, even if its queue has a `message_ttl`.
ENDLESS_MS = 1 << 52
#: The `expires_ms` of a message that was cancelled in flight. It counts as expired, but can still be acknowledged.
CANCELLED_MS = -1
#: A message can be delayed until a date (`not_before`). Its `due_ms` is then this offset plus the date in Unix ms.
#: Cluster time never gets that high. The leader ends such a delay when its wall clock reaches the date.
DATED_MS = ENDLESS_MS


#: A message id and its record.
type Found = tuple[int, Message]


class State(IntEnum):
    """The state of a message. Snapshots store the numbers, so never reuse a number."""

    READY = 0
    DELAYED = 1
    IN_FLIGHT = 2
    DEAD = 3
    #: A final message that waits for its batch.
    WAITING = 4
    #: The other states are those of *records*: the job has ended, and is remembered until `due_ms`.
    DONE = 5
    CANCELLED = 6
    EXPIRED = 7
    PURGED = 8
    SKIPPED = 9
    #: The record of a dead letter that was removed.
    BURIED = 10


#: Plain integers for the hot path, because comparing enum members is several times slower.
READY, DELAYED, IN_FLIGHT, DEAD, WAITING, DONE, CANCELLED, EXPIRED, PURGED, SKIPPED, BURIED = map(int, State)
RECORD_STATES = tuple(range(DONE, BURIED + 1))
#: The `Message.outcome` of a job that is ready, delayed or in flight.
UNFINISHED = READY

#: Why a message leaves the store. "dropped": the dead letters have exceeded a limit. "deleted": its queue is deleted.
Exit = Literal["acknowledged", "popped", "cancelled", "purged", "expired", "skipped", "dropped", "deleted"]


class Consumer(msgspec.Struct, gc=False, eq=False):
    """A consumer, as `queue.peek` shows it to operators. Only `in_flight` changes."""

    #: The name that the consumer gave, or else its address.
    name: str
    #: The node that the consumer called.
    node: str
    #: Number of unacknowledged messages.
    in_flight: int = 0


class Consumers:
    def __init__(self) -> None:
        self._known: dict[tuple[str, str], Consumer] = {}

    def __len__(self) -> int:
        return len(self._known)

    def named(self, name: str, node: str) -> Consumer | None:
        """Returns the `Consumer` to store in delivered messages, or None if `CONSUMERS_MAX` is reached."""
        consumer = self._known.get((name, node))
        if consumer is None and len(self._known) < CONSUMERS_MAX:
            return Consumer(name, node)
        return consumer

    def add_message(self, consumer: Consumer, count: int = 1) -> None:
        if not consumer.in_flight:
            self._known[consumer.name, consumer.node] = consumer
        consumer.in_flight += count

    def remove_message(self, consumer: Consumer) -> None:
        consumer.in_flight -= 1
        if not consumer.in_flight:
            del self._known[consumer.name, consumer.node]


#: Shared by the delayed messages that have no other details, to save memory.
NOT_ARRIVED = NO_DETAILS.changed(arrived_ms=ENDLESS_MS)
#: After this many deliveries in a row that end in a timeout or disconnect, a message is *suspect*: it may be
#: crashing its consumers. A consumer processes a suspect message alone, without other messages. If this limit were
#: 1, any crash of a consumer's host would make harmless messages suspect.
SUSPECT_UNANSWERED = 2
#: Shared `Details` objects, one per value of `unanswered`. They save memory if a message has no other details.
_ONLY_UNANSWERED = (None, *(NO_DETAILS.changed(unanswered=count + 1) for count in range(SUSPECT_UNANSWERED)))


class Message(msgspec.Struct, frozen=True, gc=False):
    """An immutable message record. Times are cluster time in milliseconds, and 0 means not set."""

    #: Name of the queue. This is the same string object as `Queue.name`.
    queue: str
    #: JSON text, or its reference if this node keeps it on disk. `apply` may use only its length.
    payload: bytes | PayloadRef
    priority: int
    enqueued_ms: int
    #: End of the message's own TTL. If 0, the `message_ttl` of the queue applies (`Queue.expires_ms`).
    expires_ms: int
    #: A value of `State`.
    state: int
    #: End of the delay, of the visibility timeout or of a record. A value above `DATED_MS` encodes a wall clock date.
    due_ms: int
    #: Identifies the latest delivery. 0 if there was none since the message was enqueued, left the dead letters,
    #: or became ready after a snooze.
    receipt: int
    deliveries: int
    #: The consumer that has the message. None if the message is not in flight or the consumer is unknown.
    consumer: Consumer | None = None
    details: Details | None = None

    @property
    def deadline_ms(self) -> int:
        """The next deadline of the message (end of its visibility timeout, delay, own TTL or `keep`), or 0."""
        if self.state == IN_FLIGHT:
            return self.due_ms
        if self.state == READY or self.due_ms > DATED_MS:
            return self.expires_ms if self.expires_ms < ENDLESS_MS else 0
        if self.state == DELAYED:
            return min(self.due_ms, self.expires_ms) if self.expires_ms else self.due_ms
        return self.due_ms if self.state > WAITING else 0

    @property
    def is_cancelled(self) -> bool:
        """True if the message was cancelled in flight. Its consumer should stop, and there is no redelivery."""
        return self.expires_ms == CANCELLED_MS

    @property
    def is_dead_letter(self) -> bool:
        """True if the message came to its queue as a dead letter of another one. A move or a redrive ends that.

        Such a message has arrived at the time of its failure. Older log versions recorded nothing else about it.
        """
        details = self.details or NO_DETAILS
        if details.is_dead_letter is not None:
            return details.is_dead_letter
        return details.source != "" and details.failure is not None and details.failure.at_ms == details.arrived_ms

    @property
    def is_forwarded(self) -> bool:
        """Like `is_dead_letter`, but it stays true after a failure and a redrive in the dead-letter queue."""
        details = self.details
        return details is not None and details.source != "" and (details.cause is not None or self.is_dead_letter)

    @property
    def cause(self) -> str:
        """Why the job of a forwarded dead letter has failed in its source queue, or "" if that is unknown."""
        details = self.details or NO_DETAILS
        if details.cause is not None:
            return details.cause
        return "" if details.failure is None else details.failure.text

    @property
    def died_ms(self) -> int:
        """The time at which a dead letter has failed, or has arrived in its dead-letter queue."""
        details = self.details or NO_DETAILS
        return details.died_ms or (details.arrived_ms if self.is_forwarded else details.since_ms) or self.enqueued_ms

    @property
    def is_record(self) -> bool:
        return self.state > WAITING

    @property
    def outcome(self) -> int:
        """The state of the job: `UNFINISHED`, `WAITING`, `DEAD`, or a state of records other than `BURIED`."""
        if self.state >= DEAD:
            return DEAD if self.state == BURIED else self.state
        return DEAD if self.is_forwarded else UNFINISHED

    @property
    def job(self) -> Job | None:
        return None if self.details is None else self.details.job

    def with_job(self, **changes: Any) -> Message:
        return self.with_details(job=msgspec.structs.replace(self.job or NO_JOB, **changes))

    @property
    def has_started(self) -> bool:
        """True if the job of a ready or delayed message has run, and has not asked for a snooze or a hold since.
        Such a job may be half done. Only a message with its own TTL records all such runs."""
        details = self.details or NO_DETAILS
        return details.has_started or (self.deliveries > 0 and not details.snoozed_ms)

    @property
    def counted_bytes(self) -> int:
        """The size that counts towards the byte limits of the queue and of the Raft group."""
        size = MESSAGE_OVERHEAD_BYTES + len(self.payload)
        return size if self.details is None else size + self.details.sizes()[0]

    @property
    def large_bytes(self) -> int:
        """The size of the payload if it is large, and otherwise 0."""
        size = len(self.payload)
        return size if size >= LARGE_PAYLOAD_BYTES else 0

    @property
    def content_bytes(self) -> int:
        return len(self.payload) if self.details is None else len(self.payload) + len(self.details.headers)

    @property
    def group(self) -> str:
        return "" if self.details is None else self.details.group

    @property
    def reserved_id(self) -> str:
        """The `dedup_id` that the message reserves in its current state, or ""."""
        details = self.details
        if details is None or self.state >= DEAD or (self.state == IN_FLIGHT and details.until_started):
            return ""
        return details.reserved_id

    @property
    def since_ms(self) -> int:
        return 0 if self.details is None else self.details.since_ms

    @property
    def ready_ms(self) -> int:
        """The time since which a ready message has waited for a consumer. A delay is not waiting time."""
        details = self.details or NO_DETAILS
        return details.since_ms or details.arrived_ms or self.enqueued_ms

    def snoozed_for_ms(self, now_ms: int) -> int:
        """Returns the time from `Details.snoozed_ms`, which must be set, to the end of the latest snooze. So a
        message that was snoozed once and then waits in a backlog does not look stuck."""
        assert self.details is not None, "the message was snoozed"
        return (now_ms if self.state == DELAYED else self.details.since_ms) - self.details.snoozed_ms

    def position(self, message_id: int) -> int:
        """Returns the sort key within the message group."""
        return (self.details and self.details.position) or message_id

    def serial(self, message_id: int) -> int:
        """Returns the number that decides whether a purge, redrive or delete affects the message."""
        return message_id if self.details is None else self.details.serial or message_id

    def is_stamped_after(self, stamp: int | None) -> bool:
        """Returns True if the message has entered its queue or state after `stamp`. None stands for the present."""
        return stamp is not None and self.details is not None and self.details.stamp > stamp

    def moved(
        self, state: int, due_ms: int, receipt: int, deliveries: int, consumer: Consumer | None = None
    ) -> Message:
        """Returns a copy in another state. The previous consumer is not kept."""
        return Message(
            self.queue,
            self.payload,
            self.priority,
            self.enqueued_ms,
            self.expires_ms,
            state,
            due_ms,
            receipt,
            deliveries,
            consumer,
            self.details,
        )

    def first_delivered(self, wall_ms: int) -> Message:
        """Returns a copy with `wall_ms` as the time of first delivery. A redelivery keeps an existing time."""
        details = self.details or NO_DETAILS
        if details.first_ms and self.deliveries > 1:
            return self
        return msgspec.structs.replace(self, details=details.changed(first_ms=wall_ms))

    def with_unanswered(self, count: int) -> Message:
        if self.details is None or self.details in _ONLY_UNANSWERED:
            return msgspec.structs.replace(self, details=_ONLY_UNANSWERED[count])
        return self.with_details(unanswered=count)

    def with_details(self, **changes: Any) -> Message:
        details = (self.details or NO_DETAILS).changed(**changes)
        return msgspec.structs.replace(self, details=NOT_ARRIVED if details == NOT_ARRIVED else details)

    @property
    def is_last_attempt(self) -> bool:
        """True if the consumer marked the current delivery as the last attempt."""
        return self.details is not None and 0 < self.details.last_attempt_receipt == self.receipt

    @property
    def is_interrupted(self) -> bool:
        """True if the consumer marked the current delivery as interrupted."""
        return self.details is not None and 0 < self.details.interrupted_receipt == self.receipt


def new_message(
    queue: str,
    now_ms: int,
    payload: bytes | PayloadRef,
    priority: int,
    delay_ms: int,
    ttl_ms: int,
    details: Details | None = None,
) -> Message:
    """Returns a message that is enqueued at `now_ms`. Pass 0 for no delay or no TTL."""
    return Message(
        queue,
        payload,
        priority,
        now_ms,
        now_ms + ttl_ms if ttl_ms else 0,
        DELAYED if delay_ms else READY,
        now_ms + delay_ms if delay_ms else 0,
        0,
        0,
        None,
        details,
    )
