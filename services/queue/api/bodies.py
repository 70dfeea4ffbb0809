"""Request structs of the queue operations, and their conversion to commands.

For compatibility, some requests accept a field that they ignore. For example, an ack ignores its field `queue`.
Requests give times in seconds. Commands use milliseconds, rounded up so that a short time never becomes 0.
The conversion functions raise `ApiError` 400 for an invalid field and 413 for a value that is too large.
"""

from collections.abc import Callable, Container, Sequence
from math import ceil
from typing import Annotated, ClassVar, Literal, Protocol

import msgspec
from msgspec import UNSET, Meta, Raw, Struct, UnsetType, field

from mufakat_server.common.api_error import ApiError, bad_request
from mufakat_server.common.clock import Moment, since_1970_ms
from mufakat_server.common.names import Name, NewName, check_name, check_spelling

from ..replicated.delivery.views import Place
from ..replicated.inspection.descriptions import StateName
from ..replicated.inspection.queries import parse_cursor, states_named
from ..replicated.model.commands import (
    Ack,
    AckBatch,
    AckThen,
    Cancel,
    Enqueue,
    EnqueueBatch,
    Extend,
    Nack,
    Purge,
    Reject,
    Send,
    messages_of,
    rows_of,
    tracking_of,
    until_started_of,
    with_messages,
)
from ..replicated.model.jobs import Returned, Tracking
from ..replicated.model.limits import (
    BATCH_MAX,
    DELAY_MS_MAX,
    HEADERS_BYTES_MAX,
    PEEK_MAX,
    PRIORITY_MAX,
    PROGRESS_BYTES_MAX,
    QUEUES_PER_LIST_MAX,
    REASON_MAX,
    SEARCH_TEXT_MAX,
    VISIBILITY_MS_MAX,
    WAIT_MS_MAX,
)
from ..replicated.model.messages import DEAD, DELAYED, READY
from ..replicated.model.queue_sets import QueueSet, Source
from .preconditions import AsOf

QUEUE_DEFAULT = "default"

#: Maximum length of a valid message id. A number with this many digits fits into 64 bits.
MSG_ID_DIGITS_MAX = 18

Delay = Annotated[float, Meta(ge=0, le=DELAY_MS_MAX / 1000)]
NotBefore = Annotated[
    Moment | None,
    Meta(description="earliest delivery time, with its zone: `2026-12-21T08:00:00+01:00`; not with `delay`"),
]
Ttl = Annotated[float, Meta(gt=0, le=DELAY_MS_MAX / 1000)]
Visibility = Annotated[float, Meta(gt=0, le=VISIBILITY_MS_MAX / 1000)]
Wait = Annotated[float, Meta(ge=0, le=WAIT_MS_MAX / 1000)]
Priority = Annotated[int, Meta(ge=0, le=PRIORITY_MAX)]
MsgId = Annotated[str, Meta(min_length=1, max_length=64)]
Receipt = Annotated[
    str,
    Meta(min_length=1, max_length=64, extra={"if_missing": "copy it from the response that delivered the message"}),
]
MessageGroup = Annotated[Name | None, Meta(description="delivered in order, by default one message at a time")]
DedupId = Annotated[Name | None, Meta(description="while this id is reserved, duplicates are not enqueued")]
Dedup = Annotated[
    Literal["until_done", "until_started", "window", "kept"] | None,
    Meta(
        description="reserve `dedup_id` until the message is done (default), only while it waits, for the queue's "
        "`dedup_window`, or while the job exists or is remembered"
    ),
]
Reason = Annotated[
    Annotated[str, Meta(max_length=REASON_MAX)] | None,
    Meta(description="a reason, shown by peek; shortened if the queue lacks space"),
]
Hold = Annotated[
    Literal["group", "queue"] | None, Meta(description="stop the message's whole group or queue during the `delay`")
]
Headers = Annotated[dict[str, Raw] | None, Meta(description="metadata that is delivered with the payload")]
TraceHeaders = Annotated[
    dict[str, Raw] | None, Meta(description="more `headers`, which may differ in a retry with the same key")
]
#: Null is invalid, so that a client's missing value does not select the whole queue.
OnlyGroup = Annotated[Name | UnsetType, Meta(description="only this message group")]
OnlySource = Annotated[Name | UnsetType, Meta(description="only the dead letters that came from this queue")]
Consumer = Annotated[Name | None, Meta(description="consumer name, shown by peek; default: its address")]
Keep = Annotated[
    Ttl | None, Meta(description="seconds for which the job is remembered after its end; default: the queue's")
]
BatchName = Annotated[Name | None, Meta(description="make the message a member of this batch; needs `member`")]
MemberKey = Annotated[Name | None, Meta(description="its key in the batch; a known key adds nothing")]
#: Without a description, the references would list an optional `Raw` field as ignored.
JobResult = Annotated[Raw, Meta(description="any JSON; stored if the job has a `keep`")]
Progress = Annotated[Raw, Meta(description="any JSON of up to 4 KiB, which `queue.job` shows")]
ResultMissing = Annotated[
    Annotated[str, Meta(min_length=1, max_length=REASON_MAX)] | None,
    Meta(description="instead of `result`: why the consumer cannot send it"),
]
_STATE = Meta(
    description="`ready`, `in_flight`, `delayed`, `dead`, `waiting`, the state of a record, or `ended` for all"
)


