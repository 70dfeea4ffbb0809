"""The SQS operations that manage queues, their attributes and their tags."""

import re
from collections.abc import Sequence

from msgspec.structs import replace

from mufakat_server.common.settings.tokens import narrowed
from mufakat_server.services.base.api.answers import check
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.queue.local.growth import check_declaration
from mufakat_server.services.queue.local.retention import configure_audited
from mufakat_server.services.queue.local.sweeping import run_sweep, wait_old_deletes
from mufakat_server.services.queue.replica import store_of
from mufakat_server.services.queue.replicated.indexes.queue import Queue
from mufakat_server.services.queue.replicated.life_cycle.arrivals import FIFO
from mufakat_server.services.queue.replicated.model.commands import ChangeDelay, Configure, Delete, Purge
from mufakat_server.services.queue.replicated.model.messages import DELAYED, IN_FLIGHT, READY

from . import shapes
from .addresses import queue_of_url, url_of
from .attributes import (
    MODIFIED,
    attributes_of,
    configure_of,
    new_queue,
    number_of,
    read_attributes,
    select_attributes,
)
from .batches import check_count
from .call import SqsCall
from .errors import SqsError, invalid_value, missing_parameter, no_such_queue
from .labels import LABEL_PREFIX, tags_of
from .redrive import policy_of, target_and_count

#: Maximum number of queues in one listing.
PAGE_MAX = 1_000
TAGS_MAX = 50

_NAME = re.compile(r"[A-Za-z0-9_-]{1,80}")
_FIFO_NAME = re.compile(r"[A-Za-z0-9_-]{1,75}\.fifo")


async def find_queue(call: SqsCall, url: str) -> Queue:
    """Returns a queue from this node's possibly stale state. Falls back to `read_queue` if the queue is not there."""
    name = queue_of_url(url)
    queue = store_of(call.node()).queues.get(name)
    return await read_queue(call, name) if queue is None else queue


async def read_queue(call: SqsCall, name: str) -> Queue:
    """Returns a queue by a linearizable read. Raises `SqsError` if the queue does not exist."""
    queue = (await call.linearizable()).store.queues.get(name)
    if queue is None:
        raise no_such_queue()
    return queue


def check_queue_result(result: CommandResult) -> None:
    """Checks the result of a command that needs an existing queue and does not create one.

    Raises:
        ApiError: the state machine rejected the command.
        SqsError: the queue was deleted, although this node's copy of the state still had it.
    """
    check(result)
    if result.get("reason") == "queue_gone":
        raise no_such_queue()


async def create_queue(call: SqsCall, params: shapes.CreateQueue) -> shapes.CreateQueueResult:
    """Creates a queue. If it already exists with the requested attributes, returns its URL."""
    name, tags = params.queue_name, params.tags or {}
    attributes = read_attributes(params.attributes or {})
    _check_tags(name, tags)
    await wait_old_deletes(call, name)
    queues = (await call.linearizable()).store.queues
    _check_name(name, name.endswith(FIFO) if name in queues else attributes.get("FifoQueue") == "true")
    if name not in queues:
        command = new_queue(name, attributes, tags, queues, call.now_s)
        await _check_space(call, command)
        result = await call.replicate_without_key(command)
        check(result)
    # Another client may have created the queue concurrently, so always compare the attributes.
    queue = await read_queue(call, name)
    has = {"FifoQueue": "false"} | attributes_of(queue)
    for attribute, text in attributes.items():
        if not _is_same(attribute, has.get(attribute, ""), text):
            message = f"A queue already exists with the same name and a different value for attribute {attribute}"
            raise SqsError("QueueNameExists", message)
    return shapes.CreateQueueResult(queue_url=url_of(call.origin, name))


def _check_name(name: str, is_fifo: bool) -> None:
    if (_FIFO_NAME if is_fifo else _NAME).fullmatch(name):
        return
    allowed = "only include alphanumeric characters, hyphens, or underscores"
    if is_fifo:
        message = f"The name of a FIFO queue can {allowed}, must end with .fifo suffix and be 1 to 80 in length."
    else:
        message = f"Can {allowed}. 1 to 80 in length"
    raise SqsError("InvalidParameterValue", message)


def _is_same(attribute: str, has: str, wanted: str) -> bool:
    """Compares two values of an attribute. Ignores leading zeros in numbers and the formatting of JSON policies."""
    if has == wanted:
        return True
    if attribute == "RedrivePolicy":
        return bool(has) and target_and_count(policy_of(has) or {}) == target_and_count(policy_of(wanted) or {})
    if has.isdecimal():
        return has == (wanted.lstrip("0") or "0")
    return has.startswith("{") and policy_of(has) == policy_of(wanted)


async def delete_queue(call: SqsCall, params: shapes.DeleteQueue) -> None:
    result = await run_sweep(call, Delete(queue_of_url(params.queue_url), force=True))
    check(result)
    if not result["deleted"]:
        raise no_such_queue()


async def purge_queue(call: SqsCall, params: shapes.PurgeQueue) -> None:
    queue = await read_queue(call, queue_of_url(params.queue_url))
    check(await run_sweep(call, Purge(queue.name, (READY, DELAYED, IN_FLIGHT))))


