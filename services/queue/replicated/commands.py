"""What can be said to the replicated queues. Pure data: the meaning is in `machine`.

Every command is on disk under its `OP` with its fields in this order: a field is only ever added at the end and
with a default, and an `OP` is never reused. Times are milliseconds, message ids are the machine's whole
numbers (HTTP shows them as decimal strings), payloads are the JSON text as bytes and are never looked into.

A field that is added stands in `ADDED`, too, so that an `Idempotency-Key` from before the upgrade still fits its
request.

A receipt names one delivery of one message. Where it is optional, None means "whichever delivery is current".
"""

from typing import Any, ClassVar

from msgspec import Struct

#: What few messages are put in with: their group and `dedup_id`, whether that is taken until they are done (else it
#: is for the window of the queue), and their headers.
More = tuple[str, str, bool, bytes]


#: The first fields of an `Enqueue`.
NewFields = tuple[str, bytes, int, int, int]


class Enqueue(Struct, frozen=True):
    """Put one message into a queue, which comes into being if need be."""

    OP: ClassVar[str] = "enq"
    ADDED: ClassVar[dict[str, Any]] = {"group": "", "dedup_id": "", "until_done": False, "headers": b"", "date_ms": 0}
    FIELDS_SINCE: ClassVar[dict[str, int]] = dict.fromkeys(ADDED, 7) | {"date_ms": 8}
    queue: str
    payload: bytes
    #: 0 to 9, higher first.
    priority: int = 0
    #: Not delivered before this has passed; 0 is at once.
    delay_ms: int = 0
    #: Dropped if not delivered for good by then; 0 is the queue's own `message_ttl`.
    ttl_ms: int = 0
    #: As in `More`.
    group: str = ""
    dedup_id: str = ""
    until_done: bool = False
    headers: bytes = b""
    #: Replaces `delay_ms`: the message is delayed until a `ReachDate` has this date, in ms since 1970. 0: none.
    date_ms: int = 0


class EnqueueBatch(Struct, frozen=True):
    """Put many messages in, all or none."""

    OP: ClassVar[str] = "enq_batch"
    ADDED: ClassVar[dict[str, Any]] = {"more": (), "begins": True, "dates_ms": ()}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"more": 7, "begins": 7, "dates_ms": 8}
    messages: tuple[NewFields, ...]
    #: The others of each, where any of these messages has them.
    more: tuple[More, ...] = ()
    #: False: refuse where there is no such queue.
    begins: bool = True
    #: The `date_ms` of each message; empty if no message has one.
    dates_ms: tuple[int, ...] = ()


class ReachDate(Struct, frozen=True):
    """The wall clock of the leader shows this time. Ends the delay of up to `DUE_ALONE_MAX` messages with a date up
    to it. The reading is not stored, so a clock that was ahead has no effect on later messages."""

    OP: ClassVar[str] = "reach_date"
    SINCE: ClassVar[int] = 8
    #: Milliseconds since 1970.
    wall_ms: int


class Dequeue(Struct, frozen=True):
    """Deliver up to `max` messages; each is hidden until acknowledged, returned or `visibility_ms` later."""

    OP: ClassVar[str] = "deq"
    ADDED: ClassVar[dict[str, Any]] = {"consumer": "", "node": "", "several": False, "wall_ms": 0}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"consumer": 3, "node": 3, "several": 7, "wall_ms": 7}
    queue: str
    max: int = 1
    #: 0 is the queue's own.
    visibility_ms: int = 0
    #: The consumer waits where nothing is there: the answer is then `{"waiting": True}`, which is no outcome yet.
    waits: bool = False
    #: Who takes them, and the node that it asks; empty where that is not told.
    consumer: str = ""
    node: str = ""
    #: Where there is room for more than one message of each group, more of them come, in order.
    several: bool = False
    #: What the node's clock says, where the consumer wants to know when a message was first delivered: the message
    #: keeps it (`Details.first_ms`). 0: nobody wants to.
    wall_ms: int = 0


class Pop(Struct, frozen=True):
    """Deliver one message and acknowledge it in the same step."""

    OP: ClassVar[str] = "pop"
    queue: str
    #: As in `Dequeue`.
    waits: bool = False


class Ack(Struct, frozen=True):
    """The consumer is done: the message is gone for good."""

    OP: ClassVar[str] = "ack"
    msg_id: int
    receipt: str | None = None


class AckBatch(Struct, frozen=True):
    """Acknowledge many messages, each on its own merits."""

    OP: ClassVar[str] = "ack_batch"
    #: `(msg_id, receipt)` each.
    messages: tuple[tuple[int, str | None], ...]


class AckThen(Struct, frozen=True):
    """The consumer is done, and puts in what is to be done next: both, or neither."""

    OP: ClassVar[str] = "ack_then"
    SINCE: ClassVar[int] = 7
    ADDED: ClassVar[dict[str, Any]] = {"dates_ms": ()}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"dates_ms": 8}
    msg_id: int
    receipt: str | None
    #: As in `EnqueueBatch`.
    messages: tuple[NewFields, ...]
    more: tuple[More, ...] = ()
    dates_ms: tuple[int, ...] = ()


