"""The SQS operations AddPermission and RemovePermission, which edit the attribute `Policy`.

The policy is stored and returned, but not enforced. Access depends only on the client's access token.
"""

import json
import re
from typing import Any

from mufakat_server.services.queue.replicated.indexes.queue import Queue

from . import shapes
from .addresses import arn_of, queue_of_url
from .attributes import TEXT_BYTES_MAX, attributes_of, configure_of
from .call import SqsCall
from .errors import SqsError, invalid_value, missing_parameter
from .protection import statements_of
from .queues import configure, read_queue
from .redrive import policy_of

#: Maximum number of actions in a statement.
ACTIONS_MAX = 7
ACTIONS = frozenset((
    "*", "AddPermission", "CancelMessageMoveTask", "ChangeMessageVisibility", "ChangeMessageVisibilityBatch",
    "CreateQueue", "DeleteMessage", "DeleteMessageBatch", "DeleteQueue", "GetQueueAttributes", "GetQueueUrl",
    "ListDeadLetterSourceQueues", "ListMessageMoveTasks", "ListQueueTags", "ListQueues", "PurgeQueue",
    "ReceiveMessage", "RemovePermission", "SendMessage", "SendMessageBatch", "SetQueueAttributes",
    "StartMessageMoveTask", "TagQueue", "UntagQueue",
))  # fmt: skip

_LABEL = re.compile(r"[A-Za-z0-9_-]{1,80}")


async def add_permission(call: SqsCall, params: shapes.AddPermission) -> None:
    queue = await read_queue(call, queue_of_url(params.queue_url))
    _check_permission(params)
    policy = _stored_policy(queue)
    if any(_is_labelled(each, params.label) for each in policy["Statement"]):
        raise invalid_value("Label", params.label, "Already exists.")
    statement = {
        "Sid": params.label,
        "Effect": "Allow",
        "Principal": {"AWS": _one_or_list([f"arn:aws:iam::{each}:root" for each in params.aws_account_ids])},
        "Action": _one_or_list([f"SQS:{action}" for action in params.actions]),
        "Resource": arn_of(queue.name),
    }
    await _store(call, queue, policy, [*policy["Statement"], statement])


async def remove_permission(call: SqsCall, params: shapes.RemovePermission) -> None:
    queue = await read_queue(call, queue_of_url(params.queue_url))
    policy = _stored_policy(queue)
    remaining = [each for each in policy["Statement"] if not _is_labelled(each, params.label)]
    if len(remaining) == len(policy["Statement"]):
        raise invalid_value("Label", params.label, "can't find label.")
    await _store(call, queue, policy, remaining)


async def _store(call: SqsCall, queue: Queue, policy: dict[str, Any], statements: list[Any]) -> None:
    text = json.dumps({**policy, "Statement": statements}, separators=(",", ":")) if statements else ""
    if len(text) > TEXT_BYTES_MAX:
        raise SqsError("OverLimit", f"The policy of a queue must not be longer than {TEXT_BYTES_MAX} bytes.")
    await configure(call, configure_of(queue.name, {"Policy": text}, {}, call.now_s))


def _check_permission(params: shapes.AddPermission) -> None:
    if not _LABEL.fullmatch(params.label):
        reason = "Can only include alphanumeric characters, hyphens, or underscores. 1 to 80 in length."
        raise invalid_value("Label", params.label, reason)
    if not params.aws_account_ids:
        raise missing_parameter("AWSAccountIds")
    if not params.actions:
        raise missing_parameter("Actions")
    if len(params.actions) > ACTIONS_MAX:
        raise SqsError("OverLimit", f"{len(params.actions)} Actions were found, maximum allowed is {ACTIONS_MAX}.")
    for action in params.actions:
        if action not in ACTIONS:
            reason = "Please refer to the appropriate WSDL for a list of valid actions."
            raise invalid_value("ActionName", f"SQS:{action}", reason)


def _one_or_list(values: list[str]) -> str | list[str]:
    """Returns "a" for ["a"], as Amazon does in a policy. A longer list is returned unchanged."""
    return values[0] if len(values) == 1 else values


def _is_labelled(statement: Any, label: str) -> bool:
    return isinstance(statement, dict) and statement.get("Sid") == label


def _stored_policy(queue: Queue) -> dict[str, Any]:
    """Returns the policy of a queue, or a new policy. `Statement` is always a list."""
    new: dict[str, Any] = {"Version": "2012-10-17", "Id": f"{arn_of(queue.name)}/SQSDefaultPolicy"}
    policy = policy_of(attributes_of(queue).get("Policy", "")) or new
    return {**policy, "Statement": statements_of(policy)}
