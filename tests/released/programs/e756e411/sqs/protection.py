"""An SQS client that asks for encryption and for a policy that the cluster cannot enforce."""

import json

import aiohttp

from tests.released.programs.told import Told

from .operations import Sqs

DENY = {"Version": "2012-10-17", "Statement": [{"Effect": "Deny", "Principal": "*", "Action": "sqs:SendMessage"}]}


async def program(addresses: list[str], told: Told) -> None:
    async with aiohttp.ClientSession(addresses[0]) as session:
        sqs = Sqs(session, told)
        url = (await sqs("CreateQueue", QueueName="secrets"))["QueueUrl"]
        for attributes in ({"SqsManagedSseEnabled": "true"}, {"KmsMasterKeyId": "key"}, {"Policy": json.dumps(DENY)}):
            await sqs("SetQueueAttributes", QueueUrl=url, Attributes=attributes)
        await sqs("GetQueueAttributes", QueueUrl=url, AttributeNames=["SqsManagedSseEnabled", "Policy"])
