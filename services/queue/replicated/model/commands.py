"""Log commands of the queue service, by the rules of `Command`. The module `handlers` says where each is applied.

Times are in milliseconds. Message ids are integers (decimal strings in the API). Payloads are JSON text and are
never parsed. A receipt identifies one delivery of a message; None means the current delivery.
"""

from collections.abc import Sequence
from itertools import starmap
from operator import attrgetter
from typing import ClassVar

from msgspec.structs import replace

from mufakat_server.common.wire import Packed
from mufakat_server.services.base.replicated.command import Command, CommandResult, Description
from mufakat_server.services.base.replicated.subjects import numbered, public

from .jobs import Returned, Tracking
from .queue_sets import QueueSet, Source
from .results import (
    AckBatchResult,
    CancelResult,
    DequeueResult,
    EnqueueBatchResult,
    EnqueueResult,
    ExtendResult,
    NackResult,
    SweepResult,
)

#: A batch stores each message as two rows with fields of an `Enqueue`. Read them with `messages_of`.
NewFields = tuple[str, bytes, int, int, int]
More = tuple[str, str, bool, bytes]
_new_fields = attrgetter("queue", "payload", "priority", "delay_ms", "ttl_ms")
_more = attrgetter("group", "dedup_id", "until_done", "headers")
_until_started = attrgetter("until_started")
_tracking = attrgetter("tracking")
_NO_MORE: More = ("", "", False, b"")


class Enqueue(Command[EnqueueResult], frozen=True):
    """Enqueues one message. Creates the queue if necessary."""

    OP = "enq"
    DESCRIPTION = Description("queue.enq", "queue")
    FIELDS_SINCE: ClassVar = {
        "group": 7, "dedup_id": 7, "until_done": 7, "headers": 7, "date_ms": 8, "until_started": 21, "tracking": 25,
    }  # fmt: skip
    queue: str
    payload: bytes
    #: 0 to 9, higher first.
    priority: int = 0
    #: Time until the message becomes ready. 0 means immediately.
    delay_ms: int = 0
    #: Time until the message expires. 0 means the `message_ttl` of the queue.
    ttl_ms: int = 0
    group: str = ""
    #: Duplicates are dropped for a time that the queue sets, or with `until_done` until this message is done or dead.
    dedup_id: str = ""
    until_done: bool = False
    headers: bytes = b""
    #: If not 0, the message is delayed until the leader's clock reaches this Unix time. `delay_ms` is then ignored.
    date_ms: int = 0
    #: Only with `until_done`: duplicates are not dropped while this message is in flight.
    until_started: bool = False
    tracking: Tracking | None = None


class EnqueueBatch(Command[EnqueueBatchResult], frozen=True):
    """Enqueues several messages atomically."""

    OP = "enq_batch"
    DESCRIPTION = Description("queue.enq_batch", "messages")
    FIELDS_SINCE: ClassVar = {"more": 7, "begins": 7, "dates_ms": 8, "until_started": 21, "tracking": 25}
    messages: tuple[NewFields, ...]
    #: The optional fields of each message. Empty if no message has any.
    more: tuple[More, ...] = ()
    #: If false, a missing queue is an error and is not created.
    begins: bool = True
    #: The `date_ms` of each message. Empty if no message has a date.
    dates_ms: tuple[int, ...] = ()
    #: The `until_started` of each message. Empty if it is false for all.
    until_started: tuple[bool, ...] = ()
    #: The `tracking` of each message. Empty if it is None for all.
    tracking: tuple[Tracking | None, ...] = ()


class ReachDate(Command[CommandResult], frozen=True):
    """Reports the leader's wall clock. A limited number of messages whose `date_ms` has passed become ready.

    The state machine does not remember this time, so a wrong clock cannot make later messages ready too early.
    """

    OP = "reach_date"
    DESCRIPTION = Description("queue.release_due_messages")
    SINCE = 8
    #: Unix time in milliseconds.
    wall_ms: int


