"""The *details* of a message: the optional fields that most messages do not have.

A message has only a few of these fields, and a record with all of them would take 160 bytes. So each combination of
fields has its own subclass, its *shape*. It stores the fields that differ from their defaults, and inherits the rest.
Equal details have the same shape.
"""

from collections.abc import Callable
from functools import cache, lru_cache
from operator import attrgetter
from typing import Any, ClassVar, cast

import msgspec
from msgspec.structs import asdict

from mufakat_server.services.base.replicated.limits import text_bytes

from .jobs import Job
from .limits import (
    BUCKET_OVERHEAD_BYTES,
    CAUSE_OVERHEAD_BYTES,
    DEDUP_ID_OVERHEAD_BYTES,
    DETAILS_OVERHEAD_BYTES,
    FAILURE_BYTES_MIN,
    GROUP_OVERHEAD_BYTES,
    SHORT_REASON_BYTES,
    STAMP_BYTES_MIN,
)

#: Returns an equal text that was passed recently, so that the failures of one cause share their texts.
shared = lru_cache(1024)(str)


class Failure(msgspec.Struct, frozen=True, gc=False):
    """A delivery that ended without an ack. Snapshots store the fields in this order."""

    #: Cluster time of the failure.
    at_ms: int
    #: The name of the consumer and the node that it called. Empty if unknown.
    consumer: str = ""
    node: str = ""
    #: The reason that the consumer gave, if any.
    reason: str = ""
    #: True if the visibility timeout expired.
    is_late: bool = False

    @property
    def text(self) -> str:
        """The reason for users, or "" if none is known. Dead letters store it after `TTL_REASON`."""
        return self.reason or ("it was not acknowledged in time" if self.is_late else "")


