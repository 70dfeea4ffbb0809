"""Tests SQS message move tasks, which move dead letters, with boto3."""

from typing import Any

import pytest

from mufakat_server.services.protocols.sqs.addresses import arn_of
from mufakat_server.services.queue.replicated.model.commands import Delete
from mufakat_server.services.queue.replicated.moves.commands import MoveOn, Step
from tests.services.protocols.sqs.server import Sqs, code_of

DEAD = {"SourceArn": arn_of("dead")}
POLICY = f'{{"deadLetterTargetArn": "{arn_of("dead")}", "maxReceiveCount": 1}}'


@pytest.fixture(autouse=True)
async def dead_letters(sqs: Sqs) -> None:
    """Puts two dead letters from `jobs` into the queue `dead`."""
    await sqs.queue("dead")
    url = await sqs.queue("jobs", RedrivePolicy=POLICY)
    for body in ("tea", "rice"):
        await sqs.send_message(QueueUrl=url, MessageBody=body)
        (message,) = await sqs.received(url)
        await sqs.give_back(url, message)


def go_on(sqs: Sqs, task: int, moved: int, count_max: int = 1) -> None:
    """Applies one step of a move task, as the leader would propose it."""
    sqs.node.log.apply(MoveOn((Step(task, moved, count_max),)))


async def tasks(sqs: Sqs, **members: Any) -> list[dict[str, Any]]:
    return list((await sqs.list_message_move_tasks(**DEAD, **members))["Results"])


async def test_dead_letters_are_moved_back(sqs: Sqs) -> None:
    """Their receive count starts again."""
    started = await sqs.start_message_move_task(**DEAD)
    go_on(sqs, 1, 0)

    (task,) = await tasks(sqs)
    assert task.pop("StartedTimestamp") > 1_700_000_000_000
    assert task == {
        **started,
        **DEAD,
        "Status": "RUNNING",
        "ApproximateNumberOfMessagesMoved": 1,
        "ApproximateNumberOfMessagesToMove": 2,
    }
    go_on(sqs, 1, 1)
    assert [each["Status"] for each in await tasks(sqs)] == ["COMPLETED"]
    came = await sqs.received(await sqs.queue("jobs"))
    assert [each["Body"] for each in came] == ["tea", "rice"]
    assert {each["Attributes"]["ApproximateReceiveCount"] for each in came} == {"1"}


async def test_one_task_runs_and_can_be_cancelled(sqs: Sqs) -> None:
    started = await sqs.start_message_move_task(**DEAD)
    go_on(sqs, 1, 0)

    with pytest.raises(sqs.exceptions.UnsupportedOperation, match="already"):
        await sqs.start_message_move_task(**DEAD)
    assert await sqs.cancel_message_move_task(**started) == {"ApproximateNumberOfMessagesMoved": 1}
    with pytest.raises(sqs.exceptions.UnsupportedOperation, match="Only active tasks can be cancelled"):
        await sqs.cancel_message_move_task(**started)


async def test_retry_returns_the_task_of_the_first_attempt(sqs: Sqs) -> None:
    """SDKs send the same invocation id with every attempt."""
    sqs.add_headers({"amz-sdk-invocation-id": "one"})

    assert await sqs.start_message_move_task(**DEAD) == await sqs.start_message_move_task(**DEAD)


async def test_failed_task_reports_the_reason(sqs: Sqs) -> None:
    """Tasks are listed newest first. Without `MaxResults`, only the newest task is returned."""
    await sqs.queue("other")
    asked = {**DEAD, "DestinationArn": arn_of("other"), "MaxNumberOfMessagesPerSecond": 500}
    await sqs.start_message_move_task(**asked)
    sqs.node.log.apply(Delete("other"))
    go_on(sqs, 1, 0)

    (task,) = await tasks(sqs)
    assert {**task, **asked} == task
    assert "TaskHandle" not in task
    assert (task["Status"], task["FailureReason"]) == ("FAILED", "AWS.SimpleQueueService.NonExistentQueue")
    await sqs.start_message_move_task(**DEAD)
    assert [each["Status"] for each in await tasks(sqs, MaxResults=10)] == ["RUNNING", "FAILED"]


async def test_move_from_a_standard_queue_to_a_fifo_queue_is_rejected(sqs: Sqs) -> None:
    """FIFO consumers need a message group, so both queues must have the same type, as in a redrive policy."""
    await sqs.queue("jobs.fifo", FifoQueue="true")
    with pytest.raises(sqs.exceptions.ClientError, match="same type"):
        await sqs.start_message_move_task(**DEAD, DestinationArn=arn_of("jobs.fifo"))


async def test_invalid_request_is_rejected(sqs: Sqs) -> None:
    """`documented/queues.py` has the documented errors."""
    for operation, members, code in (
        (sqs.start_message_move_task, {"SourceArn": "dead"}, "InvalidParameterValue"),
        (sqs.start_message_move_task, {**DEAD, "DestinationArn": arn_of("dead")}, "InvalidParameterValue"),
        (sqs.cancel_message_move_task, {"TaskHandle": "one"}, "ResourceNotFoundException"),
    ):
        assert await code_of(operation(**members)) == code, members
