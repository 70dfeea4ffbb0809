"""The SQS operations on received messages: DeleteMessage, ChangeMessageVisibility and their batch forms.

A receipt handle such as `17-42` is a message id and a receipt, the number that identifies one delivery.
"""

import asyncio
import re
from collections.abc import Sequence
from typing import Any

from mufakat_server.services.api.answers import check
from mufakat_server.services.queue.local.consuming import store_of
from mufakat_server.services.queue.replicated.commands import AckBatch, Cancel, Extend, Nack
from mufakat_server.services.queue.replicated.state import Queue
from mufakat_server.services.sqs import shapes
from mufakat_server.services.sqs.batches import failed_entry, read_entries, visibility_ms_of
from mufakat_server.services.sqs.call import SqsCall
from mufakat_server.services.sqs.errors import SqsError
from mufakat_server.services.sqs.queues import find_queue

_HANDLE = re.compile(r"([1-9][0-9]{0,17})-([1-9][0-9]{0,17})")


def handle_of(delivery: dict[str, Any]) -> str:
    return f"{delivery['msg_id']}-{delivery['receipt']}"


async def delete_message(call: SqsCall, params: shapes.DeleteMessage) -> None:
    """Deletes a message. If it was redelivered to another consumer, it is kept without an error, as in Amazon SQS."""
    queue = await find_queue(call, params.queue_url)
    await _delete(call, queue, [_delivery(call, queue, params.receipt_handle)])


async def delete_message_batch(call: SqsCall, params: shapes.DeleteMessageBatch) -> shapes.DeleteMessageBatchResult:
    queue = await find_queue(call, params.queue_url)
    good, failed = read_entries(params.entries, lambda entry: _delivery(call, queue, entry.receipt_handle))
    if good:
        await _delete(call, queue, [delivery for _, delivery in good])
    successful = [shapes.DeleteMessageBatchResultEntry(id=entry.id) for entry, _ in good]
    return shapes.DeleteMessageBatchResult(successful=successful, failed=failed)


async def _delete(call: SqsCall, queue: Queue, deliveries: Sequence[tuple[int, str]]) -> None:
    """Deletes messages. Uses no idempotency key, because a retry is harmless and stored responses take memory."""
    check(await call.replicate_without_key(AckBatch(tuple(deliveries))))
    held = store_of(call.node()).messages
    # The ack fails if the visibility timeout has expired. SQS still lets the consumer delete the message, unless it
    # was delivered again (then it has a new receipt). `Cancel` removes such a message without an ack.
    late = tuple(
        message_id
        for message_id, receipt in deliveries
        if (message := held.get(message_id)) is not None
        and message.queue == queue.name
        and message.receipt == int(receipt)
    )
    if late:
        check(await call.replicate_without_key(Cancel(late)))


async def change_message_visibility(call: SqsCall, params: shapes.ChangeMessageVisibility) -> None:
    queue = await find_queue(call, params.queue_url)
    await _change_visibility(call, queue, params.receipt_handle, params.visibility_timeout)


async def change_message_visibility_batch(
    call: SqsCall, params: shapes.ChangeMessageVisibilityBatch
) -> shapes.ChangeMessageVisibilityBatchResult:
    queue = await find_queue(call, params.queue_url)
    entries, failed = read_entries(params.entries, lambda entry: entry)

    async def change(entry: shapes.ChangeMessageVisibilityBatchRequestEntry) -> SqsError | None:
        try:
            await _change_visibility(call, queue, entry.receipt_handle, entry.visibility_timeout)
        except SqsError as error:
            return error
        return None

    errors = await asyncio.gather(*(change(entry) for entry, _ in entries))
    successful = []
    for (entry, _), error in zip(entries, errors, strict=True):
        if error is None:
            successful.append(shapes.ChangeMessageVisibilityBatchResultEntry(id=entry.id))
        else:
            failed.append(failed_entry(entry.id, error))
    return shapes.ChangeMessageVisibilityBatchResult(successful=successful, failed=failed)


async def _change_visibility(call: SqsCall, queue: Queue, handle: str, seconds: int | None) -> None:
    """Changes the visibility timeout of a delivery. Raises `SqsError` if the delivery has ended."""
    message_id, receipt = _delivery(call, queue, handle)
    visibility_ms = visibility_ms_of(seconds)
    command = Extend(message_id, receipt, visibility_ms) if seconds != 0 else Nack(message_id, receipt)
    result = await call.replicate_without_key(command)
    check(result)
    if not result["ok"]:
        message = "The message is not in flight: its visibility ended, or it was deleted. Receive it again."
        raise SqsError("MessageNotInflight", message)


def _delivery(call: SqsCall, queue: Queue, handle: str) -> tuple[int, str]:
    """Parses a handle into message id and receipt. Raises `SqsError` if it is invalid or belongs to another queue."""
    found = _HANDLE.fullmatch(handle)
    held = None if found is None else store_of(call.node()).messages.get(int(found[1]))
    if found is None or (held is not None and held.queue != queue.name and held.receipt):
        message = f"`{handle[:100]}` is not a receipt handle of this queue; use the one that came with the message."
        raise SqsError("ReceiptHandleIsInvalid", message)
    return int(found[1]), found[2]