class Delivery(Struct, forbid_unknown_fields=True):
    msg_id: MsgId
    receipt: Receipt


AddedBy = Annotated[Delivery | None, Meta(description="a running member, which may add to a closed batch")]
#: The rules of `_member_of`, for the schemas.
_MEMBER_NEEDS = (("batch", "member"), ("member", "batch"), ("added_by", "batch"))
_MEMBER_NOT_BOTH = (("batch", "dedup_id"),)


class EnqBody(Struct, forbid_unknown_fields=True):
    """Enqueues one message. The consumer receives `{"key": <key>, "value": <value>}` as its payload."""

    NEEDS: ClassVar = _MEMBER_NEEDS
    NOT_BOTH: ClassVar = _MEMBER_NOT_BOTH

    value: Raw
    key: Name | None = None
    queue: NewName = QUEUE_DEFAULT
    delay: Delay = 0
    priority: Annotated[Priority, Meta(description="0 to 9, higher first")] = 0
    ttl: Annotated[Ttl | None, Meta(description="must be longer than `delay`")] = None
    not_before: NotBefore = None
    group: MessageGroup = None
    dedup_id: DedupId = None
    dedup: Dedup = None
    headers: Headers = None
    trace_headers: TraceHeaders = None
    keep: Keep = None
    batch: BatchName = None
    member: MemberKey = None
    added_by: AddedBy = None


class PushBody(Struct, forbid_unknown_fields=True):
    """The payload is delivered unchanged."""

    NEEDS: ClassVar = _MEMBER_NEEDS
    NOT_BOTH: ClassVar = _MEMBER_NOT_BOTH

    queue: NewName
    payload: Raw
    delay: Delay = 0
    priority: Annotated[Priority, Meta(description="0 to 9, higher first")] = 0
    ttl: Annotated[Ttl | None, Meta(description="must be longer than `delay`")] = None
    not_before: NotBefore = None
    group: MessageGroup = None
    dedup_id: DedupId = None
    dedup: Dedup = None
    headers: Headers = None
    trace_headers: TraceHeaders = None
    keep: Keep = None
    batch: BatchName = None
    member: MemberKey = None
    added_by: AddedBy = None


