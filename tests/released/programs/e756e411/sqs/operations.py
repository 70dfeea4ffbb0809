"""An SQS client that calls every operation that the release supports."""

import json
from typing import Any
from urllib.parse import urlsplit
from xml.etree import ElementTree

import aiohttp

from tests.released.programs.told import Told, kinds_of

ARN = "arn:aws:sqs:us-east-1:000000000000:"
#: Fields that differ between runs, and error messages.
VARY = {
    "ApproximateFirstReceiveTimestamp", "CreatedTimestamp", "LastModifiedTimestamp", "Message", "MessageId",
    "NextToken", "ReceiptHandle", "RequestId", "SentTimestamp", "SequenceNumber", "StartedTimestamp", "TaskHandle",
    "message",
}  # fmt: skip
ATTRIBUTES = {
    "text": {"DataType": "String", "StringValue": "hello"},
    "number": {"DataType": "Number", "StringValue": "7"},
    "bytes.raw": {"DataType": "Binary", "BinaryValue": "AAE="},
}


class Sqs:
    """Sends requests in the JSON protocol of current SDKs or the older query protocol, and records the responses."""

    def __init__(self, session: aiohttp.ClientSession, told: Told) -> None:
        self._session = session
        self._told = told

    async def __call__(self, operation: str, **fields: Any) -> Any:
        headers = {"X-Amz-Target": f"AmazonSQS.{operation}", "Content-Type": "application/x-amz-json-1.0"}
        async with self._session.post("/", data=json.dumps(fields), headers=headers) as response:
            answer = json.loads(await response.read() or "{}")
        recorded = {"status": response.status, "body": _stable(answer)}
        if response.status != 200:
            recorded["error"] = response.headers.get("x-amzn-query-error")
        self._told(" ".join((operation, *fields)), recorded)
        return answer

    async def query(self, action: str, fields: dict[str, str]) -> None:
        async with self._session.post("/", data={"Action": action, "Version": "2012-11-05", **fields}) as response:
            document = ElementTree.fromstring(await response.read())
        elements = [(each.tag.rpartition("}")[2], each) for each in document.iter()]
        texts = [[tag, None if len(each) else _stable(each.text, tag)] for tag, each in elements]
        self._told(" ".join((f"Action={action}", *fields)), {"status": response.status, "elements": texts})


def _stable(value: Any, name: str = "") -> Any:
    if isinstance(value, dict):
        return {key: _stable(each, key) for key, each in value.items()}
    if isinstance(value, list):
        return [_stable(each, name) for each in value]
    if name in VARY:
        return kinds_of(value)
    return urlsplit(value).path if isinstance(value, str) and value.startswith("http://") else value


async def program(addresses: list[str], told: Told) -> None:
    async with aiohttp.ClientSession(addresses[0]) as session:
        sqs = Sqs(session, told)
        url = await manages_a_queue(sqs)
        await sends_and_receives(sqs, url)
        await uses_batches(sqs, url)
        await uses_the_query_protocol(sqs, url)
        await uses_a_fifo_queue(sqs)
        await moves_dead_letters(sqs)
        await sqs("PurgeQueue", QueueUrl=url)
        await sqs("DeleteQueue", QueueUrl=url)
        await sqs("SendMessage", QueueUrl=url, MessageBody="too late")


async def manages_a_queue(sqs: Sqs) -> str:
    created = await sqs("CreateQueue", QueueName="mail", Attributes={"VisibilityTimeout": "60"}, tags={"team": "a"})
    url: str = created["QueueUrl"]
    await sqs("CreateQueue", QueueName="mail", Attributes={"VisibilityTimeout": "61"})
    await sqs("CreateQueue", QueueName="mail-2")
    await sqs("GetQueueUrl", QueueName="mail")
    await sqs("GetQueueUrl", QueueName="none")
    page = await sqs("ListQueues", QueueNamePrefix="mail", MaxResults=1)
    await sqs("ListQueues", QueueNamePrefix="mail", MaxResults=1, NextToken=page["NextToken"])
    await sqs("SetQueueAttributes", QueueUrl=url, Attributes={"MessageRetentionPeriod": "3600"})
    await sqs("SetQueueAttributes", QueueUrl=url, Attributes={"NoSuchAttribute": "1"})
    await sqs("GetQueueAttributes", QueueUrl=url, AttributeNames=["All"])
    await sqs("TagQueue", QueueUrl=url, Tags={"cost": "b"})
    await sqs("UntagQueue", QueueUrl=url, TagKeys=["team"])
    await sqs("ListQueueTags", QueueUrl=url)
    await sqs("AddPermission", QueueUrl=url, Label="l", AWSAccountIds=["123456789012"], Actions=["SendMessage"])
    await sqs("RemovePermission", QueueUrl=url, Label="l")
    return url


