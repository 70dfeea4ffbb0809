"""The SQS operations that move messages out of a dead letter queue. Mufakat calls an SQS "move task" a "move"."""

from collections.abc import Mapping

from mufakat_server.services.base.api.answers import check
from mufakat_server.services.queue.api.bodies import message_id_of
from mufakat_server.services.queue.replicated.indexes.queue import Queue
from mufakat_server.services.queue.replicated.life_cycle.arrivals import FIFO
from mufakat_server.services.queue.replicated.moves.commands import CancelMove, Move
from mufakat_server.services.queue.replicated.moves.state import FailureReason, MoveRecord

from . import shapes
from .addresses import arn_of, queue_of_arn
from .batches import check_count
from .call import SqsCall
from .errors import SqsError

PER_SECOND_MAX = 500
#: Maximum number of tasks in one listing.
RESULTS_MAX = 10

_FAILURE: dict[FailureReason, str] = {
    "no_source": "CouldNotDetermineMessageSource",
    "queue_gone": "AWS.SimpleQueueService.NonExistentQueue",
    "queue_full": "OverLimit",
}


async def start_message_move_task(
    call: SqsCall, params: shapes.StartMessageMoveTask
) -> shapes.StartMessageMoveTaskResult:
    """Starts a move. Without a destination, each message returns to the queue in which it became a dead letter."""
    per_second = params.max_number_of_messages_per_second
    check_count("MaxNumberOfMessagesPerSecond", per_second, PER_SECOND_MAX)
    queues = (await call.linearizable()).store.queues
    source = _named(queues, "SourceArn", params.source_arn)
    to = _named(queues, "DestinationArn", params.destination_arn) if params.destination_arn else ""
    if all(each.settings.dead_letter_queue != source for each in queues.values()):
        raise SqsError("InvalidParameterValue", "Source queue must be configured as a Dead Letter Queue.")
    if to == source:
        raise SqsError("InvalidParameterValue", "DestinationArn must differ from SourceArn.")
    if to and to.endswith(FIFO) != source.endswith(FIFO):
        raise SqsError("InvalidParameterValue", "DestinationArn must name a queue of the same type as SourceArn.")
    result = await call.replicate(Move(source, to, per_second or 0, call.context.host_state.wall_clock.now_ms()))
    check(result)
    if not result["ok"]:
        raise SqsError(
            "UnsupportedOperation",
            "There is already a task running. Only one active task is allowed for a source queue arn at a given "
            "time.",
        )
    return shapes.StartMessageMoveTaskResult(task_handle=result["move_id"])


async def cancel_message_move_task(
    call: SqsCall, params: shapes.CancelMessageMoveTask
) -> shapes.CancelMessageMoveTaskResult:
    result = await call.replicate(CancelMove(message_id_of(params.task_handle)))
    check(result)
    if result["ok"]:
        return shapes.CancelMessageMoveTaskResult(approximate_number_of_messages_moved=result["moved"])
    if result["reason"] == "ended":
        raise SqsError("UnsupportedOperation", "Only active tasks can be cancelled.")
    raise SqsError("ResourceNotFoundException", "Task does not exist.")


async def list_message_move_tasks(
    call: SqsCall, params: shapes.ListMessageMoveTasks
) -> shapes.ListMessageMoveTasksResult:
    """Lists tasks, newest first. Returns only one task unless MaxResults is higher."""
    check_count("MaxResults", params.max_results, RESULTS_MAX)
    machine = await call.linearizable()
    moves = machine.features.moves.of(_named(machine.store.queues, "SourceArn", params.source_arn))
    return shapes.ListMessageMoveTasksResult(results=[_task_entry(each) for each in moves[: params.max_results or 1]])


def _named(queues: Mapping[str, Queue], field: str, arn: str) -> str:
    name = queue_of_arn(arn)
    if name is None:
        form = "arn:<partition>:<service>:<region>:<account-id>:<resource-id>"
        raise SqsError("InvalidParameterValue", f"You must use this format to specify the {field}: {form}")
    if name not in queues:
        message = f"The resource that you specified for the {field} parameter doesn't exist."
        raise SqsError("ResourceNotFoundException", message)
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