class EnqItem(Struct, forbid_unknown_fields=True):
    """One message of a batch. It has either `value` or `payload`. `key` is used only together with `value`."""

    ONE_OF: ClassVar = (("value", "payload"),)
    NEEDS: ClassVar = _MEMBER_NEEDS
    NOT_BOTH: ClassVar = _MEMBER_NOT_BOTH

    value: Raw = field(default_factory=Raw)
    payload: Raw = field(default_factory=Raw)
    key: Name | None = None
    queue: NewName | None = None
    delay: Delay = 0
    priority: Annotated[Priority, Meta(description="0 to 9, higher first")] = 0
    ttl: Annotated[Ttl | None, Meta(description="must be longer than `delay`")] = None
    not_before: NotBefore = None
    group: MessageGroup = None
    dedup_id: DedupId = None
    dedup: Dedup = None
    headers: Headers = None
    trace_headers: TraceHeaders = None
    keep: Keep = None
    batch: BatchName = None
    member: MemberKey = None
    added_by: AddedBy = None


NewMessage = EnqBody | PushBody | EnqItem


class WithHeaders(Protocol):
    headers: dict[str, Raw] | None
    trace_headers: dict[str, Raw] | None


class Bounds(Struct):
    #: Names of the existing queues.
    queues: Container[str]
    name_bytes_max: int
    value_bytes_max: int
    wall_us: Callable[[], int]


class EnqBatchBody(Struct, forbid_unknown_fields=True):
    messages: Annotated[
        list[EnqItem], Meta(min_length=1, max_length=BATCH_MAX, description="up to 1,000, with push or enq fields")
    ]
    queue: Annotated[NewName, Meta(description="default queue of the messages")] = QUEUE_DEFAULT


class SourceBody(Struct, forbid_unknown_fields=True):
    """Give at most one of `queue`, `queues` and `prefix`."""

    NOT_BOTH: ClassVar = (("queue", "queues"), ("queue", "prefix"), ("queues", "prefix"))
    NEEDS: ClassVar = (("strict", "queues"),)

    queue: Annotated[Name | UnsetType, Meta(description="default: `default`")] = UNSET
    queues: (
        Annotated[
            list[Name],
            Meta(min_length=1, max_length=QUEUES_PER_LIST_MAX, description="up to 20,000 queues, which take turns"),
        ]
        | None
    ) = None
    strict: Annotated[bool, Meta(description="only with `queues`: an earlier queue always goes first")] = False
    prefix: Annotated[
        Name | None, Meta(description="all queues whose name begins with this, except each `dead_letter_queue`")
    ] = None


class DeqBody(SourceBody):
    max: Annotated[int, Meta(ge=1, le=BATCH_MAX)] = 1
    several_per_group: Annotated[
        bool, Meta(description="fill the batch with several messages per message group; process them in order")
    ] = False
    wait: Wait = 0
    visibility: Annotated[Visibility | None, Meta(description="default: the setting of the queue")] = None
    consumer: Consumer = None
    payload: Raw = field(default_factory=Raw)


class ConsumeBody(SourceBody):
    visibility: Annotated[Visibility | None, Meta(description="default: the setting of the queue")] = None
    consumer: Consumer = None


class PopBody(Struct, forbid_unknown_fields=True):
    queue: Name
    wait: Wait = 0
    payload: Raw = field(default_factory=Raw)


class AckItem(Struct, forbid_unknown_fields=True):
    NOT_BOTH: ClassVar = (("result", "result_missing"),)

    msg_id: MsgId
    receipt: Receipt | None = None
    result: JobResult = field(default_factory=Raw)
    result_missing: ResultMissing = None


Ids = Annotated[
    list[MsgId | AckItem],
    Meta(min_length=1, max_length=BATCH_MAX, description="ids, or `msg_id` with `receipt`; up to 1,000"),
]


