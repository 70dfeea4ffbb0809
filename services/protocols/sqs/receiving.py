"""The SQS operation ReceiveMessage.

Behind nginx, a long poll is split into short *slices*. After each slice, the node tells nginx to repeat the request.
nginx has no health checks, so only these regular responses let it distinguish a waiting node from a frozen one.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from hashlib import sha256

from mufakat_server.raft.errors import NoLeader, NoQuorum, OutcomeUnknown
from mufakat_server.services.base.api.answers import check
from mufakat_server.services.queue.local.consuming import consume, consumer_args, count_deliveries
from mufakat_server.services.queue.replica import store_of
from mufakat_server.services.queue.replicated.life_cycle.arrivals import FIFO
from mufakat_server.services.queue.replicated.life_cycle.dequeuing import nothing_for
from mufakat_server.services.queue.replicated.model.commands import Receive
from mufakat_server.services.queue.replicated.model.results import DeliveryResult, DequeueResult

from . import headers, shapes
from .addresses import ACCOUNT, arn_of
from .attributes import NUMBERS, number_of
from .batches import BATCH_MAX, check_count, check_seconds, visibility_ms_of
from .call import SqsCall
from .checksums import md5_of_attributes, md5_of_text
from .deliveries import handle_of
from .errors import SqsError
from .queues import find_queue
from .sending import check_id, sequence_number, uuid_of

#: Retry interval of a long poll while there is no leader.
RETRY_SECONDS = 0.5
#: The length of a slice. A long poll may last 20 s, and nginx repeats a request at most ten times.
SLICE_SECONDS = 2.0


async def receive_message(call: SqsCall, params: shapes.ReceiveMessage) -> shapes.ReceiveMessageResult:
    queue = await find_queue(call, params.queue_url)
    count = 1 if params.max_number_of_messages is None else params.max_number_of_messages
    check_count("MaxNumberOfMessages", count, BATCH_MAX)
    wait_s = params.wait_time_seconds
    if wait_s is None:
        wait_s = number_of(queue, "ReceiveMessageWaitTimeSeconds")
    check_seconds("WaitTimeSeconds", wait_s, NUMBERS["ReceiveMessageWaitTimeSeconds"][1])
    is_fifo = queue.name.endswith(FIFO)
    attempt = params.receive_request_attempt_id if is_fifo else None
    check_id("ReceiveRequestAttemptId", attempt)
    # Use ReceiveRequestAttemptId as the idempotency key, so that a retry gets the same messages. Without it, a
    # retry is a new request, and the messages of a lost response are redelivered after their visibility timeout.
    call.key = None
    if attempt is not None:
        digest = sha256(f"{queue.name} {attempt}".encode()).hexdigest()
        # A retry may change the other parameters, so compare only its queue name with the first request.
        call.key, call.fingerprinted = f"{digest}-{Receive.OP}", Receive(queue.name)
    command = Receive(
        queue.name,
        count,
        visibility_ms_of(params.visibility_timeout),
        waits=wait_s > 0,
        several=is_fifo,
        wall_ms=call.context.host_state.wall_clock.now_ms(),
        **consumer_args(call, None),
    )
    result = await _consume_slice(call, command, wait_s)
    if result.get("reason") == "quota":
        # Too many messages are in flight. Amazon reports that only for a short poll of a standard queue.
        if is_fifo or wait_s:
            return shapes.ReceiveMessageResult()
        raise SqsError("OverLimit", "The maximum number of in flight messages is reached.")
    check(result)
    deliveries = result.get("messages", [])
    if "replayed" not in result:
        count_deliveries(call, [(queue.name, each["delivery"]) for each in deliveries])
    due_ms = result.get("due_ms") if is_fifo else None
    is_chosen = _selector(params.message_attribute_names or ())
    names = {*(params.attribute_names or ()), *(params.message_system_attribute_names or ())}
    messages = [_received(call, each, due_ms, is_chosen, names) for each in deliveries]
    return shapes.ReceiveMessageResult(messages=messages or None)


async def _consume_slice(call: SqsCall, command: Receive, wait_s: int) -> DequeueResult:
    """Waits up to `wait_s` for messages. Behind nginx, waits only for one slice of that time."""
    waited_s = call.waited_s()
    left_s = max(0.0, wait_s - (waited_s or 0.0))
    if waited_s is None or left_s <= SLICE_SECONDS:
        return await _consume_with_retries(call, command, left_s)
    try:
        # The timeout ends the slice even during an election. If it cancels a dequeue, the messages are requeued.
        async with asyncio.timeout(SLICE_SECONDS):
            return await _consume_with_retries(call, command, left_s)
    except TimeoutError:
        call.is_unfinished = True
        return nothing_for(command)


async def _consume_with_retries(call: SqsCall, command: Receive, wait_s: float) -> DequeueResult:
    """Waits up to `wait_s` for messages. Retries after a leader failure, since an error makes Celery workers exit.

    A failed attempt may have dequeued messages. They are redelivered after their visibility timeout.
    """
    now = asyncio.get_running_loop().time
    give_up = now() + wait_s
    while True:
        try:
            return await consume(call, command, max(0.0, give_up - now()))
        except NoLeader, NoQuorum, OutcomeUnknown:
            if now() + RETRY_SECONDS > give_up or call.is_disconnected():
                raise
        await asyncio.sleep(RETRY_SECONDS)


def _received(
    call: SqsCall, delivery: DeliveryResult, due_ms: int | None, is_chosen: Callable[[str], bool], names: set[str]
) -> shapes.Message:
    """Converts a delivery. `is_chosen` selects its message attributes, and `names` its system attributes."""
    assert type(delivery["payload"]) is bytes, "`consume` loads the payloads"
    body = headers.text_of(delivery["payload"])
    attributes, noted = headers.read_headers(delivery.get("headers", b""))
    chosen = {name: value for name, value in attributes.items() if is_chosen(name)}
    system = _system_attributes(call, delivery, noted) if names else {}
    return shapes.Message(
        message_id=uuid_of(call, delivery["msg_id"]),
        receipt_handle=handle_of(delivery, due_ms),
        md5_of_body=md5_of_text(body),
        body=body,
        attributes={name: text for name, text in system.items() if name in names or "All" in names} or None,
        md5_of_message_attributes=md5_of_attributes(chosen) if chosen else None,
        message_attributes=chosen or None,
    )


def _selector(wanted: Sequence[str]) -> Callable[[str], bool]:
    """Returns a test for the names of message attributes. `trace.*` selects all names that begin with `trace`."""
    if "All" in wanted or "*" in wanted:
        return lambda name: True
    names, prefixes = set(wanted), tuple(each.removesuffix(".*") for each in wanted if each.endswith(".*"))
    return lambda name: name in names or name.startswith(prefixes)


def _system_attributes(call: SqsCall, delivery: DeliveryResult, noted: Mapping[str, str]) -> dict[str, str]:
    """Returns the system attributes of a message. A missing SentTimestamp is computed from the message's age."""
    held = store_of(call.node()).messages.get(int(delivery["msg_id"]))
    now_ms = call.context.host_state.wall_clock.now_ms()
    age_ms = 0 if held is None else call.node().cluster_time_ms() - held.enqueued_ms
    details = None if held is None else held.details
    first_ms = 0 if details is None else details.first_ms
    found = {
        "SenderId": ACCOUNT,
        "SentTimestamp": noted.get(headers.SENT, str(now_ms - age_ms)),
        "ApproximateReceiveCount": str(delivery["delivery"]),
        "ApproximateFirstReceiveTimestamp": str(first_ms or now_ms),
    }
    known = {
        "MessageGroupId": noted.get(headers.GROUP) or (details.group if details else ""),
        "MessageDeduplicationId": noted.get(headers.DEDUP_ID) or (details.dedup_id if details else ""),
        "AWSTraceHeader": noted.get(headers.TRACE, ""),
        "SequenceNumber": sequence_number(delivery["msg_id"]) if delivery["queue"].endswith(FIFO) else "",
        "DeadLetterQueueSourceArn": arn_of(details.source) if details and details.source else "",
    }
    return found | {name: text for name, text in known.items() if text}
