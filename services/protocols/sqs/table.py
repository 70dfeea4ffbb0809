"""The table of SQS operations, with the request type, the required role and the handler of each."""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, get_type_hints

from mufakat_server.services.base.api.operation import Right

from . import deliveries, moving, permissions, queues, receiving, sending
from .shapes import Shape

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