class AckBody(Struct, forbid_unknown_fields=True):
    """Give either `msg_id` or `messages`. Each item of `messages` is an id, or an object with `msg_id` and an
    optional `receipt` and `result`."""

    ONE_OF: ClassVar = (("msg_id", "messages"),)
    NOT_BOTH: ClassVar = (
        *((each, "messages") for each in ("receipt", "then", "result", "result_missing")),
        ("result", "result_missing"),
    )

    msg_id: MsgId | None = None
    receipt: Receipt | None = None
    result: JobResult = field(default_factory=Raw)
    result_missing: ResultMissing = None
    messages: Ids | None = None
    then: (
        Annotated[
            list[EnqItem],
            Meta(min_length=1, max_length=BATCH_MAX, description="messages to enqueue atomically with the ack"),
        ]
        | None
    ) = None
    queue: Raw = field(default_factory=Raw)


class AckBatchBody(Struct, forbid_unknown_fields=True):
    messages: Ids
    queue: Raw = field(default_factory=Raw)


class NackBody(Struct, forbid_unknown_fields=True):
    msg_id: MsgId
    receipt: Receipt
    delay: Annotated[
        Delay | None, Meta(description="default: the queue's backoff; 0: its `retry_delay` if set, otherwise none")
    ] = None
    unseen: Annotated[bool, Meta(description="processing has not started; do not count this delivery")] = False
    interrupted: Annotated[
        bool, Meta(description="the consumer has stopped the job, as in a drain; do not count this delivery")
    ] = False
    snooze: Annotated[bool, Meta(description="run again after `delay`, behind the others; uses no attempt")] = False
    reason: Reason = None
    hold: Hold = None
    queue: Raw = field(default_factory=Raw)


class ExtendBody(Struct, forbid_unknown_fields=True):
    msg_id: MsgId
    receipt: Receipt
    visibility: Annotated[Visibility | None, Meta(description="default: the setting of the queue")] = None
    consumed: Annotated[bool, Meta(description="attach a delivery from `queue.consume` to this connection")] = False
    last_attempt: Annotated[bool | None, Meta(description="if true, a timeout makes the message a dead letter")] = (
        None
    )
    interrupted: Annotated[
        bool, Meta(description="the consumer exits; only the timeout ends this delivery, and uses no attempt")
    ] = False
    progress: Progress = field(default_factory=Raw)
    queue: Raw = field(default_factory=Raw)


class RejectBody(Struct, forbid_unknown_fields=True):
    msg_id: MsgId
    receipt: Receipt
    reason: Reason = None
    hold: Hold = None
    delay: Annotated[Delay, Meta(description="only with `hold`")] = 0
    queue: Raw = field(default_factory=Raw)


class CancelBody(Struct, forbid_unknown_fields=True):
    msg_ids: Annotated[list[MsgId], Meta(min_length=1, max_length=BATCH_MAX, description="up to 1,000")]
    #: Null is invalid, so that a client's missing value does not drop the condition.
    queue: Annotated[Name | UnsetType, Meta(description="cancel only messages of this queue")] = UNSET


InBackground = Annotated[bool, Meta(description="respond after the first step; `queue.sweeps` shows the progress")]


class PurgeBody(Struct, forbid_unknown_fields=True):
    """Without `state`, the ready, delayed and dead messages are removed."""

    queue: Name
    state: Annotated[StateName | None, _STATE] = None
    group: OnlyGroup = UNSET
    background: InBackground = False
    as_of: AsOf = UNSET


class DeleteBody(Struct, forbid_unknown_fields=True):
    queue: Name
    force: Annotated[bool, Meta(description="delete even if messages are in flight")] = False
    background: InBackground = False
    as_of: AsOf = UNSET


class RedriveBody(Struct, forbid_unknown_fields=True):
    queue: Name = QUEUE_DEFAULT
    msg_ids: (
        Annotated[list[MsgId], Meta(min_length=1, max_length=BATCH_MAX, description="up to 1,000 ids; default: all")]
        | None
    ) = None
    group: OnlyGroup = UNSET
    background: InBackground = False
    as_of: AsOf = UNSET


