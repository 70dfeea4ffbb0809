"""The SQS operations that move messages out of a dead letter queue. An SQS "task" is a `queue.move` in Mufakat."""

from collections.abc import Mapping

from mufakat_server.services.api.answers import check
from mufakat_server.services.api.call import Call
from mufakat_server.services.queue.bodies import message_id_of
from mufakat_server.services.queue.moves.commands import CancelMove, Move
from mufakat_server.services.queue.moves.state import FailureReason, MoveRecord
from mufakat_server.services.queue.replicated.arrivals import FIFO
from mufakat_server.services.queue.replicated.state import Queue
from mufakat_server.services.sqs import shapes
from mufakat_server.services.sqs.addresses import arn_of, queue_of_arn
from mufakat_server.services.sqs.batches import check_range
from mufakat_server.services.sqs.errors import SqsError

PER_SECOND_MAX = 500
#: Maximum number of tasks in one listing.
RESULTS_MAX = 10

_FAILURE: dict[FailureReason, str] = {
    "no_source": "CouldNotDetermineMessageSource",
    "queue_gone": "AWS.SimpleQueueService.NonExistentQueue",
    "queue_full": "OverLimit",
}


async def start_message_move_task(
    call: Call, params: shapes.StartMessageMoveTask
) -> shapes.StartMessageMoveTaskResult:
    """Starts a move. Without a destination, each message returns to the queue in which it became a dead letter."""
    per_second = params.max_number_of_messages_per_second
    check_range("MaxNumberOfMessagesPerSecond", per_second, PER_SECOND_MAX, 1)
    queues = (await call.linearizable()).store.queues
    source = _named(queues, "SourceArn", params.source_arn)
    to = "" if params.destination_arn is None else _named(queues, "DestinationArn", params.destination_arn)
    if all(each.settings.dead_letter_queue != source for each in queues.values()):
        message = "SourceArn must name the dead letter queue of another queue: one that a RedrivePolicy names."
        raise SqsError("InvalidParameterValue", message)
    if to == source:
        raise SqsError("InvalidParameterValue", "DestinationArn must name another queue than SourceArn.")
    if to and to.endswith(FIFO) != source.endswith(FIFO):
        raise SqsError("InvalidParameterValue", "DestinationArn must name a queue of the same type as SourceArn.")
    result = await call.replicate(Move(source, to, per_second or 0, call.context.environment.wall_ms()))
    check(result)
    if not result["ok"]:
        message = "A task moves messages from this queue already; wait for its end, or cancel it."
        raise SqsError("UnsupportedOperation", message)
    return shapes.StartMessageMoveTaskResult(task_handle=result["move_id"])


async def cancel_message_move_task(
    call: Call, params: shapes.CancelMessageMoveTask
) -> shapes.CancelMessageMoveTaskResult:
    result = await call.replicate(CancelMove(message_id_of(params.task_handle)))
    check(result)
    if result["ok"]:
        return shapes.CancelMessageMoveTaskResult(approximate_number_of_messages_moved=result["moved"])
    if result["reason"] == "ended":
        raise SqsError("UnsupportedOperation", "The task has ended; only one that runs can be cancelled.")
    raise SqsError("ResourceNotFoundException", "No task has this TaskHandle; ListMessageMoveTasks has it.")


async def list_message_move_tasks(
    call: Call, params: shapes.ListMessageMoveTasks
) -> shapes.ListMessageMoveTasksResult:
    """Lists tasks, newest first. Returns only one task unless MaxResults is higher."""
    check_range("MaxResults", params.max_results, RESULTS_MAX, 1)
    store = (await call.linearizable()).store
    moves = store.moves.of(_named(store.queues, "SourceArn", params.source_arn))
    return shapes.ListMessageMoveTasksResult(results=[_task_entry(each) for each in moves[: params.max_results or 1]])


def _named(queues: Mapping[str, Queue], field: str, arn: str) -> str:
    name = queue_of_arn(arn)
    if name not in queues:
        raise SqsError("ResourceNotFoundException", f"There is no queue `{name[:100]}`, which {field} names.")
    return name


def _task_entry(move: MoveRecord) -> shapes.ListMessageMoveTasksResultEntry:
    said = move.said
    return shapes.ListMessageMoveTasksResultEntry(
        task_handle=str(move.id) if move.state == "running" else None,
        status=move.state.upper(),
        source_arn=arn_of(said.queue),
        destination_arn=arn_of(said.to) if said.to else None,
        max_number_of_messages_per_second=said.per_second or None,
        approximate_number_of_messages_moved=move.moved,
        approximate_number_of_messages_to_move=move.count,
        failure_reason=None if move.trouble is None else _FAILURE[move.trouble],
        started_timestamp=said.began_ms,
    )