class ReportDisk(Command[CommandResult], frozen=True):
    """Has no effect. A node uses it to wait for the earlier entries, before it rejects a send for lack of space."""

    OP = "report_disk"
    DESCRIPTION = Description("queue.report_disk", "node", public)
    SINCE = 14
    #: Unused. Only stored entries before log version 20 name a node, and say whether its disk is short.
    node: str
    is_short: bool


class Dequeue(Command[DequeueResult], frozen=True):
    """Delivers up to `max` messages. Each stays hidden until an ack, a nack or the end of `visibility_ms`."""

    OP = "deq"
    DESCRIPTION = Description("queue.deq", "queue")
    FIELDS_SINCE: ClassVar = {"consumer": 3, "node": 3, "several": 7, "wall_ms": 7}
    WAKES_RETRIES = True
    queue: str
    max: int = 1
    #: 0 means the visibility timeout of the queue.
    visibility_ms: int = 0
    #: True for a long poll. An empty queue then gives the result `{"waiting": True}`, and the node tries again later.
    waits: bool = False
    #: The name of the consumer and the node that it called. Empty if unknown.
    consumer: str = ""
    node: str = ""
    #: If true, the result may have several messages per message group, in order. Otherwise at most one per group.
    several: bool = False
    #: The node's wall clock. Unless it is 0, a message stores it as the time of its first delivery.
    wall_ms: int = 0


class Receive(Dequeue, frozen=True):
    """A `Dequeue` with the rules of Amazon SQS; see the module `dequeuing`."""

    OP = "receive"
    DESCRIPTION = Description("queue.receive", "queue")
    SINCE = 8


class DequeueFromSet(Command[DequeueResult], frozen=True):
    """A `Dequeue` from a set of queues (`queue_sets`). The module `turns` chooses the queue of each message."""

    OP = "deq_set"
    DESCRIPTION = Description("queue.deq")
    SINCE = 18
    WAKES_RETRIES = True
    #: The fields of a `QueueSet`. The log omits the names of a stored list.
    key: str | bytes
    names: Sequence[str] = ()
    is_strict: bool = False
    #: See `Dequeue`.
    max: int = 1
    visibility_ms: int = 0
    waits: bool = False
    consumer: str = ""
    node: str = ""
    several: bool = False

    @property
    def members(self) -> QueueSet:
        return QueueSet(self.key, self.names, self.is_strict)


class Pop(Command[DequeueResult], frozen=True):
    """Delivers one message and acknowledges it in the same step."""

    OP = "pop"
    DESCRIPTION = Description("queue.pop", "queue")
    WAKES_RETRIES = True
    queue: str
    #: See `Dequeue.waits`.
    waits: bool = False


#: The commands that deliver messages.
Take = Dequeue | DequeueFromSet | Pop


def source_of(command: Take) -> Source:
    return command.members if isinstance(command, DequeueFromSet) else command.queue


class Ack(Command[CommandResult], frozen=True):
    """Acknowledges a message, which removes it."""

    OP = "ack"
    DESCRIPTION = Description("queue.ack", "msg_id", numbered("message"))
    FIELDS_SINCE: ClassVar = {"returned": 25}
    msg_id: int
    receipt: str | None = None
    returned: Returned | None = None


class AckBatch(Command[AckBatchResult], frozen=True):
    """Acknowledges several messages. Each succeeds or fails separately."""

    OP = "ack_batch"
    DESCRIPTION = Description("queue.ack_batch", "messages", numbered("message"))
    FIELDS_SINCE: ClassVar = {"returned": 25}
    #: Pairs of `(msg_id, receipt)`.
    messages: tuple[tuple[int, str | None], ...]
    #: The `returned` of each message. Empty if it is None for all.
    returned: tuple[Returned | None, ...] = ()


