"""The SQS operations SendMessage and SendMessageBatch.

A batch is one Raft log entry. An invalid message in it gets its own error, and the others are still enqueued.
A retry with the same idempotency key must have the same content as the first request. The send time and the HTTP
trace header differ between retries, so they are not compared. The remaining content is the *fingerprint*.
"""

import re
from collections.abc import Sequence
from functools import lru_cache, partial
from hashlib import sha256
from typing import NamedTuple, TypedDict, cast

import msgspec
from msgspec.structs import replace

from mufakat_server.services.queue.local.sending import send
from mufakat_server.services.queue.replicated.delivery.views import has_chosen_limit
from mufakat_server.services.queue.replicated.indexes.queue import Queue
from mufakat_server.services.queue.replicated.life_cycle.arrivals import FIFO
from mufakat_server.services.queue.replicated.model.commands import Enqueue, EnqueueBatch, rows_of
from mufakat_server.services.queue.replicated.model.limits import HEADERS_BYTES_MAX
from mufakat_server.services.queue.replicated.model.results import EnqueueBatchResult

from . import headers, shapes
from .attributes import NUMBERS, number_of
from .batches import check_batch, check_seconds, read_entries
from .call import SqsCall
from .checksums import md5_of_attributes, md5_of_text
from .errors import SqsError, invalid_value, missing_parameter
from .labels import label_of
from .queues import check_queue_result, find_queue
from .texts import check_text, is_valid_text

#: Maximum length of a message group id, a deduplication id or a receive attempt id.
ID_MAX = 128
_ID = re.compile(rf"[!-~]{{1,{ID_MAX}}}")
#: Maximum size of a message, and of all messages of a batch. It counts the bodies and the attributes.
CONTENT_BYTES_MAX = NUMBERS["MaximumMessageSize"][1]

_NOT_FOR_QUEUE_TYPE = "The request include parameter that is not valid for this queue type."


class SentFields(TypedDict, total=False):
    """The fields that the responses of SendMessage and SendMessageBatch have for a message."""

    message_id: str
    md5_of_message_body: str
    md5_of_message_attributes: str
    md5_of_message_system_attributes: str
    sequence_number: str


class PreparedMessage(NamedTuple):
    message: Enqueue
    #: A copy of `message` without what can differ in a retry: the send time, the HTTP trace header, and a
    #: group that depends on the queue's limits.
    fingerprint: Enqueue
    result: SentFields


async def send_message(call: SqsCall, params: shapes.SendMessage) -> shapes.SendMessageResult:
    queue = await find_queue(call, params.queue_url)
    _check_fifo_ids(queue, params, "MissingParameter")
    prepared = _prepare(call, queue, params)
    (result,) = await _enqueue(call, queue.name, [prepared])
    return shapes.SendMessageResult(**result)


async def send_message_batch(call: SqsCall, params: shapes.SendMessageBatch) -> shapes.SendMessageBatchResult:
    queue = await find_queue(call, params.queue_url)
    check_batch(params.entries, shapes.SendMessageBatchRequestEntry)
    # A missing FIFO id fails the whole batch, as at Amazon. Otherwise later messages could overtake the rejected one.
    for entry in params.entries:
        _check_fifo_ids(queue, entry, "InvalidParameterValue")
    size = sum(map(_content_bytes, params.entries))
    if size > CONTENT_BYTES_MAX:
        message = f"Batch requests cannot be longer than {CONTENT_BYTES_MAX} bytes. You have sent {size} bytes."
        raise SqsError("BatchRequestTooLong", message)
    good, failed = read_entries(params.entries, partial(_prepare, call, queue))
    results = await _enqueue(call, queue.name, [prepared for _, prepared in good]) if good else []
    successful = [
        shapes.SendMessageBatchResultEntry(id=entry.id, **result)
        for (entry, _), result in zip(good, results, strict=True)
    ]
    return shapes.SendMessageBatchResult(successful=successful, failed=failed)


async def _enqueue(call: SqsCall, name: str, prepared: Sequence[PreparedMessage]) -> list[SentFields]:
    command = EnqueueBatch(*rows_of([each.message for each in prepared]), begins=False)
    # The headers are at least `{}`, so `rows_of` keeps `more`, which stored fingerprints include.
    fingerprint = EnqueueBatch(*rows_of([each.fingerprint for each in prepared]))
    batch = cast(EnqueueBatchResult, await send(call, command, [None] * len(prepared), fingerprint))
    check_queue_result(batch)
    results = []
    for each, message_id in zip(prepared, batch["msg_ids"], strict=True):
        result: SentFields = {**each.result, "message_id": uuid_of(call, message_id)}
        if name.endswith(FIFO):
            result["sequence_number"] = sequence_number(message_id)
        results.append(result)
    return results


def check_id(name: str, text: str | None) -> None:
    if text is not None and not _ID.fullmatch(text):
        reason = f"{name} can only include alphanumeric and punctuation characters. 1 to {ID_MAX} in length."
        raise invalid_value(name, text, reason)


def uuid_of(call: SqsCall, message_id: str) -> str:
    """Returns the SQS `MessageId`, a UUID made of a hash of the cluster id and the digits of `message_id`.

    Frameworks parse it as a UUID. It must differ between clusters, because consumers use it to detect duplicates.
    """
    digits = message_id.zfill(18)
    return f"{_uuid_prefix(call.context.host_state.cluster.id)}-8{digits[:3]}-8{digits[3:6]}-{digits[6:]}"


