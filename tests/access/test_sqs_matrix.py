"""Asks every SQS operation with every role, with and without a prefix.

In a request, `@` stands for the beginning of a queue name, `#handle` for the receipt handle of a message in flight,
and `#task` for a running move. Each request is sent once with only the token's own queues, and once more for each
place with another team's queue there.
"""

import json
from itertools import product

import pytest

from mufakat_server.services.protocols.sqs.table import OPERATIONS
from tests.access.tools import ADMIN, OTHER, OWN, USERS, filled, variants

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ARN = "arn:aws:sqs:us-east-1:000000000000:"
URL = {"QueueUrl": "http://localhost/000000000000/@sqs"}
DEAD_URL = {"QueueUrl": "http://localhost/000000000000/@sqs-dead"}
POLICY = {"RedrivePolicy": json.dumps({"deadLetterTargetArn": f"{ARN}@sqs-dead", "maxReceiveCount": 1000})}
HANDLE, TIMEOUT = {"ReceiptHandle": "#handle"}, {"VisibilityTimeout": 600}

REQUESTS = {
    "GetQueueUrl": ("reader", {"QueueName": "@sqs"}),
    "ListQueues": ("reader", {}),
    "GetQueueAttributes": ("reader", URL),
    "ListQueueTags": ("reader", URL),
    "ListDeadLetterSourceQueues": ("reader", DEAD_URL),
    "ListMessageMoveTasks": ("reader", {"SourceArn": f"{ARN}@sqs-dead"}),
    "SendMessage": ("client", URL | {"MessageBody": "a"}),
    "SendMessageBatch": ("client", URL | {"Entries": [{"Id": "a", "MessageBody": "a"}]}),
    "ReceiveMessage": ("client", URL),
    "DeleteMessage": ("client", URL | HANDLE),
    "DeleteMessageBatch": ("client", URL | {"Entries": [{"Id": "a", **HANDLE}]}),
    "ChangeMessageVisibility": ("client", URL | HANDLE | TIMEOUT),
    "ChangeMessageVisibilityBatch": ("client", URL | {"Entries": [{"Id": "a", **HANDLE, **TIMEOUT}]}),
    "CreateQueue": ("client", {"QueueName": "@sqs-new", "Attributes": POLICY}),
    "SetQueueAttributes": ("client", URL | {"Attributes": POLICY}),
    "TagQueue": ("client", URL | {"Tags": {"a": "b"}}),
    "UntagQueue": ("client", URL | {"TagKeys": ["a"]}),
    "AddPermission": ("client", URL | {"Label": "a", "AWSAccountIds": ["111122223333"], "Actions": ["SendMessage"]}),
    "RemovePermission": ("client", URL | {"Label": "a"}),
    "DeleteQueue": ("admin", URL),
    "PurgeQueue": ("admin", URL),
    "StartMessageMoveTask": ("admin", {"SourceArn": f"{ARN}@sqs-dead", "DestinationArn": f"{ARN}@sqs"}),
    "CancelMessageMoveTask": ("admin", {"TaskHandle": "#task"}),
}

ACCESS_ERRORS = ("AccessDenied", "MissingAuthenticationToken")


def test_the_table_has_every_operation():
    assert REQUESTS.keys() == OPERATIONS.keys()


@pytest.mark.parametrize("name", REQUESTS)
async def test_operation_allows_exactly_the_right_tokens(site, name):
    role, request = REQUESTS[name]
    text = json.dumps(request)
    found, expected, successes = {}, {}, set()

    async def new_id(kind, prefix):
        if kind == "task":
            await site.ask(ADMIN, "queue.enq_batch", queue=f"{prefix}slow", messages=[{"payload": 1}] * 100)
            move = await site.ask(ADMIN, "queue.move", queue=f"{prefix}slow", to=f"{prefix}moved", per_second=1)
            return move["move_id"]
        await site.ask(ADMIN, "queue.push", queue=f"{prefix}sqs", payload=1)
        _, answer = await site.sqs(ADMIN, "ReceiveMessage", QueueUrl=site.queue_url(f"{prefix}sqs"))
        return answer["Messages"][0]["ReceiptHandle"]

    is_changed = True
    for prefixes, user in product(variants(text), USERS):
        if is_changed:
            await create_queues(site, name)
        code, _ = await site.sqs(user, name, **json.loads(await filled(text, prefixes, new_id)))
        is_changed = role != "reader" and code not in ACCESS_ERRORS
        # An allowed request may still fail, for example with a handle that belongs to another queue.
        found[prefixes, user.name] = code if code in ACCESS_ERRORS else None
        expected[prefixes, user.name] = None if user.may(role, prefixes) else ACCESS_ERRORS[user.role == "public"]
        successes |= {user} if code is None and OTHER not in prefixes else set()

    assert found == expected
    assert successes == {user for user in USERS if user.may(role)}


async def create_queues(site, operation):
    for prefix in (OWN, OTHER):
        await site.ask(ADMIN, "queue.config", queue=f"{prefix}sqs-dead")
        await site.ask(ADMIN, "queue.config", queue=f"{prefix}sqs", dead_letter_queue=f"{prefix}sqs-dead")
        if operation.endswith("Permission"):
            opposite = "RemovePermission" if operation == "AddPermission" else "AddPermission"
            await site.sqs(ADMIN, opposite, **json.loads(json.dumps(REQUESTS[opposite][1]).replace("@", prefix)))