class SweepsQuery(Struct, forbid_unknown_fields=True):
    queue: Name
    sweep_id: Annotated[str | None, Meta(description="only the sweep with this id")] = None


class StatsQuery(Struct, forbid_unknown_fields=True):
    queue: Name = QUEUE_DEFAULT
    group: OnlyGroup = UNSET


class PeekQuery(Struct, forbid_unknown_fields=True):
    queue: Annotated[Name | UnsetType, Meta(description="default: `default`, or any queue with `msg_id`")] = UNSET
    state: Annotated[StateName, _STATE] = "ready"
    limit: Annotated[int, Meta(ge=1, le=PEEK_MAX)] = 10
    after: Annotated[str, Meta(description="`next` of the previous page")] = ""
    contains: Annotated[
        str, Meta(max_length=SEARCH_TEXT_MAX, description="text that the payload must contain; case-sensitive")
    ] = ""
    msg_id: Annotated[MsgId | None, Meta(description="show only this message, in any state")] = None
    group: OnlyGroup = UNSET
    source: OnlySource = UNSET
    search: Annotated[
        str, Meta(max_length=SEARCH_TEXT_MAX, description="like `contains`, but also finds a failure reason or an id")
    ] = ""


def milliseconds(seconds: float | None) -> int:
    return ceil(seconds * 1000) if seconds else 0


def _delay_until(moment: Moment, delay: float, now_ms: int, path: str) -> int:
    if delay:
        raise bad_request(f"The fields `{path}delay` and `{path}not_before` cannot be combined; give only one.")
    if moment.tzinfo is None:
        raise bad_request(f"The field `{path}not_before` needs a time zone, as in `2026-12-21T08:00:00+01:00`.")
    delay_ms = max(0, since_1970_ms(moment) - now_ms)
    if delay_ms > DELAY_MS_MAX:
        raise bad_request(
            f"The field `{path}not_before` is too far ahead: the longest delay is {DELAY_MS_MAX // 1000} seconds, "
            f"{DELAY_MS_MAX // 86_400_000} days."
        )
    return delay_ms


def check_queue(name: str, queues: Container[str], name_bytes_max: int, field: str = "queue") -> None:
    """Validates a queue name. If the name is not in `queues`, the stricter rules for new names apply."""
    is_new = name not in queues
    check_name(name, field, name_bytes_max, is_new=is_new)
    if is_new:
        check_spelling(name, field)


def enqueue_of(body: EnqBody | PushBody, bounds: Bounds) -> Enqueue:
    check_queue(body.queue, bounds.queues, bounds.name_bytes_max)
    if isinstance(body, PushBody):
        payload = plain_payload(body.payload, "payload", bounds.value_bytes_max)
    else:
        payload = keyed_payload(body.key, body.value, bounds.name_bytes_max, bounds.value_bytes_max)
    return _message_of(body, body.queue, payload, bounds)