class AckThen(Command[EnqueueBatchResult], frozen=True):
    """Acknowledges a message and enqueues follow-up messages atomically. A cancelled message is only removed."""

    OP = "ack_then"
    DESCRIPTION = Description("queue.ack", "msg_id", numbered("message"))
    SINCE = 7
    FIELDS_SINCE: ClassVar = {"dates_ms": 8, "until_started": 21, "tracking": 25, "returned": 25}
    msg_id: int
    receipt: str | None
    #: See `EnqueueBatch`.
    messages: tuple[NewFields, ...]
    more: tuple[More, ...] = ()
    dates_ms: tuple[int, ...] = ()
    until_started: tuple[bool, ...] = ()
    tracking: tuple[Tracking | None, ...] = ()
    returned: Returned | None = None


Send = Enqueue | EnqueueBatch | AckThen


def messages_of(command: Send) -> list[Enqueue]:
    """Returns each new message as the command that would enqueue it alone."""
    if isinstance(command, Enqueue):
        return [command]
    if not command.more and not command.dates_ms and not command.tracking:
        return [*starmap(Enqueue, command.messages)]
    count = len(command.messages)
    rows = zip(
        command.messages,
        command.more or (_NO_MORE,) * count,
        command.dates_ms or (0,) * count,
        command.until_started or (False,) * count,
        command.tracking or (None,) * count,
        strict=True,
    )
    return [
        Enqueue(*new, *more, date_ms, until_started, tracking) for new, more, date_ms, until_started, tracking in rows
    ]


def rows_of(messages: Sequence[Enqueue]) -> tuple[tuple[NewFields, ...], tuple[More, ...]]:
    """Returns the fields `messages` and `more` of a batch."""
    more = tuple(map(_more, messages))
    return tuple(map(_new_fields, messages)), () if more.count(_NO_MORE) == len(more) else more


def with_messages(command: Send, messages: list[Enqueue]) -> Send:
    """Returns the command with a changed result of `messages_of`. `until_started` and `tracking` must be equal."""
    if isinstance(command, Enqueue):
        return messages[0]
    (rows, more), dates_ms = rows_of(messages), tuple(each.date_ms for each in messages)
    return replace(command, messages=rows, more=more, dates_ms=dates_ms if any(dates_ms) else ())


def until_started_of(messages: Sequence[Enqueue]) -> tuple[bool, ...]:
    """Returns the field `until_started` of a batch."""
    flags = tuple(map(_until_started, messages))
    return flags if True in flags else ()


def tracking_of(messages: Sequence[Enqueue]) -> tuple[Tracking | None, ...]:
    """Returns the field `tracking` of a batch."""
    tracking = tuple(map(_tracking, messages))
    return tracking if any(tracking) else ()


class Nack(Command[NackResult], frozen=True):
    """Requeues a message at the front after `delay_ms`. If that is 0, the queue's `retry_ms` sets the delay."""

    OP = "nack"
    DESCRIPTION = Description("queue.nack", "msg_id", numbered("message"))
    FIELDS_SINCE: ClassVar = {"reason": 7, "hold": 18, "backs_off": 19, "snooze": 22, "interrupted": 23}
    msg_id: int
    receipt: str | None = None
    delay_ms: int = 0
    #: True if the delivery never reached a consumer. It then does not count towards `max_deliveries`.
    unseen: bool = False
    #: Why the delivery failed, as free text. `queue.peek` shows it.
    reason: str = ""
    #: "group" or "queue": nothing of the message's group or queue is delivered during `delay_ms`.
    hold: str = ""
    #: If true, the default backoff applies in a queue whose `retry_ms` is not set.
    backs_off: bool = False
    #: If true, the delivery does not count, and the message goes behind the others (`transitions.snooze`).
    snooze: bool = False
    #: Only with `unseen`: the job has started, although the delivery does not count (`Message.has_started`).
    interrupted: bool = False