class Details(msgspec.Struct, frozen=True, gc=False):
    """The defaults of all fields, in the order of snapshots. Create details with `NO_DETAILS.changed`."""

    #: The message group. Its messages are delivered one at a time.
    group: ClassVar[str] = ""
    #: An id that blocks duplicates until this message is done. Ids that block for a fixed time are not stored here.
    dedup_id: ClassVar[str] = ""
    #: The last failure. It is recorded only if it has a reason or the message becomes a dead letter.
    failure: ClassVar[Failure | None] = None
    #: A JSON object, or empty if the message has no headers.
    headers: ClassVar[bytes] = b""
    #: The queue in which the message became a dead letter.
    source: ClassVar[str] = ""
    #: Wall clock time of the first delivery, or 0. Recorded only if the dequeue command carries that time.
    first_ms: ClassVar[int] = 0
    #: The position in the message group; 0 means that the message id is the position. A requeued dead letter, or a
    #: message moved from another queue, must come last. So its position is the next unused message id.
    position: ClassVar[int] = 0
    #: If true, the message blocks later messages of its message group even during its initial delay.
    keeps_position: ClassVar[bool] = False
    #: Number of consecutive deliveries that ended by a timeout or disconnect, up to `SUSPECT_UNANSWERED`.
    unanswered: ClassVar[int] = 0
    #: The start of the queue's `message_ttl`: the end of the initial delay, a redrive, or the move to a dead-letter
    #: queue. 0 means the enqueue time, and `ENDLESS_MS` that the initial delay has not ended.
    arrived_ms: ClassVar[int] = 0
    #: The end of the latest delay. For a dead letter, the start of `dead_ttl`. 0 if not set.
    since_ms: ClassVar[int] = 0
    #: The receipt of the delivery that its consumer marked as the last attempt, or 0.
    last_attempt_receipt: ClassVar[int] = 0
    #: If not 0, sweeps compare this number instead of the id (see `storage.cutoffs`).
    serial: ClassVar[int] = 0
    #: If true, the `dedup_id` is not reserved while the message is in flight.
    until_started: ClassVar[bool] = False
    #: The value of `Message.is_dead_letter`, if `failure` no longer shows it.
    is_dead_letter: ClassVar[bool | None] = None
    #: The time of the first snooze or hold since the last failed attempt, or 0.
    snoozed_ms: ClassVar[int] = 0
    #: Orders the message's last change of its queue or state among all such changes (`storage.preconditions`).
    stamp: ClassVar[int] = 0
    #: True if a message with its own TTL has started, but `deliveries` may not show it: after a drain or a move.
    has_started: ClassVar[bool] = False
    #: The reason of a forwarded dead letter, once a failure in its dead-letter queue has replaced `failure`.
    cause: ClassVar[str | None] = None
    #: The value of `Message.died_ms`, if a `cause` or a record has replaced the other times. Otherwise 0.
    died_ms: ClassVar[int] = 0
    job: ClassVar[Job | None] = None
    #: The receipt of the delivery that its consumer marked as interrupted, or 0.
    interrupted_receipt: ClassVar[int] = 0

    def sent(self, **changes: Any) -> Details:
        """Returns the details that the sender has given, which a message keeps when it is moved or redriven."""
        given = {"group": self.group, "dedup_id": self.dedup_id, "headers": self.headers, "job": self.job}
        return NO_DETAILS.changed(**(given | changes), until_started=self.until_started)

    def changed(self, **changes: Any) -> Details:
        fields = asdict(self) | changes
        for name, value in changes.items():
            if value == DEFAULTS[name]:
                del fields[name]
        return shape_of(*fields)(**fields)

    @property
    def reserved_id(self) -> str:
        """The `dedup_id` that the message reserves in its queue. A dead letter from another queue reserves no id."""
        return "" if self.source else self.dedup_id

    @property
    def counted_bytes(self) -> int:
        """The bytes that these details add to the message's size, as counted for the byte limits."""
        return self.sizes()[0]

    def sizes(self) -> tuple[int, int, int, int]:
        """Returns four sizes:

        - `counted_bytes`.
        - The *history*, which is the part of them that was added after the send. `GROWTH_BYTES` covers it.
        - A lower bound for the allocated part of `GROWTH_BYTES`.
        - The size of a bucket for the message group, or 0.
        """
        size = bucket = 0
        if self.group:
            name_bytes = text_bytes(self.group)
            size, bucket = GROUP_OVERHEAD_BYTES + name_bytes, BUCKET_OVERHEAD_BYTES + name_bytes
        history, grown = text_bytes(self.source) if self.source else 0, STAMP_BYTES_MIN if self.stamp else 0
        if self.headers:
            size += DETAILS_OVERHEAD_BYTES + len(self.headers)
        elif self.source or self.first_ms:
            history += DETAILS_OVERHEAD_BYTES
        if self.dedup_id:
            size += DEDUP_ID_OVERHEAD_BYTES + text_bytes(self.dedup_id)
        if self.job is not None:
            size += self.job.counted_bytes
        if self.cause is not None:
            size += CAUSE_OVERHEAD_BYTES + text_bytes(self.cause)
        if (failure := self.failure) is not None:
            reason_bytes = text_bytes(failure.reason)
            excess = reason_bytes - SHORT_REASON_BYTES if reason_bytes > SHORT_REASON_BYTES else 0
            size, grown = size + excess, grown + FAILURE_BYTES_MIN
            history += text_bytes(failure.consumer) + reason_bytes - excess
        return size + history, history, grown, bucket


#: By field name, in the order of snapshots.
DEFAULTS: dict[str, Any] = {name: getattr(Details, name) for name in Details.__annotations__}
#: Returns the values of all fields, in that order.
all_fields = attrgetter(*DEFAULTS)


@cache
def shape_of(*names: str) -> Callable[..., Details]:
    """Returns the class for these fields. None of them may get its default as its value."""
    if names != (ordered := tuple([name for name in DEFAULTS if name in names])):
        return shape_of(*ordered)
    return cast(type[Details], msgspec.defstruct("Details", names, bases=(Details,)))


NO_DETAILS = shape_of()()
#: Takes the name of a message group. It is faster than `changed`, and returns the same.
OnlyGroup = shape_of("group")
