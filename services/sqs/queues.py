"""The SQS operations that manage queues, their attributes, tags and permissions."""

import json
import re
from collections.abc import Sequence
from typing import Any

from mufakat_server.services.api.answers import check
from mufakat_server.services.queue.local.consuming import store_of
from mufakat_server.services.queue.local.sweeping import run_sweep
from mufakat_server.services.queue.replicated.arrivals import FIFO
from mufakat_server.services.queue.replicated.commands import ChangeDelay, Configure, Delete, Purge
from mufakat_server.services.queue.replicated.messages import DELAYED, IN_FLIGHT, READY
from mufakat_server.services.queue.replicated.state import Queue
from mufakat_server.services.replicated.machine import machine_of
from mufakat_server.services.sqs import shapes
from mufakat_server.services.sqs.addresses import arn_of, queue_of_url, url_of
from mufakat_server.services.sqs.attributes import (
    LABEL_PREFIX,
    attributes_of,
    configure_of,
    label_of,
    new_queue,
    number_of,
    policy_of,
    select_attributes,
    tags_of,
)
from mufakat_server.services.sqs.batches import check_range
from mufakat_server.services.sqs.call import SqsCall
from mufakat_server.services.sqs.errors import SqsError

#: Maximum number of queues in one listing.
PAGE_MAX = 1_000
TAGS_MAX = 50

_NAME = re.compile(r"[A-Za-z0-9_-]{1,80}|[A-Za-z0-9_-]{1,75}\.fifo")
_LABEL = re.compile(r"[A-Za-z0-9_-]{1,80}")


async def find_queue(call: SqsCall, url: str) -> Queue:
    """Returns a queue from this node's copy of the state, which may lag. If it is missing, reads linearizably."""
    name = queue_of_url(url)
    queue = store_of(call.node()).queues.get(name)
    return await _read_queue(call, name) if queue is None else queue


async def _read_queue(call: SqsCall, name: str) -> Queue:
    """Returns a queue by a linearizable read. Raises `SqsError` if the queue does not exist."""
    queue: Queue | None = (await call.linearizable()).store.queues.get(name)
    if queue is None:
        raise _no_such_queue(name)
    return queue


def _no_such_queue(name: str) -> SqsError:
    return SqsError("QueueDoesNotExist", f"There is no queue `{name[:100]}`; CreateQueue creates one.")


def check_queue_result(name: str, result: dict[str, Any]) -> None:
    """Checks the result of a command that needs an existing queue (the command has `begins=False`).

    Raises:
        ApiError: the state machine rejected the command.
        SqsError: the queue was deleted, although this node's copy of the state still had it.
    """
    check(result)
    if result.get("reason") == "queue_gone":
        raise _no_such_queue(name)


async def create_queue(call: SqsCall, params: shapes.CreateQueue) -> shapes.CreateQueueResult:
    """Creates a queue. If it already exists with the requested attributes, returns its URL."""
    name, tags = params.queue_name, params.tags or {}
    if not _NAME.fullmatch(name):
        message = "A queue's name has 1 to 80 letters, digits, hyphens and underscores, and may end with .fifo."
        raise SqsError("InvalidParameterValue", message)
    _check_tags(tags)
    attributes = params.attributes or {}
    queues = (await call.linearizable()).store.queues
    if name not in queues:
        command = new_queue(name, attributes, tags, queues, _now_s(call))
        result = await call.replicate_without_key(command)
        check(result)
    # Another client may have created the queue concurrently, so always compare the attributes.
    queue = await _read_queue(call, name)
    has = {"FifoQueue": "false"} | attributes_of(queue)
    for attribute, text in attributes.items():
        if not _is_same(has.get(attribute, ""), text):
            message = f"There is a queue `{name}` with another {attribute}; SetQueueAttributes changes it."
            raise SqsError("QueueNameExists", message)
    return shapes.CreateQueueResult(queue_url=url_of(call.origin, name))


def _is_same(has: str, wanted: str) -> bool:
    """Compares two values of an attribute. Ignores leading zeros in numbers and the order of keys in a policy."""
    if has.isdecimal():
        return has == (wanted.lstrip("0") or "0")
    return has == wanted or (has.startswith("{") and _normalized_policy(has) == _normalized_policy(wanted))


