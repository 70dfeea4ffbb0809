"""Calls every operation of the published SQS model with each of its optional members."""

from typing import Any

import pytest
from botocore import xform_name
from botocore.model import OperationModel

from tests.services.protocols.sqs.requests import MODEL
from tests.services.protocols.sqs.server import Sqs

pytestmark = pytest.mark.long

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
    "QueueNamePrefix": "j",
    "QueueOwnerAWSAccountId": ACCOUNT,
    "ReceiveRequestAttemptId": "attempt",
    "TagKeys": ["team"],
    "Tags": {"team": "mail"},
    "VisibilityTimeout": 0,
    "WaitTimeSeconds": 0,
    "tags": {},
}


async def made(sqs: Sqs, operation: OperationModel, member: str | None) -> dict[str, Any]:
    """Creates the resources that the operation needs and returns its required members plus `member`."""
    order = {"MessageGroupId": "a", "MessageDeduplicationId": "b"} if member in FIFO_ONLY else {}
    name = f"jobs-{member}"
    url = await (sqs.queue(f"{name}.fifo", FifoQueue="true") if order else sqs.queue(name))
    known, shape = VALUES | {"QueueName": name, "QueueUrl": url}, operation.input_shape
    if operation.name.startswith(("ChangeMessage", "DeleteMessage")):
        await sqs.send_message(QueueUrl=url, MessageBody="1")
        known["ReceiptHandle"] = (await sqs.received(url))[0]["ReceiptHandle"]
    if operation.name == "RemovePermission":
        await sqs.add_permission(QueueUrl=url, Label="label", AWSAccountIds=[ACCOUNT], Actions=["*"])
    if "Entries" in shape.members:
        of_entry = shape.members["Entries"].member.members.keys() - {"Id", *FIFO_ONLY}
        known["Entries"] = [{"Id": "a"} | {each: known[each] for each in of_entry}]
    return {each: known[each] for each in shape.members if each in (*shape.required_members, member, *order)}


async def test_each_member_of_each_operation_is_accepted(sqs: Sqs) -> None:
    """`test_move_tasks.py` covers the members of move tasks."""
    for operation in (MODEL.operation_model(name) for name in MODEL.operation_names if "MoveTask" not in name):
        shape = operation.input_shape
        for member in (None, *(each for each in shape.members if each not in shape.required_members)):
            answer = await getattr(sqs, xform_name(operation.name))(**await made(sqs, operation, member))

            assert not answer.get("Failed"), (operation.name, member)