@lru_cache(maxsize=1)
def _uuid_prefix(cluster: str) -> str:
    """Returns the first two parts of each `MessageId`. These UUIDs have version 8, which allows a custom layout."""
    digits = sha256(cluster.encode()).hexdigest()
    return f"{digits[:8]}-{digits[8:12]}"


def sequence_number(message_id: str) -> str:
    """Returns the SequenceNumber. It is padded with zeros, so it also increases when compared as a string."""
    return message_id.zfill(20)


def _prepare(call: SqsCall, queue: Queue, params: shapes.MessageToSend) -> PreparedMessage:
    """Validates and converts a message. Raises `SqsError` if this queue cannot accept it."""
    body, attributes = params.message_body, params.message_attributes or {}
    system = params.message_system_attributes or {}
    if not body:
        raise missing_parameter("MessageBody")
    size_max = number_of(queue, "MaximumMessageSize")
    if _content_bytes(params) > size_max:
        message = f"One or more parameters are invalid. Reason: Message must be shorter than {size_max} bytes."
        raise SqsError("InvalidParameterValue", message)
    check_text(body)
    headers.check_attributes(attributes)
    trace = _trace_of(system)
    group, dedup_id = _order_of(queue, params)
    noted: dict[str, str | int | None] = {
        headers.GROUP: params.message_group_id,
        headers.DEDUP_ID: dedup_id or None,
        headers.TRACE: trace,
    }
    sent: dict[str, str | int | None] = {
        headers.TRACE: trace or call.trace_header,
        headers.SENT: call.context.host_state.wall_clock.now_ms(),
    }
    if dedup_id and label_of(queue, "DeduplicationScope") == "messageGroup":
        dedup_id = f"{group} {dedup_id}"
    result: SentFields = {"md5_of_message_body": md5_of_text(body)}
    if attributes:
        result["md5_of_message_attributes"] = md5_of_attributes(attributes)
    if system:
        result["md5_of_message_system_attributes"] = md5_of_attributes(system)
    new = Enqueue(
        queue.name,
        msgspec.json.encode(body),
        delay_ms=_delay_ms(queue, params.delay_seconds),
        group=group,
        dedup_id=dedup_id,
        headers=headers.headers_of(attributes, noted | sent),
    )
    fingerprint = replace(new, headers=headers.headers_of(attributes, noted))
    if not group and params.message_group_id and has_chosen_limit(queue, params.message_group_id):
        new = replace(new, group=params.message_group_id)
    return PreparedMessage(new, fingerprint, result)


def _content_bytes(params: shapes.MessageToSend) -> int:
    return len(params.message_body.encode()) + headers.attribute_bytes(params.message_attributes or {})


def _trace_of(system: shapes.MessageAttributes) -> str | None:
    """Returns the value of AWSTraceHeader, if it is given. Raises `SqsError` for invalid system attributes."""
    if not system:
        return None
    trace = system.get("AWSTraceHeader")
    if len(system) == 1 and trace is not None and trace.data_type == "String":
        text = trace.string_value or ""
        # The trace header does not count towards the message size, so it needs its own limit.
        if 0 < len(text.encode()) <= HEADERS_BYTES_MAX and is_valid_text(text):
            return text
    raise SqsError(
        "InvalidParameterValue",
        f"The only system attribute that can be sent is AWSTraceHeader, a String of 1 to {HEADERS_BYTES_MAX} bytes.",
    )


def _delay_ms(queue: Queue, asked_s: int | None) -> int:
    check_seconds("DelaySeconds", asked_s, NUMBERS["DelaySeconds"][1])
    if queue.name.endswith(FIFO):
        if asked_s:
            raise invalid_value("DelaySeconds", asked_s, _NOT_FOR_QUEUE_TYPE)
        # Treat 0 as not set, because some SDKs always send 0. The delay of the queue then applies.
        asked_s = None
    return 1_000 * (number_of(queue, "DelaySeconds") if asked_s is None else asked_s)


def _check_fifo_ids(queue: Queue, params: shapes.MessageToSend, missing_code: str) -> None:
    """Raises `SqsError` if a message for a FIFO queue has no message group or no deduplication id."""
    if not queue.name.endswith(FIFO):
        return
    if params.message_group_id is None:
        raise missing_parameter("MessageGroupId", missing_code)
    if params.message_deduplication_id is None and label_of(queue, "ContentBasedDeduplication") != "true":
        raise SqsError(
            "InvalidParameterValue",
            "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided "
            "explicitly",
        )


def _order_of(queue: Queue, params: shapes.MessageToSend) -> tuple[str, str]:
    """Returns the message group and the deduplication id of a message that has passed `_check_fifo_ids`.

    Both are "" for a standard queue. Its groups have no order, so they matter only under a limit.
    """
    group, dedup_id = params.message_group_id, params.message_deduplication_id
    for name, text in (("MessageGroupId", group), ("MessageDeduplicationId", dedup_id)):
        check_id(name, text)
    if queue.name.endswith(FIFO):
        return group or "", dedup_id or sha256(params.message_body.encode()).hexdigest()
    if dedup_id is not None:
        raise invalid_value("MessageDeduplicationId", dedup_id, _NOT_FOR_QUEUE_TYPE)
    return "", ""