async def sends_and_receives(sqs: Sqs, url: str) -> None:
    await sqs("SendMessage", QueueUrl=url, MessageBody="héllo", MessageAttributes=ATTRIBUTES, DelaySeconds=1)
    await sqs("SendMessage", QueueUrl=url, MessageBody="")
    await sqs("ReceiveMessage", QueueUrl=url, MaxNumberOfMessages=11)
    for _ in range(2):
        received = await sqs(
            "ReceiveMessage", QueueUrl=url, WaitTimeSeconds=10, VisibilityTimeout=30, MessageAttributeNames=["All"],
            MessageSystemAttributeNames=["All"],
        )  # fmt: skip
        handle = received["Messages"][0]["ReceiptHandle"]
        await sqs("ChangeMessageVisibility", QueueUrl=url, ReceiptHandle=handle, VisibilityTimeout=0)
    received = await sqs("ReceiveMessage", QueueUrl=url, AttributeNames=["ApproximateReceiveCount"])
    await sqs("DeleteMessage", QueueUrl=url, ReceiptHandle=received["Messages"][0]["ReceiptHandle"])
    await sqs("DeleteMessage", QueueUrl=url, ReceiptHandle="no handle")
    await sqs("ReceiveMessage", QueueUrl=url)


async def uses_batches(sqs: Sqs, url: str) -> None:
    entries = [{"Id": "a", "MessageBody": "1"}, {"Id": "b", "MessageBody": "2"}]
    invalid = {"Id": "c", "MessageBody": "3", "DelaySeconds": 901}
    await sqs("SendMessageBatch", QueueUrl=url, Entries=[*entries, invalid])
    await sqs("SendMessageBatch", QueueUrl=url, Entries=[entries[0]] * 2)
    await sqs("SendMessageBatch", QueueUrl=url, Entries=[])
    received = await sqs("ReceiveMessage", QueueUrl=url, MaxNumberOfMessages=10)
    handles = [{"Id": each["Body"], "ReceiptHandle": each["ReceiptHandle"]} for each in received["Messages"]]
    longer = [{**each, "VisibilityTimeout": 120} for each in handles]
    await sqs("ChangeMessageVisibilityBatch", QueueUrl=url, Entries=longer)
    await sqs("DeleteMessageBatch", QueueUrl=url, Entries=[*handles, {"Id": "x", "ReceiptHandle": "no handle"}])


async def uses_the_query_protocol(sqs: Sqs, url: str) -> None:
    attribute = {"Name": "text", "Value.DataType": "String", "Value.StringValue": "a"}
    fields = {f"MessageAttribute.1.{name}": value for name, value in attribute.items()}
    await sqs.query("SendMessage", {"QueueUrl": url, "MessageBody": "<hello>", **fields})
    await sqs.query("ReceiveMessage", {"QueueUrl": url, "MessageAttributeName.1": "All"})
    await sqs.query("ListQueues", {"QueueNamePrefix": "mail"})
    await sqs.query("GetQueueUrl", {"QueueName": "none"})


async def uses_a_fifo_queue(sqs: Sqs) -> None:
    attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
    url = (await sqs("CreateQueue", QueueName="orders.fifo", Attributes=attributes))["QueueUrl"]
    await sqs("SendMessage", QueueUrl=url, MessageBody="without a group")
    for body in ("1", "1", "2"):
        await sqs("SendMessage", QueueUrl=url, MessageBody=body, MessageGroupId="a")
    for body in ("3", "4"):
        await sqs("SendMessage", QueueUrl=url, MessageBody=body, MessageGroupId="b", MessageDeduplicationId="d")
    for _ in range(2):
        await sqs("ReceiveMessage", QueueUrl=url, AttributeNames=["All"], ReceiveRequestAttemptId="attempt")
    await sqs("ReceiveMessage", QueueUrl=url, MaxNumberOfMessages=10)


async def moves_dead_letters(sqs: Sqs) -> None:
    dead = (await sqs("CreateQueue", QueueName="dead"))["QueueUrl"]
    policy = json.dumps({"deadLetterTargetArn": f"{ARN}dead", "maxReceiveCount": 1})
    url = (await sqs("CreateQueue", QueueName="jobs", Attributes={"RedrivePolicy": policy}))["QueueUrl"]
    await sqs("ListDeadLetterSourceQueues", QueueUrl=dead)
    await sqs("SendMessage", QueueUrl=url, MessageBody="fails")
    for queue in (url, dead):
        received = await sqs("ReceiveMessage", QueueUrl=queue, WaitTimeSeconds=10, AttributeNames=["All"])
        handle = received["Messages"][0]["ReceiptHandle"]
        await sqs("ChangeMessageVisibility", QueueUrl=queue, ReceiptHandle=handle, VisibilityTimeout=0)
    task = await sqs("StartMessageMoveTask", SourceArn=f"{ARN}dead", MaxNumberOfMessagesPerSecond=10)
    await sqs("ReceiveMessage", QueueUrl=url, WaitTimeSeconds=10)
    await sqs("ListMessageMoveTasks", SourceArn=f"{ARN}dead")
    await sqs("CancelMessageMoveTask", TaskHandle=task["TaskHandle"])