def _message_of(request: NewMessage, queue: str, payload: bytes, bounds: Bounds, path: str = "") -> Enqueue:
    """Validates the remaining fields of a message. A `not_before` date is converted to a delay from now."""
    delay_ms, ttl_ms = milliseconds(request.delay), milliseconds(request.ttl)
    if request.not_before is not None:
        delay_ms = _delay_until(request.not_before, request.delay, bounds.wall_us() // 1000, path)
    if ttl_ms and delay_ms >= ttl_ms:
        delay = "delay" if request.not_before is None else "not_before"
        raise bad_request(
            f"The field `{path}ttl` must be longer than `{path}{delay}`: both count from the enqueue, so the "
            "message would expire before its delivery."
        )
    if request.dedup is not None and request.dedup_id is None:
        raise bad_request(f"The field `{path}dedup` requires a `dedup_id`.")
    group, dedup_id, until_done, headers, tracking = "", "", False, b"", None
    if request.group is not None:
        group = check_name(request.group, f"{path}group", bounds.name_bytes_max)
    if request.dedup_id is not None:
        dedup_id = check_name(request.dedup_id, f"{path}dedup_id", bounds.name_bytes_max)
        until_done = request.dedup not in ("window", "kept")
    if request.headers:
        headers = headers_of(request.headers, path)
    is_member = request.batch is not None or request.member is not None or request.added_by is not None
    if is_member or request.keep or request.dedup == "kept":
        member = _member_of(request, bounds.name_bytes_max, path) if is_member else ()
        tracking = Tracking(milliseconds(request.keep), request.dedup == "kept", *member)
    fields = (queue, payload, request.priority, delay_ms, ttl_ms, group, dedup_id, until_done, headers)
    return Enqueue(*fields, until_started=request.dedup == "until_started", tracking=tracking)


def _member_of(request: NewMessage, name_bytes_max: int, path: str) -> tuple[str, str, int, str]:
    """Returns the fields of a `Tracking` from `batch` on."""
    if request.batch is None or request.member is None:
        raise bad_request(f"A member of a batch needs both `{path}batch` and `{path}member`, which is its key.")
    if request.dedup_id is not None:
        raise bad_request(
            f"A member of a batch cannot have a `{path}dedup_id`, because another message could take its place. Its "
            "key in `member` already prevents duplicates."
        )
    batch = check_name(request.batch, f"{path}batch", name_bytes_max, is_new=False)
    return batch, check_name(request.member, f"{path}member", name_bytes_max), *delivery_of(request.added_by)


def delivery_of(delivery: Delivery | None) -> tuple[int, str]:
    return (0, "") if delivery is None else (message_id_of(delivery.msg_id), delivery.receipt)


def headers_of(headers: dict[str, Raw] | None, path: str) -> bytes:
    return plain_payload(Raw(msgspec.json.encode(headers)), f"{path}headers", HEADERS_BYTES_MAX) if headers else b""


def all_headers_of(request: WithHeaders) -> bytes:
    text = Raw(msgspec.json.encode((request.trace_headers or {}) | (request.headers or {})))
    return plain_payload(text, "headers` with `trace_headers", HEADERS_BYTES_MAX)


def with_trace_headers(command: Send, requests: Sequence[NewMessage]) -> Send:
    """Adds the `trace_headers` of each message. The command without them identifies the request in a retry."""
    if not any([each.trace_headers for each in requests]):
        return command
    messages = messages_of(command)
    for index, request in enumerate(requests):
        if request.trace_headers:
            messages[index] = msgspec.structs.replace(messages[index], headers=all_headers_of(request))
    return with_messages(command, messages)


def enqueue_batch_of(body: EnqBatchBody, bounds: Bounds) -> EnqueueBatch:
    check_queue(body.queue, bounds.queues, bounds.name_bytes_max)
    messages = _messages_of(body.messages, "messages", body.queue, bounds)
    return EnqueueBatch(*rows_of(messages), until_started=until_started_of(messages), tracking=tracking_of(messages))


def _messages_of(items: list[EnqItem], field: str, queue_default: str, bounds: Bounds) -> list[Enqueue]:
    messages = []
    for number, item in enumerate(items):
        path = f"{field}[{number}]"
        queue = queue_default
        if item.queue is not None:
            queue = item.queue
            check_queue(queue, bounds.queues, bounds.name_bytes_max, f"{path}.queue")
        if bool(memoryview(item.value)) == bool(memoryview(item.payload)):
            raise bad_request(f"The field `{path}` must contain exactly one of `value` and `payload`.")
        if memoryview(item.value):
            payload = keyed_payload(item.key, item.value, bounds.name_bytes_max, bounds.value_bytes_max)
        else:
            payload = plain_payload(item.payload, "payload", bounds.value_bytes_max)
        messages.append(_message_of(item, queue, payload, bounds, f"{path}."))
    return messages


def ack_then_of(body: AckBody, bounds: Bounds) -> AckThen:
    done = ack_of(body, bounds.value_bytes_max)
    if isinstance(done, AckBatch) or body.then is None:
        raise bad_request("The field `then` requires a single `msg_id`.")
    messages = _messages_of(body.then, "then", QUEUE_DEFAULT, bounds)
    rows, more = rows_of(messages)
    return AckThen(
        done.msg_id, done.receipt, rows, more, (), until_started_of(messages), tracking_of(messages), done.returned
    )


def ack_of(body: AckBody, value_bytes_max: int) -> Ack | AckBatch:
    if (body.msg_id is None) == (body.messages is None):
        raise bad_request("The body must contain exactly one of `msg_id` and `messages`.")
    if body.msg_id is not None:
        return Ack(message_id_of(body.msg_id), body.receipt, _returned_of(body, value_bytes_max))
    assert body.messages is not None
    if body.receipt is not None:
        raise bad_request("The field `receipt` belongs in each item of `messages`, next to its `msg_id`.")
    if _returned_of(body, value_bytes_max):
        raise bad_request("A result belongs in each item of `messages`, next to its `msg_id`.")
    return ack_batch_of(body.messages, value_bytes_max)


def ack_batch_of(messages: list[str | AckItem], value_bytes_max: int) -> AckBatch:
    items = [AckItem(item) if isinstance(item, str) else item for item in messages]
    deliveries = tuple([(message_id_of(item.msg_id), item.receipt) for item in items])
    if not any([item.result or item.result_missing for item in items]):
        return AckBatch(deliveries)
    return AckBatch(deliveries, tuple([_returned_of(item, value_bytes_max) for item in items]))


def _returned_of(request: AckBody | AckItem, value_bytes_max: int) -> Returned | None:
    """A result that is too large must not fail the ack, because the job would run again."""
    if not request.result:
        return None if request.result_missing is None else Returned(b"", request.result_missing)
    if request.result_missing is not None:
        raise bad_request("The fields `result` and `result_missing` cannot be combined; give only one.")
    if len(request.result) > value_bytes_max:
        return Returned(
            b"", f"the result has {len(request.result)} bytes of JSON; at most {value_bytes_max} are allowed"
        )
    return Returned(bytes(request.result))


def extend_of(body: ExtendBody) -> Extend:
    progress = plain_payload(body.progress, "progress", PROGRESS_BYTES_MAX) if body.progress else b""
    message_id, visibility_ms = message_id_of(body.msg_id), milliseconds(body.visibility)
    return Extend(message_id, body.receipt, visibility_ms, body.last_attempt, progress, body.interrupted)


def nack_of(body: NackBody) -> Nack:
    if body.hold and not body.delay:
        raise bad_request("The field `hold` needs a `delay`, which is its duration.")
    if body.snooze and body.delay is None:
        raise bad_request("The field `snooze` needs a `delay`, after which the message runs again.")
    delay_ms, unseen = milliseconds(body.delay), body.unseen or body.snooze or body.interrupted
    return Nack(message_id_of(body.msg_id), body.receipt, delay_ms, unseen, body.reason or "", body.hold or "")


def reject_of(body: RejectBody) -> Reject:
    if bool(body.hold) != bool(body.delay):
        raise bad_request("Give both of the fields `hold` and `delay`, or neither. The hold lasts for `delay`.")
    delay_ms = milliseconds(body.delay)
    return Reject(message_id_of(body.msg_id), body.receipt, body.reason or "", body.hold or "", delay_ms)


def cancel_of(body: CancelBody, name_bytes_max: int) -> Cancel:
    queue = "" if body.queue is UNSET else check_name(body.queue, "queue", name_bytes_max, is_new=False)
    return Cancel(tuple(map(message_id_of, body.msg_ids)), queue)


def message_id_of(text: str) -> int:
    """Parses a message id. Returns 0 for an invalid id; no message has the id 0."""
    if text.isascii() and text.isdigit() and len(text) <= MSG_ID_DIGITS_MAX and text[0] != "0":
        return int(text)
    return 0


def keyed_payload(key: str | None, value: Raw, name_bytes_max: int, value_bytes_max: int) -> bytes:
    """Builds the JSON object `{"key", "value"}` without decoding the value."""
    checked = plain_payload(value, "value", value_bytes_max)
    if key is None:
        return b'{"key":null,"value":%b}' % checked
    return b'{"key":%b,"value":%b}' % (msgspec.json.encode(check_name(key, "key", name_bytes_max)), checked)


def plain_payload(value: Raw, field: str, value_bytes_max: int) -> bytes:
    """Returns the JSON text of `value`. Raises ApiError 413 if it is too long."""
    payload = bytes(value)
    if len(payload) > value_bytes_max:
        raise ApiError(
            413,
            "too_large",
            f"The field `{field}` has {len(payload)} bytes of JSON; at most {value_bytes_max} are allowed.",
        )
    return payload


def purge_of(body: PurgeBody, *, name_bytes_max: int) -> Purge:
    """Builds a `Purge`. Without a `state`, messages in flight are kept, as in RabbitMQ."""
    check_name(body.queue, "queue", name_bytes_max, is_new=False)
    states = (READY, DELAYED, DEAD) if body.state is None else states_named(body.state)
    return Purge(body.queue, states, group=only_group(body.group, name_bytes_max))


def only_group(group: str | UnsetType, name_bytes_max: int) -> str:
    """Validates the message group to which a request is limited. Returns "" if the request names none."""
    return "" if group is UNSET else check_name(group, "group", name_bytes_max, is_new=False)


def only_source(source: str | UnsetType, name_bytes_max: int) -> str:
    """Like `only_group`, for the queue in which the messages became dead letters."""
    return "" if source is UNSET else check_name(source, "source", name_bytes_max, is_new=False)


def queue_of(body: PeekQuery) -> str:
    return QUEUE_DEFAULT if body.queue is UNSET else body.queue


def cursor_after(body: PeekQuery) -> Place | None:
    """Returns the cursor in `after`, or None for the first page. Raises ApiError 400 if the cursor is invalid."""
    path = parse_cursor(body.after, body.state)
    if path is None and body.after:
        raise bad_request("The parameter `after` must be the `next` value of a page with the same `state`.")
    return path


def names_of_items(items: Sequence[EnqItem], queue_default: str) -> list[str]:
    """Returns the queues and batches of new messages."""
    queues = [queue_default if each.queue is None else each.queue for each in items]
    return queues + [each.batch for each in items if each.batch is not None]


def names_of_source(body: SourceBody) -> list[str]:
    """Returns the names that a token must cover. A token that covers a prefix covers all its queues."""
    given = [name for name in (body.queue, body.prefix, *(body.queues or ())) if isinstance(name, str)]
    return given or [QUEUE_DEFAULT]


def source_in(body: SourceBody, name_bytes_max: int) -> Source:
    """Validates the names without the stricter rules for new names, so that every existing queue stays usable."""
    if (body.queue is not UNSET) + (body.queues is not None) + (body.prefix is not None) > 1:
        raise bad_request("Give only one of the fields `queue`, `queues` and `prefix`.")
    if body.queues is not None:
        for name in body.queues:
            check_name(name, "queues[]", name_bytes_max, is_new=False)
        return QueueSet.of_list(body.queues, is_strict=body.strict)
    if body.strict:
        raise bad_request("The field `strict` needs `queues`, whose order it follows.")
    if body.prefix is not None:
        return QueueSet.of_prefix(check_name(body.prefix, "prefix", name_bytes_max, is_new=False))
    return check_name(QUEUE_DEFAULT if body.queue is UNSET else body.queue, "queue", name_bytes_max, is_new=False)