class Nack(Struct, frozen=True):
    """The consumer gives a message back; it returns to the front, after `delay_ms` or the pause of its queue."""

    OP: ClassVar[str] = "nack"
    ADDED: ClassVar[dict[str, Any]] = {"reason": ""}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"reason": 7}
    msg_id: int
    receipt: str | None = None
    delay_ms: int = 0
    #: True where the delivery never reached a consumer: it then does not count towards `max_deliveries`.
    unseen: bool = False
    #: For people who look at the message.
    reason: str = ""


class GiveBack(Struct, frozen=True):
    """Deliveries whose consumers have gone: as many `Nack`, with `unseen` unless the consumers had seen them."""

    OP: ClassVar[str] = "give_back"
    SINCE: ClassVar[int] = 1
    ADDED: ClassVar[dict[str, Any]] = {"seen": False, "due_ms": ()}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"seen": 2, "due_ms": 4}
    #: `(msg_id, receipt)` each.
    deliveries: tuple[tuple[int, str], ...]
    seen: bool = False
    #: When the visibility of each ends, where that matters: one that was extended since stays with its consumer, who
    #: goes on through another connection.
    due_ms: tuple[int, ...] = ()


class Extend(Struct, frozen=True):
    """The consumer needs longer: the message stays hidden until `visibility_ms` from now."""

    OP: ClassVar[str] = "extend"
    msg_id: int
    receipt: str | None = None
    visibility_ms: int = 0


class Reject(Struct, frozen=True):
    """The consumer can do nothing with it: to the dead letters at once."""

    OP: ClassVar[str] = "reject"
    ADDED: ClassVar[dict[str, Any]] = {"reason": ""}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"reason": 7}
    msg_id: int
    receipt: str | None = None
    reason: str = ""


class Cancel(Struct, frozen=True):
    """Nobody is to get these messages any more. One that a consumer has ends with its delivery, however that ends."""

    OP: ClassVar[str] = "cancel"
    SINCE: ClassVar[int] = 7
    msg_ids: tuple[int, ...]


class Configure(Struct, frozen=True):
    """Change settings of one queue, which comes into being if need be; None leaves a setting as it is."""

    OP: ClassVar[str] = "config"
    FIELDS_SINCE: ClassVar[dict[str, int]] = {
        "max_dead": 1, "max_dead_bytes": 1, "dead_ttl_ms": 1,
        "retry_ms": 7, "retry_factor": 7, "retry_ms_max": 7, "dedup_window_ms": 7,
        "dead_letter_queue": 7, "labels": 7, "begins": 7,
    }  # fmt: skip
    ADDED: ClassVar[dict[str, Any]] = dict.fromkeys(FIELDS_SINCE)
    queue: str
    visibility_ms: int | None = None
    max_deliveries: int | None = None
    max_messages: int | None = None
    max_bytes: int | None = None
    message_ttl_ms: int | None = None
    paused: bool | None = None
    max_dead: int | None = None
    max_dead_bytes: int | None = None
    dead_ttl_ms: int | None = None
    retry_ms: int | None = None
    retry_factor: float | None = None
    retry_ms_max: int | None = None
    dedup_window_ms: int | None = None
    #: It comes into being if need be. Empty: none.
    dead_letter_queue: str | None = None
    #: Names and texts; those that are not named stay, and None takes one away.
    labels: tuple[tuple[str, str | None], ...] | None = None
    #: True: refuse where there is such a queue already. False: refuse where there is none.
    begins: bool | None = None


class ChangeDelay(Struct, frozen=True):
    """Give the messages that are still in an initial delay of `old_ms` a delay of `new_ms`, counted from their send.
    One entry checks `DUE_ALONE_MAX` messages at most."""

    OP: ClassVar[str] = "change_delay"
    SINCE: ClassVar[int] = 8
    queue: str
    old_ms: int
    new_ms: int
    #: As in `Purge`.
    before_id: int = 0
    after_id: int = 0


class Redrive(Struct, frozen=True):
    """Put dead letters, at most `SWEEP_PER_ENTRY_MAX`, back into their queue as if they were new."""

    OP: ClassVar[str] = "redrive"
    ADDED: ClassVar[dict[str, Any]] = {"ids": ()}
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"ids": 3}
    queue: str
    #: Only messages with a lower id; 0 is all there are now.
    before_id: int = 0
    #: Only these, where any are named: `SWEEP_PER_ENTRY_MAX` at most.
    ids: tuple[int, ...] = ()


class Purge(Struct, frozen=True):
    """Drop what a queue holds in some states, at most `SWEEP_PER_ENTRY_MAX` messages."""

    OP: ClassVar[str] = "purge"
    SINCE: ClassVar[int] = 1
    queue: str
    #: Numbers of `State`.
    states: tuple[int, ...]
    #: Only messages with a lower id; 0 is all there are now.
    before_id: int = 0
    #: Messages up to this id were looked at by the entries before.
    after_id: int = 0


class Delete(Struct, frozen=True):
    """Drop all that a queue holds, as a purge does, and with the last of it the queue: settings and counters."""

    OP: ClassVar[str] = "delete"
    SINCE: ClassVar[int] = 1
    queue: str
    #: Also where messages are with consumers.
    force: bool = False
    #: As in `Purge`.
    before_id: int = 0
    after_id: int = 0
