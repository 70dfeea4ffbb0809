"""The SQS operations on received messages: DeleteMessage, ChangeMessageVisibility and their batch forms.

A receipt handle such as `17-42` consists of a message id and a receipt. A receipt is a number that identifies one
delivery. FIFO queues append the time at which the initial visibility timeout ends: `17-42-930000`. With this time,
a node can tell that a handle has expired, even after another consumer has deleted the message.
"""

import asyncio
import re
from collections.abc import Sequence
from typing import NamedTuple

from mufakat_server.services.base.api.answers import check
from mufakat_server.services.base.replicated.versions import JOBS_SINCE
from mufakat_server.services.queue.replica import store_of
from mufakat_server.services.queue.replicated.indexes.queue import Queue
from mufakat_server.services.queue.replicated.life_cycle.arrivals import FIFO
from mufakat_server.services.queue.replicated.model.commands import AckBatch, Cancel, Extend, Nack
from mufakat_server.services.queue.replicated.model.results import DeliveryResult

from . import shapes
from .batches import check_batch, failed_entry, read_entries, visibility_ms_of
from .call import SqsCall
from .errors import SHOWN_MAX, SqsError, invalid_value
from .queues import find_queue

#: The time within which an SDK is expected to retry a delete.
RETRY_MS = 20_000

_HANDLE = re.compile(r"([1-9][0-9]{0,17})-([1-9][0-9]{0,17})(?:-([0-9]{1,18}))?")
_EXPIRED = "The receipt handle has expired"
_NOT_IN_FLIGHT = "Message does not exist or is not available for visibility timeout change"


class Handle(NamedTuple):
    message_id: int
    receipt: str
    #: The end of the initial visibility timeout, on the Raft group's clock. None if the handle has only two numbers.
    due_ms: int | None

    def is_overdue(self, now_ms: int) -> bool:
        return self.due_ms is not None and self.due_ms <= now_ms


def handle_of(delivery: DeliveryResult, due_ms: int | None) -> str:
    handle = f"{delivery['msg_id']}-{delivery['receipt']}"
    return handle if due_ms is None else f"{handle}-{due_ms}"


async def delete_message(call: SqsCall, params: shapes.DeleteMessage) -> None:
    queue = await find_queue(call, params.queue_url)
    (has_expired,) = await _delete(call, queue, [_read_handle(call, queue, params.receipt_handle)])
    if has_expired:
        raise invalid_value("ReceiptHandle", params.receipt_handle, f"{_EXPIRED}.")


async def delete_message_batch(call: SqsCall, params: shapes.DeleteMessageBatch) -> shapes.DeleteMessageBatchResult:
    queue = await find_queue(call, params.queue_url)
    check_batch(params.entries, shapes.DeleteMessageBatchRequestEntry)
    good, failed = read_entries(params.entries, lambda entry: _read_handle(call, queue, entry.receipt_handle))
    expired = await _delete(call, queue, [handle for _, handle in good]) if good else []
    successful = []
    for (entry, _), has_expired in zip(good, expired, strict=True):
        if has_expired:
            failed.append(failed_entry(entry.id, SqsError("ReceiptHandleIsInvalid", _EXPIRED)))
        else:
            successful.append(shapes.DeleteMessageBatchResultEntry(id=entry.id))
    return shapes.DeleteMessageBatchResult(successful=successful, failed=failed)


