"""All operations of SQS: what is asked, who may, and who carries it out."""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, get_type_hints

from mufakat_server.services.api.operation import Right
from mufakat_server.services.sqs import deliveries, moving, queues, receiving, sending
from mufakat_server.services.sqs.shapes import Shape

CarryOut = Callable[[Any, Any], Awaitable[Shape | None]]


class Row(NamedTuple):
    """One operation."""

    asked: type[Shape]
    #: Who may ask, as for the queues' own operation that does the same.
    right: Right
    carry_out: CarryOut


def _rows(right: Right, *operations: CarryOut) -> dict[str, Row]:
    """By the name that SQS has for each: that of what it is asked with."""
    asked = [get_type_hints(carry_out)["asked"] for carry_out in operations]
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
        queues.add_permission,
        queues.remove_permission,
    ),
    **_rows(
        "admin",
        queues.delete_queue,
        queues.purge_queue,
        moving.start_message_move_task,
        moving.cancel_message_move_task,
    ),
}