async def get_queue_url(call: SqsCall, params: shapes.GetQueueUrl) -> shapes.GetQueueUrlResult:
    queue = await read_queue(call, params.queue_name)
    return shapes.GetQueueUrlResult(queue_url=url_of(call.origin, queue.name))


async def list_queues(call: SqsCall, params: shapes.ListQueues) -> shapes.ListQueuesResult:
    prefixes = narrowed(call.prefixes, params.queue_name_prefix or "")
    names = [name for name in (await call.linearizable()).store.queues if name.startswith(prefixes)]
    urls, token = _page(call, names, params.next_token, params.max_results)
    return shapes.ListQueuesResult(queue_urls=urls or None, next_token=token)


async def list_dead_letter_source_queues(
    call: SqsCall, params: shapes.ListDeadLetterSourceQueues
) -> shapes.ListDeadLetterSourceQueuesResult:
    name = (await find_queue(call, params.queue_url)).name
    queues = (await call.linearizable()).store.queues.values()
    sources = (each.name for each in queues if each.settings.dead_letter_queue == name)
    names = [source for source in sources if source.startswith(call.prefixes)]
    urls, token = _page(call, names, params.next_token, params.max_results)
    return shapes.ListDeadLetterSourceQueuesResult(queue_urls=urls, next_token=token)


def _page(call: SqsCall, names: Sequence[str], after: str | None, count: int | None) -> tuple[list[str], str | None]:
    """Returns a page of queue URLs, sorted by name, and the next cursor. Without `count` there is no cursor."""
    check_count("MaxResults", count, PAGE_MAX)
    left = sorted(name for name in names if name > (after or ""))
    page = left[: count or PAGE_MAX]
    is_last = count is None or len(left) == len(page)
    return [url_of(call.origin, name) for name in page], None if is_last else page[-1]


async def get_queue_attributes(call: SqsCall, params: shapes.GetQueueAttributes) -> shapes.GetQueueAttributesResult:
    queue = await read_queue(call, queue_of_url(params.queue_url))
    found = select_attributes(params.attribute_names or [], attributes_of(queue))
    return shapes.GetQueueAttributesResult(attributes=found or None)


async def set_queue_attributes(call: SqsCall, params: shapes.SetQueueAttributes) -> None:
    queue = await read_queue(call, queue_of_url(params.queue_url))
    old_s = number_of(queue, "DelaySeconds")
    attributes = read_attributes(params.attributes)
    command = configure_of(queue.name, attributes, store_of(call.node()).queues, call.now_s)
    await _check_space(call, command)
    result, _ = await configure_audited(call, command, call.replicate_without_key, "SetQueueAttributes", params)
    check_queue_result(result)
    new_s = int(params.attributes.get("DelaySeconds", old_s))
    # Amazon applies the new delay of a FIFO queue to the messages that are already in it.
    if new_s != old_s and queue.name.endswith(FIFO):
        check(await run_sweep(call, ChangeDelay(queue.name, old_s * 1_000, new_s * 1_000)))


async def configure(call: SqsCall, command: Configure) -> None:
    await wait_old_deletes(call, command.queue)
    await _check_space(call, command)
    check_queue_result(await call.replicate_without_key(command))


async def _check_space(call: SqsCall, command: Configure) -> None:
    """Raises `ApiError` (429) if a node lacks space for a new queue, tag or attribute."""
    # Each change stores its time as a label. That label must not block a change that removes messages.
    labels = tuple(each for each in command.labels or () if each[0] != LABEL_PREFIX + MODIFIED)
    await check_declaration(call, replace(command, labels=labels))


# Tags


async def tag_queue(call: SqsCall, params: shapes.TagQueue) -> None:
    queue = await read_queue(call, queue_of_url(params.queue_url))
    if not params.tags:
        raise missing_parameter("Tags")
    _check_tags(queue.name, tags_of(queue) | params.tags)
    await configure(call, Configure(queue.name, labels=tuple(params.tags.items()), begins=False))


async def untag_queue(call: SqsCall, params: shapes.UntagQueue) -> None:
    queue = await find_queue(call, params.queue_url)
    gone = tuple((key, None) for key in params.tag_keys if not key.startswith(LABEL_PREFIX))
    await configure(call, Configure(queue.name, labels=gone, begins=False))


async def list_queue_tags(call: SqsCall, params: shapes.ListQueueTags) -> shapes.ListQueueTagsResult:
    queue = await read_queue(call, queue_of_url(params.queue_url))
    return shapes.ListQueueTagsResult(tags=tags_of(queue) or None)


def _check_tags(name: str, tags: dict[str, str]) -> None:
    if len(tags) > TAGS_MAX:
        raise SqsError("InvalidParameterValue", f"Too many tags added for queue {name}.")
    for key, value in tags.items():
        if not 1 <= len(key) <= 128:
            raise SqsError("InvalidParameterValue", "Tag keys must be between 1 and 128 characters in length.")
        if len(value) > 256:
            raise SqsError("InvalidParameterValue", "Tag values must be between 0 and 256 characters in length.")
        if key.startswith((LABEL_PREFIX, "aws:")):
            raise invalid_value("Tags", key, f"The prefixes aws: and {LABEL_PREFIX} are reserved.")