def _normalized_policy(text: str) -> dict[str, str] | None:
    policy = policy_of(text)
    if policy is None:
        return None
    normalized = {name: str(value) for name, value in policy.items()}
    if "deadLetterTargetArn" in normalized:
        # A hand-written ARN may have any region and account, so compare only the name.
        normalized["deadLetterTargetArn"] = normalized["deadLetterTargetArn"].rpartition(":")[2]
    return normalized


async def delete_queue(call: SqsCall, params: shapes.DeleteQueue) -> None:
    name = queue_of_url(params.queue_url)
    command = Delete(name, force=True)
    result = await run_sweep(call, command, "purged")
    check(result)
    if not result["deleted"]:
        raise _no_such_queue(name)
    # Deleting a large queue takes several log entries, and a message that is sent between them keeps the queue
    # alive. So repeat the delete, without the idempotency key, until the queue is gone. Do not repeat it if the
    # result is "replayed": then this request is a retry of a request that has already completed.
    call.key = None
    while "replayed" not in result and name in store_of(call.node()).queues:
        result = await run_sweep(call, command, "purged")
        check(result)


async def purge_queue(call: SqsCall, params: shapes.PurgeQueue) -> None:
    queue = await find_queue(call, params.queue_url)
    check(await run_sweep(call, Purge(queue.name, (READY, DELAYED, IN_FLIGHT)), "purged"))


async def get_queue_url(call: SqsCall, params: shapes.GetQueueUrl) -> shapes.GetQueueUrlResult:
    queue = await _read_queue(call, params.queue_name)
    return shapes.GetQueueUrlResult(queue_url=url_of(call.origin, queue.name))


async def list_queues(call: SqsCall, params: shapes.ListQueues) -> shapes.ListQueuesResult:
    prefix = params.queue_name_prefix or ""
    names = [name for name in (await call.linearizable()).store.queues if name.startswith(prefix)]
    urls, token = _page(call, names, params.next_token, params.max_results)
    return shapes.ListQueuesResult(queue_urls=urls or None, next_token=token)


async def list_dead_letter_source_queues(
    call: SqsCall, params: shapes.ListDeadLetterSourceQueues
) -> shapes.ListDeadLetterSourceQueuesResult:
    name = (await find_queue(call, params.queue_url)).name
    queues = (await call.linearizable()).store.queues.values()
    names = [each.name for each in queues if each.settings.dead_letter_queue == name]
    urls, token = _page(call, names, params.next_token, params.max_results)
    return shapes.ListDeadLetterSourceQueuesResult(queue_urls=urls, next_token=token)


def _page(
    call: SqsCall, names: Sequence[str], after: str | None, count: int | None
) -> tuple[list[str], str | None]:
    """Returns a page of queue URLs, sorted by name, and the next cursor. Without `count` there is no cursor."""
    check_range("MaxResults", count, PAGE_MAX, 1)
    left = sorted(name for name in names if name > (after or ""))
    page = left[: count or PAGE_MAX]
    is_last = count is None or len(left) == len(page)
    return [url_of(call.origin, name) for name in page], None if is_last else page[-1]


async def get_queue_attributes(
    call: SqsCall, params: shapes.GetQueueAttributes
) -> shapes.GetQueueAttributesResult:
    queue = await _read_queue(call, queue_of_url(params.queue_url))
    found = select_attributes(params.attribute_names or [], attributes_of(queue))
    return shapes.GetQueueAttributesResult(attributes=found or None)


async def set_queue_attributes(call: SqsCall, params: shapes.SetQueueAttributes) -> None:
    queue = await _read_queue(call, queue_of_url(params.queue_url))
    old_s = number_of(queue, "DelaySeconds")
    await _configure(call, configure_of(queue.name, params.attributes, store_of(call.node()).queues, _now_s(call)))
    new_s = int(params.attributes.get("DelaySeconds", old_s))
    # Amazon applies the new delay of a FIFO queue to the messages that are already in it.
    if new_s != old_s and queue.name.endswith(FIFO) and machine_of(call.node()).version >= ChangeDelay.SINCE:
        check(await run_sweep(call, ChangeDelay(queue.name, old_s * 1_000, new_s * 1_000), "changed"))