class GiveBack(Command[CommandResult], frozen=True):
    """Requeues the messages of disconnected consumers. With `seen`, the deliveries count towards `max_deliveries`."""

    OP = "give_back"
    DESCRIPTION = Description("queue.give_back", "deliveries", numbered("message"))
    SINCE = 1
    FIELDS_SINCE: ClassVar = {"seen": 2, "due_ms": 4}
    #: Pairs of `(msg_id, receipt)`.
    deliveries: tuple[tuple[int, str], ...]
    seen: bool = False
    #: Optional: when each visibility timeout is expected to end. If the actual end differs, the message is not
    #: requeued, because its consumer has extended the timeout through another connection.
    due_ms: tuple[int, ...] = ()


class Extend(Command[ExtendResult], frozen=True):
    """Keeps a message in flight until `visibility_ms` from now."""

    OP = "extend"
    DESCRIPTION = Description("queue.extend", "msg_id", numbered("message"))
    FIELDS_SINCE: ClassVar = {"last_attempt": 9, "progress": 25, "interrupted": 26}
    msg_id: int
    receipt: str | None = None
    visibility_ms: int = 0
    #: If true, a disconnect does not end this delivery, and a timeout makes a dead letter. None changes nothing.
    last_attempt: bool | None = None
    #: JSON text. Empty changes nothing.
    progress: bytes = b""
    #: If true, a disconnect does not end this delivery, and a timeout acts like a `Nack` with `unseen` and
    #: `interrupted`. False changes nothing.
    interrupted: bool = False


class Reject(Command[CommandResult], frozen=True):
    """Turns an in-flight message into a dead letter immediately."""

    OP = "reject"
    DESCRIPTION = Description("queue.reject", "msg_id", numbered("message"))
    FIELDS_SINCE: ClassVar = {"reason": 7, "hold": 18, "delay_ms": 18}
    msg_id: int
    receipt: str | None = None
    reason: str = ""
    #: See `Nack.hold`.
    hold: str = ""
    delay_ms: int = 0


class Cancel(Command[CancelResult], frozen=True):
    """Cancels messages. A message in flight is removed when its delivery ends."""

    OP = "cancel"
    DESCRIPTION = Description("queue.cancel", "msg_ids", numbered("message"))
    SINCE = 7
    FIELDS_SINCE: ClassVar = {"queue": 22, "is_done": 25}
    msg_ids: tuple[int, ...]
    #: If not empty, a message of another queue is "not_found", and a dead letter of this queue is "dead".
    queue: str = ""
    #: True for the late delete of an SQS consumer. A message that is not in flight then counts as acknowledged.
    is_done: bool = False


class Configure(Command[CommandResult], frozen=True):
    """Changes the settings of a queue, and creates the queue if necessary. None leaves a setting unchanged."""

    OP = "config"
    DESCRIPTION = Description("queue.config", "queue")
    FIELDS_SINCE: ClassVar = {
        "max_dead": 1, "max_dead_bytes": 1, "dead_ttl_ms": 1, "retry_ms": 7, "retry_factor": 7, "retry_ms_max": 7,
        "dedup_window_ms": 7, "dead_letter_queue": 7, "labels": 7, "begins": 7, "concurrency": 18, "per_second": 18,
        "burst": 18, "group_concurrency": 18, "group_per_second": 18, "group_burst": 18, "unset": 19,
        "if_version": 22, "keep_ms": 25,
    }  # fmt: skip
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
    #: The queue that receives the dead letters. It is created if necessary. An empty name removes the setting.
    dead_letter_queue: str | None = None
    #: Pairs of `(name, value)`. A value of None removes the label. Other labels are kept.
    labels: tuple[tuple[str, str | None], ...] | None = None
    #: True: only create, and fail if the queue exists. False: only update, and fail if it is missing. None: either.
    begins: bool | None = None
    concurrency: int | None = None
    per_second: float | None = None
    burst: int | None = None
    group_concurrency: int | None = None
    group_per_second: float | None = None
    group_burst: int | None = None
    #: The settings that return to their default. See `settings.OPTIONAL` for their names.
    unset: tuple[str, ...] = ()
    #: If not empty, the `preconditions.settings_version` that the queue must have.
    if_version: str = ""
    keep_ms: int | None = None


