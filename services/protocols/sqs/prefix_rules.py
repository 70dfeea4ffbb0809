"""Checks that an SQS request uses only queues that its access token allows. A token lists allowed name prefixes."""

from collections.abc import Iterator

from mufakat_server.services.base.api.access import check_names
from mufakat_server.services.queue.bodies import message_id_of
from mufakat_server.services.queue.ownership import check_messages, check_move

from .addresses import queue_of_arn, queue_of_url
from .call import SqsCall
from .redrive import policy_of, target_and_count
from .shapes import CancelMessageMoveTask, Shape


async def check_request(call: SqsCall, params: Shape) -> None:
    """Raises a 403 `ApiError` if the request uses a queue whose name has none of the token's prefixes. Operations
    that list queues do not fail, but filter their own results."""
    if call.token is None or not call.token.is_limited:
        return
    check_names(call.token, _queues(params))
    # A receipt handle starts with "<message id>-<receipt>". The message may not be in the queue that the URL names.
    handles = (getattr(each, "receipt_handle", "").split("-") for each in getattr(params, "entries", (params,)))
    await check_messages(call, [(message_id_of(parts[0]), parts[1]) for parts in handles if len(parts) > 1])
    if isinstance(params, CancelMessageMoveTask):
        await check_move(call, message_id_of(params.task_handle))


def _queues(params: Shape) -> Iterator[str | None]:
    """Yields the name of each queue that the request mentions. Yields None for a missing field, and for an invalid
    ARN or policy, which the operation itself rejects later."""
    if hasattr(params, "queue_url"):
        yield queue_of_url(params.queue_url)
    yield getattr(params, "queue_name", None)
    yield queue_of_arn(getattr(params, "source_arn", None))
    yield queue_of_arn(getattr(params, "destination_arn", None))
    attributes = getattr(params, "attributes", None) or {}
    yield target_and_count(policy_of(attributes.get("RedrivePolicy", "")) or {})[0]
