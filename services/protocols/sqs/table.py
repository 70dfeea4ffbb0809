"""The table of SQS operations, with the request type, the role, the names to check and the handler of each."""

from collections.abc import Awaitable, Callable, Iterator
from typing import Any, NamedTuple, get_type_hints

from mufakat_server.services.base.api.access import check_names
from mufakat_server.services.base.api.operation import Right
from mufakat_server.services.queue.api.bodies import message_id_of
from mufakat_server.services.queue.api.ownership import check_messages, check_move

from . import deliveries, moving, permissions, queues, receiving, sending
from .addresses import queue_of_arn, queue_of_url
from .call import SqsCall
from .redrive import policy_of, target_and_count
from .shapes import CancelMessageMoveTask, Shape

CarryOut = Callable[[Any, Any], Awaitable[Shape | None]]


class Row(NamedTuple):
    asked: type[Shape]
    #: The role that the caller's token needs. Mufakat's own HTTP API requires the same role for this action.
    right: Right
    carry_out: CarryOut


def _rows(right: Right, *operations: CarryOut) -> dict[str, Row]:
    """Builds rows from handlers. A handler with `params: SendMessage` serves the operation `SendMessage`."""
    asked = [get_type_hints(carry_out)["params"] for carry_out in operations]
    return {kind.__name__: Row(kind, right, each) for kind, each in zip(asked, operations, strict=True)}


OPERATIONS: dict[str, Row] = {
    **_rows(
        "reader",
        queues.get_queue_url,
        queues.list_queues,
        queues.get_queue_attributes,
        queues.list_queue_tags,
        queues.list_dead_letter_source_queues,
        moving.list_message_move_tasks,
    ),
    **_rows(
        "client",
        sending.send_message,
        sending.send_message_batch,
        receiving.receive_message,
        deliveries.delete_message,
        deliveries.delete_message_batch,
        deliveries.change_message_visibility,
        deliveries.change_message_visibility_batch,
        queues.create_queue,
        queues.set_queue_attributes,
        queues.tag_queue,
        queues.untag_queue,
        permissions.add_permission,
        permissions.remove_permission,
    ),
    **_rows(
        "admin",
        queues.delete_queue,
        queues.purge_queue,
        moving.start_message_move_task,
        moving.cancel_message_move_task,
    ),
}


async def check_request(call: SqsCall, params: Shape) -> None:
    """Raises a 403 `ApiError` if the request uses a queue outside the token's prefixes. Operations that list
    queues filter their results instead."""
    if call.token is None or not call.token.is_limited:
        return
    check_names(call.token, _queues(params))
    # A receipt handle starts with "<message id>-<receipt>". The message may not be in the queue that the URL names.
    handles = (getattr(each, "receipt_handle", "").split("-") for each in getattr(params, "entries", (params,)))
    await check_messages(call, [(message_id_of(parts[0]), parts[1]) for parts in handles if len(parts) > 1])
    if isinstance(params, CancelMessageMoveTask):
        await check_move(call, message_id_of(params.task_handle))


def _queues(params: Shape) -> Iterator[str | None]:
    """Yields the name of each queue that the request mentions. Yields None for a missing field, and for an invalid
    ARN or policy, which the operation itself rejects later."""
    if hasattr(params, "queue_url"):
        yield queue_of_url(params.queue_url)
    yield getattr(params, "queue_name", None)
    yield queue_of_arn(getattr(params, "source_arn", None))
    yield queue_of_arn(getattr(params, "destination_arn", None))
    attributes = getattr(params, "attributes", None) or {}
    yield target_and_count(policy_of(attributes.get("RedrivePolicy", "")) or {})[0]