class ConfigureGroup(Command[CommandResult], frozen=True):
    """Changes the exception of a message group, and creates its queue if necessary. None changes nothing."""

    OP = "config_group"
    DESCRIPTION = Description("queue.config", "queue")
    SINCE = 18
    FIELDS_SINCE: ClassVar = {"if_version": 22}
    queue: str
    group: str
    concurrency: int | None = None
    per_second: float | None = None
    burst: int | None = None
    #: False also ends a hold.
    paused: bool | None = None
    #: Removes the exception, and ends a hold.
    reset: bool = False
    #: As in `Configure`, for the exception.
    if_version: str = ""


class KeepQueues(Command[CommandResult], frozen=True):
    """Records that consumers wait for these empty queues. They do not count as idle for `AWAITED_MS`."""

    OP = "keep_queues"
    DESCRIPTION = Description("queue.keep_awaited_queues", "names")
    SINCE = 24
    names: tuple[str, ...]


class ChangeDelay(Command[SweepResult], frozen=True):
    """Changes the delay of a queue's messages from `old_ms` to `new_ms`, measured from when each was enqueued.

    One log entry checks a limited number of messages, so a large queue needs several entries.
    """

    OP = "change_delay"
    DESCRIPTION = Description("queue.change_delay", "queue")
    SINCE = 8
    queue: str
    old_ms: int
    new_ms: int
    #: Only ids between these bounds are checked. A `before_id` of 0 means all current messages.
    before_id: int = 0
    after_id: int = 0


class Redrive(Command[SweepResult], frozen=True):
    """Requeues a limited number of dead letters as if they were new messages."""

    OP = "redrive"
    DESCRIPTION = Description("queue.redrive", "queue")
    FIELDS_SINCE: ClassVar = {"ids": 3, "after_id": 9, "group": 21}
    queue: str
    #: Only messages with a lower id are affected. 0 means all current messages.
    before_id: int = 0
    #: If not empty, only these messages are affected. A forwarded dead letter among them returns to its source.
    ids: tuple[int, ...] = ()
    #: Earlier entries have requeued the dead letters up to this id. If one of them fails again, it stays dead.
    after_id: int = 0
    #: If not empty, only this message group is affected.
    group: str = ""


class Purge(Command[SweepResult], frozen=True):
    """Removes a limited number of messages in the given states from a queue."""

    OP = "purge"
    DESCRIPTION = Description("queue.purge", "queue")
    SINCE = 1
    FIELDS_SINCE: ClassVar = {"group": 21}
    queue: str
    #: Message states, such as ready or delayed, as values of the enum `State`.
    states: tuple[int, ...]
    #: Only messages with a lower id are affected. 0 means all current messages.
    before_id: int = 0
    #: A large purge takes several log entries. The earlier entries have scanned the messages up to this id.
    after_id: int = 0
    #: If not empty, only this message group is affected.
    group: str = ""


class Delete(Command[SweepResult], frozen=True):
    """Removes messages like `Purge`. The entry that empties the queue also deletes it, with settings and counters.

    As the step of a sweep with a scope, the first entry deletes the queue (see `storage.cutoffs`).
    """

    OP = "delete"
    DESCRIPTION = Description("queue.delete", "queue")
    SINCE = 1
    queue: str
    #: Delete the queue even if it has messages in flight.
    force: bool = False
    #: See `Purge`.
    before_id: int = 0
    after_id: int = 0

    @classmethod
    def description_of(cls, fields: Packed) -> Description | None:
        """The cache has the same `OP`, and a copied folder does not tell its group. The second field does: it is a
        version or nil for a key, and an optional flag for a queue."""
        is_queue = fields.length() == 1 or isinstance(cls.field_in(fields, "force").scalar(), bool)
        return cls.DESCRIPTION if is_queue else None