async def _delete(call: SqsCall, queue: Queue, handles: Sequence[Handle]) -> list[bool]:
    """Deletes messages. Returns one flag per handle: True if the handle has expired. Only FIFO handles expire."""
    command = AckBatch(tuple((each.message_id, each.receipt) for each in handles))
    now_ms = call.node().cluster_time_ms()
    # An idempotency key makes the nodes store the response, which takes memory. So use a key only if a handle may
    # expire before the SDK retries. Without the key, that retry would report "expired" for a successful delete.
    needs_key = any(each.is_overdue(now_ms + RETRY_MS) for each in handles)
    batch = await (call.replicate(command) if needs_key else call.replicate_without_key(command))
    check(batch)
    held = store_of(call.node()).messages
    if queue.name.endswith(FIFO):
        remaining = {each for each, *_ in handles if each in held and not held[each].is_record}
        return [
            not result["ok"]
            and (result["reason"] == "stale_receipt" or handle.message_id in remaining or handle.is_overdue(now_ms))
            for handle, result in zip(handles, batch["results"], strict=True)
        ]
    # The ack fails if the visibility timeout has expired. A standard queue still lets the consumer delete the
    # message, unless it was delivered again (then it has a new receipt).
    late = tuple(
        each.message_id
        for each in handles
        if (message := held.get(each.message_id)) is not None
        and message.queue == queue.name
        and message.receipt == int(each.receipt)
    )
    if late:
        check(await call.replicate_without_key(Cancel(late, is_done=call.node().machine.version >= JOBS_SINCE)))
    return [False] * len(handles)


async def change_message_visibility(call: SqsCall, params: shapes.ChangeMessageVisibility) -> None:
    queue = await find_queue(call, params.queue_url)
    await _change_visibility(call, queue, params.receipt_handle, params.visibility_timeout)


async def change_message_visibility_batch(
    call: SqsCall, params: shapes.ChangeMessageVisibilityBatch
) -> shapes.ChangeMessageVisibilityBatchResult:
    queue = await find_queue(call, params.queue_url)
    check_batch(params.entries, shapes.ChangeMessageVisibilityBatchRequestEntry)

    async def change(entry: shapes.ChangeMessageVisibilityBatchRequestEntry) -> SqsError | None:
        try:
            await _change_visibility(call, queue, entry.receipt_handle, entry.visibility_timeout)
        except SqsError as error:
            return error
        return None

    errors = await asyncio.gather(*map(change, params.entries))
    successful, failed = [], []
    for entry, error in zip(params.entries, errors, strict=True):
        if error is None:
            successful.append(shapes.ChangeMessageVisibilityBatchResultEntry(id=entry.id))
        else:
            failed.append(failed_entry(entry.id, error))
    return shapes.ChangeMessageVisibilityBatchResult(successful=successful, failed=failed)


async def _change_visibility(call: SqsCall, queue: Queue, text: str, seconds: int | None) -> None:
    """Changes the visibility timeout of a delivery. Raises `SqsError` if the delivery has ended."""
    message_id, receipt, _ = _read_handle(call, queue, text)
    visibility_ms = visibility_ms_of(seconds)
    command = Extend(message_id, receipt, visibility_ms) if seconds != 0 else Nack(message_id, receipt)
    result = await call.replicate_without_key(command)
    check(result)
    if not result["ok"]:
        has_expired = queue.name.endswith(FIFO) and result["reason"] == "stale_receipt"
        reason = _EXPIRED if has_expired else _NOT_IN_FLIGHT
        raise invalid_value("ReceiptHandle", text, f"{reason}.", "MessageNotInflight")


def _read_handle(call: SqsCall, queue: Queue, text: str) -> Handle:
    """Parses a receipt handle. Raises `SqsError` if it is invalid or belongs to another queue."""
    found = _HANDLE.fullmatch(text)
    if found is None:
        message = f'The input receipt handle "{text[:SHOWN_MAX]}" is not a valid receipt handle.'
        raise SqsError("ReceiptHandleIsInvalid", message)
    handle = Handle(int(found[1]), found[2], None if found[3] is None else int(found[3]))
    held = store_of(call.node()).messages.get(handle.message_id)
    # Check the queue only if our copy has the same receipt. A lagging node may have the message in its old queue.
    if held is not None and held.receipt == int(handle.receipt) and held.queue != queue.name:
        raise SqsError("ReceiptHandleIsInvalid", f'The receipt handle "{text}" is not valid for this queue.')
    return handle
