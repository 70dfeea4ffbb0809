"""An SQS client that depends on Amazon's rules for FIFO queues and message attributes."""


import aiohttp

from tests.released.programs.told import Told

from .operations import ATTRIBUTES, Sqs


async def program(addresses: list[str], told: Told) -> None:
    async with aiohttp.ClientSession(addresses[0]) as session:
        sqs = Sqs(session, told)
        attributes = {"FifoQueue": "True", "ContentBasedDeduplication": "true", "DelaySeconds": "900"}
        url = (await sqs("CreateQueue", QueueName="orders.fifo", Attributes=attributes))["QueueUrl"]
        for body in ("a1", "b1", "a2", "b2"):
            message = {"MessageBody": body, "MessageGroupId": body[0], "MessageAttributes": ATTRIBUTES}
            await sqs("SendMessage", QueueUrl=url, **message)
        await sqs("ReceiveMessage", QueueUrl=url)
        await sqs("SetQueueAttributes", QueueUrl=url, Attributes={"DelaySeconds": "0"})
        for attempt, names in (("first", "*"), ("first", "*"), ("second", "bytes.*")):
            options = {"ReceiveRequestAttemptId": attempt, "MessageAttributeNames": [names]}
            await sqs("ReceiveMessage", QueueUrl=url, MaxNumberOfMessages=2, **options)
        await sqs("TagQueue", QueueUrl=url, Tags={})
        await sqs("SetQueueAttributes", QueueUrl=url, Attributes={"RedrivePolicy": "{"})
        await sqs("AddPermission", QueueUrl=url, Label="send", AWSAccountIds=["1" * 12], Actions=["SendMessage"])
        await sqs("GetQueueAttributes", QueueUrl=url, AttributeNames=["Policy"])
