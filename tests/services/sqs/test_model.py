"""Calls every operation of the published SQS model with each optional member, and without each required member."""

from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest
import pytest_asyncio
from botocore.model import OperationModel, ServiceModel

from mufakat_server.services.sqs.errors import ERRORS
from mufakat_server.services.sqs.table import OPERATIONS
from tests.services.sqs.server import Sqs, ask, client_of, serving_sqs

MODEL: ServiceModel = client_of(1).meta.service_model
ACCOUNT = "000000000000"
FIFO_ONLY = {"MessageDeduplicationId", "MessageGroupId", "ReceiveRequestAttemptId"}
#: A valid value for each member that does not come from the response of another operation.
VALUES: dict[str, Any] = {
    "AWSAccountIds": [ACCOUNT],
    "Actions": ["SendMessage"],
    "AttributeNames": ["All"],
    "Attributes": {"DelaySeconds": "0"},
    "DelaySeconds": 0,
    "Label": "label",
    "MaxNumberOfMessages": 1,
    "MaxNumberOfMessagesPerSecond": 500,
    "MaxResults": 1,
    "MessageAttributeNames": ["All"],
    "MessageAttributes": {"a": {"DataType": "String", "StringValue": "b"}},
    "MessageBody": "body",
    "MessageDeduplicationId": "id",
    "MessageGroupId": "group",
    "MessageSystemAttributeNames": ["All"],
    "MessageSystemAttributes": {"AWSTraceHeader": {"DataType": "String", "StringValue": "c"}},
    "NextToken": "a",
    "QueueName": "jobs",
    "QueueNamePrefix": "j",
    "QueueOwnerAWSAccountId": ACCOUNT,
    "ReceiveRequestAttemptId": "attempt",
    "TagKeys": ["team"],
    "Tags": {"team": "mail"},
    "VisibilityTimeout": 0,
    "WaitTimeSeconds": 0,
    "tags": {},
}


@pytest_asyncio.fixture
async def sqs() -> AsyncIterator[Sqs]:
    async with serving_sqs() as served:
        yield served


def name_in_python(operation: str) -> str:
    return next(name for name, wire in client_of(1).meta.method_to_api_mapping.items() if wire == operation)


async def made(sqs: Sqs, operation: OperationModel, member: str | None) -> dict[str, Any]:
    """Creates the resources that the operation needs and returns its required members plus `member`."""
    keeps_order = member in FIFO_ONLY
    attributes = {"FifoQueue": "true"} if keeps_order else {}
    url = await sqs.queue("jobs.fifo" if keeps_order else "jobs", **attributes)
    order = {"MessageGroupId": "a", "MessageDeduplicationId": "b"} if keeps_order else {}
    await sqs.send_message(QueueUrl=url, MessageBody="1", **order)
    (message,) = await sqs.received(url)
    if operation.name == "RemovePermission":
        await sqs.add_permission(QueueUrl=url, Label="label", AWSAccountIds=[ACCOUNT], Actions=["*"])
    known = VALUES | {"QueueUrl": url, "ReceiptHandle": message["ReceiptHandle"]}
    shape = operation.input_shape
    names = {*shape.required_members, *([member] if member else ())}
    if keeps_order and "MessageBody" in shape.members:
        names |= order.keys()
    asked = {name: known[name] for name in names - {"Entries"}}
    if "Entries" in names:
        entry = shape.members["Entries"].member
        asked["Entries"] = [{"Id": "a"} | {name: known[name] for name in entry.members if name in known}]
        if not keeps_order:
            asked["Entries"] = [{k: v for k, v in each.items() if k not in FIFO_ONLY} for each in asked["Entries"]]
    return asked


def members() -> Iterator[tuple[str, str | None]]:
    for name in MODEL.operation_names:
        shape = MODEL.operation_model(name).input_shape
        yield name, None
        yield from ((name, member) for member in shape.members if member not in shape.required_members)


@pytest.mark.parametrize(("name", "member"), [each for each in members() if "MoveTask" not in each[0]])
async def test_each_member_of_each_operation_is_accepted(sqs: Sqs, name: str, member: str | None) -> None:
    asked = await made(sqs, MODEL.operation_model(name), member)

    answer = await getattr(sqs, name_in_python(name))(**asked)

    assert not answer.get("Failed")


@pytest.mark.parametrize("name", MODEL.operation_names)
async def test_missing_required_member_is_rejected(sqs: Sqs, name: str) -> None:
    operation = MODEL.operation_model(name)
    careless = client_of(sqs.port, parameter_validation=False)
    whole = await made(sqs, operation, None) if "MoveTask" not in name else {}
    for missing in operation.input_shape.required_members:
        members = {member: value for member, value in whole.items() if member != missing}
        with pytest.raises(sqs.exceptions.ClientError) as refused:
            await ask(getattr(careless, name_in_python(name)), **members)
        assert refused.value.response["Error"]["Code"] == "MissingParameter"


def test_all_operations_and_errors_of_the_model_are_implemented() -> None:
    assert OPERATIONS.keys() == {*MODEL.operation_names}
    errors = {shape.name for shape in MODEL.error_shapes}
    assert errors <= ERRORS.keys()