async def _configure(call: SqsCall, command: Configure) -> None:
    check_queue_result(command.queue, await call.replicate_without_key(command))


# Tags


async def tag_queue(call: SqsCall, params: shapes.TagQueue) -> None:
    queue = await _read_queue(call, queue_of_url(params.queue_url))
    _check_tags(tags_of(queue) | params.tags)
    await _configure(call, Configure(queue.name, labels=tuple(params.tags.items()), begins=False))


async def untag_queue(call: SqsCall, params: shapes.UntagQueue) -> None:
    queue = await find_queue(call, params.queue_url)
    gone = tuple((key, None) for key in params.tag_keys if not key.startswith(LABEL_PREFIX))
    await _configure(call, Configure(queue.name, labels=gone, begins=False))


async def list_queue_tags(call: SqsCall, params: shapes.ListQueueTags) -> shapes.ListQueueTagsResult:
    queue = await _read_queue(call, queue_of_url(params.queue_url))
    return shapes.ListQueueTagsResult(tags=tags_of(queue) or None)


def _check_tags(tags: dict[str, str]) -> None:
    if len(tags) > TAGS_MAX:
        raise SqsError("InvalidParameterValue", f"A queue has at most {TAGS_MAX} tags.")
    for key, value in tags.items():
        if not 1 <= len(key) <= 128 or len(value) > 256 or key.startswith((LABEL_PREFIX, "aws:")):
            raise SqsError(
                "InvalidParameterValue",
                f"The tag `{key[:60]}` must have a key of 1 to 128 letters that does not begin with aws: or "
                f"{LABEL_PREFIX}, and a value of at most 256.",
            )


# Permissions are stored and returned, but not enforced. The role of the token controls access.


async def add_permission(call: SqsCall, params: shapes.AddPermission) -> None:
    queue = await _read_queue(call, queue_of_url(params.queue_url))
    policy = _policy_of(queue)
    if not _LABEL.fullmatch(params.label) or any(_is_labelled(each, params.label) for each in policy["Statement"]):
        message = f"The Label `{params.label[:80]}` must be new, of 1 to 80 letters, digits, hyphens or underscores."
        raise SqsError("InvalidParameterValue", message)
    if not params.aws_account_ids or not params.actions:
        raise SqsError("MissingParameter", "A permission must have AWSAccountIds and Actions.")
    statement = {
        "Sid": params.label,
        "Effect": "Allow",
        "Principal": {"AWS": [f"arn:aws:iam::{account}:root" for account in params.aws_account_ids]},
        "Action": [f"SQS:{action}" for action in params.actions],
        "Resource": arn_of(queue.name),
    }
    await _keep_policy(call, queue, {**policy, "Statement": [*policy["Statement"], statement]})


async def remove_permission(call: SqsCall, params: shapes.RemovePermission) -> None:
    queue = await _read_queue(call, queue_of_url(params.queue_url))
    policy = _policy_of(queue)
    left = [each for each in policy["Statement"] if not _is_labelled(each, params.label)]
    if len(left) == len(policy["Statement"]):
        raise SqsError("InvalidParameterValue", f"There is no permission with the Label `{params.label[:80]}`.")
    await _keep_policy(call, queue, {**policy, "Statement": left})


def _is_labelled(statement: Any, label: str) -> bool:
    return isinstance(statement, dict) and statement.get("Sid") == label


def _policy_of(queue: Queue) -> dict[str, Any]:
    text = label_of(queue, "Policy")
    policy: dict[str, Any] = {"Version": "2012-10-17"} if text is None else json.loads(text)
    statements = policy.get("Statement", [])
    return {**policy, "Statement": statements if isinstance(statements, list) else [statements]}


async def _keep_policy(call: SqsCall, queue: Queue, policy: dict[str, Any]) -> None:
    attributes = {"Policy": json.dumps(policy) if policy["Statement"] else ""}
    await _configure(call, configure_of(queue.name, attributes, {}, _now_s(call)))


def _now_s(call: SqsCall) -> int:
    return call.context.environment.wall_us() // 1_000_000
