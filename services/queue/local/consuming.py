"""Dequeues messages for a request, immediately or by long polling.

Taking a message needs a Raft log entry. Reporting an empty queue needs only a linearizable read. A dequeue first
drops expired messages, but only a limited number per log entry. So one request may need several log entries.

A long-polling consumer sleeps in a wait list of this node until a message is ready, it times out, or it disconnects.

If a delivery is committed but the client has disconnected, the node requeues the message, with retries if
necessary. Such a delivery does not count towards `max_deliveries`. The node does not requeue in two cases:
- The request has an `Idempotency-Key`. The client's retry then gets the stored response with the message.
- The command is a `Pop`, which has already deleted the message.

In these two cases the response must be sent whatever its size, so the request first reserves room on its connection.

Every request takes the expected size of a large response from the node's budget before it proposes its command. The
messages can be larger than expected, for example if a consumer of another node was faster. If they then do not fit,
they are requeued, and the request waits. Only in the two cases above does the response exceed the budget.

Payloads that are on disk are read before the command is proposed. If a delivered payload still cannot be read, the
delivery is undone, and the message is delayed so that it does not block its queue.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, TypedDict

from msgspec.structs import replace

from mufakat_server.raft.errors import Stopping
from mufakat_server.raft.payload_refs import PayloadRef
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.response_budget import SHORT_BYTES_MAX

from ..replica import store_of
from ..replicated.life_cycle.dequeuing import UNKNOWN_LIST, nothing_for, without_content
from ..replicated.machine import QueueMachine
from ..replicated.model.commands import Dequeue, DequeueFromSet, Nack, Pop, Take, source_of
from ..replicated.model.limits import DELIVERY_BYTES_MAX, HEADERS_BYTES_MAX
from ..replicated.model.queue_sets import Source
from ..replicated.model.results import DeliveryResult, DequeueResult
from .connections import ConsumerConnection, connection_of
from .loading import ENVELOPE_BYTES, PayloadLoader, unreadable_error
from .parts import local_queues
from .requeuing import unseen
from .sleepers import Waiter

#: An SQS long poll tries again at this interval while its queue has ready messages, but too many in flight.
RECHECK_S = 1.0
#: Maximum number of entries that one request proposes in a row. This is enough to skip a million expired messages.
ATTEMPTS_MAX = 1_500
#: A pop cannot be undone, so it first checks this many payloads. Concurrent pops may take the first messages.
POPS_AHEAD = 64
#: A message whose payload no node supplies is tried again after this time.
UNREADABLE_DELAY_MS = 30_000


class ConsumerFields(TypedDict, total=False):
    consumer: str
    node: str


def consumer_args(call: Call[QueueMachine], consumer: str | None) -> ConsumerFields:
    """Returns the `Dequeue` fields that identify the consumer. Returns {} if it has no name and no address."""
    name = consumer or call.asked_from
    if name is None:
        return {}
    return {"consumer": name, "node": call.context.node_id}


def dequeue_of(
    call: Call[QueueMachine], source: Source, count: int, visibility_ms: int, consumer: str | None, **flags: bool
) -> Dequeue | DequeueFromSet:
    """Returns the command for one queue or a set. `flags` are `waits` and `several`."""
    fields: dict[str, Any] = {"max": count, "visibility_ms": visibility_ms, **flags, **consumer_args(call, consumer)}
    return Dequeue(source, **fields) if isinstance(source, str) else DequeueFromSet(*source, **fields)


async def consume(call: Call[QueueMachine], command: Take, wait_s: float) -> DequeueResult:
    """Runs `command` until it delivers a message or `wait_s` is over, and returns the last result.

    If no message arrives and `command.waits` is set, the result is `{"waiting": True}`. Raises the errors of `take`
    and `RaftReplica.read_index`, and ApiError 429 if this node has too many waiting consumers.
    """
    if not wait_s:
        return await take_if_ready(call, command)
    now = asyncio.get_running_loop().time
    give_up = call.waits_until_s = now() + wait_s
    with local_queues(call.context).wait_lists.waiter_in(source_of(command), call.given_key) as waiter:
        result = await take_if_ready(call, command)
        while "waiting" in result:
            if "reason" in result:
                await asyncio.sleep(min(RECHECK_S, give_up - now()))
            connection = connection_of(call) if call.stays_connected else None
            if not await wait_ready(call, waiter, give_up, connection):
                break
            result = await take(call, command)
            if connection is not None and connection.polled.has_space:
                connection.polled.add(receipts_of(result.get("messages", [])))
        return result


async def take_if_ready(call: Call[QueueMachine], command: Take) -> DequeueResult:
    """Like `take`, but avoids writing a log entry if a linearizable read shows that the queue is empty."""
    source = source_of(command)
    if not _may_find(call, source):
        await call.linearizable()
        if not _may_find(call, source):
            return await _find_nothing(call, command)
    return await take(call, command)


def _may_find(call: Call[QueueMachine], source: Source) -> bool:
    """Returns True if a message is ready, or may become ready when overdue timers (such as delays) are processed."""
    node = call.node()
    return node.machine.inner.may_have_ready(source, node.cluster_time_ms())


async def take(call: Call[QueueMachine], command: Take) -> DequeueResult:
    """Proposes `command` until it delivers a message or no message is ready, and returns the result.

    Raises RaftError (see `RaftReplica.propose`), or ApiError 429 if too many expired messages must be dropped first.
    """
    for _ in range(ATTEMPTS_MAX):
        # With `waits=True`, an empty result is not stored under the idempotency key, so the next attempt runs anew.
        result = await ask(call, replace(command, waits=True), command)
        # "waiting" with a "reason" means that an SQS queue has too many messages in flight. Retrying would not help.
        if "waiting" not in result or "reason" in result:
            return result
        machine = call.node().machine.inner
        if not machine.may_have_ready(source_of(command), machine.store.time_ms):
            return await _find_nothing(call, command)
    raise refused("overloaded", "The queue is dropping expired messages; try again in a moment.")


async def _find_nothing(call: Call[QueueMachine], command: Take) -> DequeueResult:
    """Returns the result for an empty queue.

    A request with an idempotency key still needs a log entry, which stores the empty result or finds an earlier one.
    Otherwise a delayed earlier attempt of the request could arrive later and take a message that no client receives.
    (This can still happen to an SQS `Receive`, which ignores a stored empty result. Amazon SQS has the same risk.)
    """
    return nothing_for(command) if call.given_key is None else await ask(call, command)


async def wait_ready(
    call: Call[QueueMachine], waiter: Waiter, give_up: float, connection: ConsumerConnection | None
) -> bool:
    """Waits until a dequeue may have a result. Returns False if the time is over or the client has disconnected."""
    wait_lists = local_queues(call.context).wait_lists
    while (left_s := give_up - asyncio.get_running_loop().time()) > 0:
        is_ready = await wait_lists.wait(waiter, left_s)
        if call.is_disconnected():
            return False
        # Without a ready message, the dequeue only reports a failure of this node, which must not wait.
        if connection is not None and connection.is_silent() and wait_lists.has_ready(waiter.wait_list.source):
            with wait_lists.skipping(waiter), suppress(TimeoutError):
                async with asyncio.timeout_at(None if give_up == inf else give_up):
                    await connection.wait_response(call)
            continue
        has_key_notice, waiter.has_key_notice = waiter.has_key_notice, False
        # Another attempt of this request may have taken a message. A dequeue then returns the stored response.
        if is_ready or (has_key_notice and call.node().machine.has_state and call.has_known_key()):
            return True
    return False


async def ask(
    call: Call[QueueMachine], command: Take, original: Take | None = None, bytes_min: int = 0
) -> DequeueResult:
    """Replicates `command` and returns its result. Requeues the messages if the client disconnects (see above).
    If `command` is a modified copy of the client's command, pass that as `original`: retries are compared with it.
    `bytes_min` is the size of an earlier result that did not fit. Raises like `Call.wait_hold`."""
    local, is_pop = local_queues(call.context), isinstance(command, Pop)
    queue, claimed, reserved = "", 0, 0
    if call.stays_connected and (is_pop or call.given_key is not None):
        reserved = _response_bytes_max(call, command)
        await call.reserve_room(reserved)
    try:
        if is_pop:
            call.open_hold().reader.is_pinned = True
        while True:
            queue, found, size = local.loader.expect(source_of(command), getattr(command, "max", 1))
            if (size := max(size, bytes_min)) <= SHORT_BYTES_MAX or try_hold(call, queue, size):
                break
            await call.wait_hold(size)
        if claimed := found:
            local.loader.claim(queue, claimed)
        if local.replica.stored_payload_bytes():
            await _read_ahead(call, command)
        outcome = await (_pop if is_pop else _dequeue)(call, command, original, queue)
    finally:
        if claimed:
            local.loader.claim(queue, -claimed)
        if reserved:
            call.release_room(reserved)
    if not isinstance(outcome, int):
        return outcome
    await call.wait_hold(outcome)
    return await ask(call, command, original, outcome)


async def _pop(call: Call[QueueMachine], command: Take, original: Take | None, queue: str) -> DequeueResult | int:
    """Returns the result, or its size if it does not fit and the request must ask again."""
    loader = local_queues(call.context).loader
    with loader.delaying_stop():
        result = await call.replicate_at(call.node(), command, original)
        if missing := _hold_result(call, queue, result):
            return missing
        if type(result.get("item")) is PayloadRef:
            await _load_item(loader, result)
        return result


async def _dequeue(call: Call[QueueMachine], command: Take, original: Take | None, queue: str) -> DequeueResult | int:
    """Like `_pop`, for the other commands."""
    local = local_queues(call.context)
    node, has_key = local.replica, call.given_key is not None
    if not has_key:
        call.on_undelivered = local.undelivered.requeue
    if isinstance(command, DequeueFromSet) and command.key in store_of(node).dispatcher.lists:
        result = await call.replicate_at(node, replace(command, names=()), original or command)
        if result.get("reason") == UNKNOWN_LIST:
            result = await call.replicate_at(node, command, original)
    else:
        result = await call.replicate_at(node, command, original)
    if not has_key:
        call.undo = partial(local.undelivered.requeue, result)
    if missing := _hold_result(call, queue, result):
        if not has_key:
            await give_back(call, result["messages"])
            call.undo = None
        return missing
    for message in result.get("messages", ()):
        if type(message["payload"]) is PayloadRef:
            await _load_messages(call, result)
            break
    return result


def try_hold(call: Call[QueueMachine], queue: str, size: int) -> bool:
    """Like `Call.try_hold`, but counts the response for its queue."""
    if size > call.small_bytes_max():
        call.open_hold().source = f"{call.group}:{queue}"
    return call.hold is None or call.try_hold(size)


def _hold_result(call: Call[QueueMachine], queue: str, result: DequeueResult) -> int:
    """Sets the real size of the response. Returns it if it does not fit and the request can wait, or else 0."""
    messages = result.get("messages")
    size = response_bytes(messages) if messages else len(result.get("item", b""))
    if size <= SHORT_BYTES_MAX and call.hold is None:
        return 0
    if not try_hold(call, messages[0]["queue"] if messages else queue, size):
        if call.undo is not None or "replayed" in result:
            return size
        call.force_hold(size)
    if messages and call.undo is not None and call.hold is not None:
        # The hook lasts until the client has read the response, so it must not keep a second copy of the payloads.
        call.undo = undo_of(call, messages)
    return 0


def undo_of(call: Call[QueueMachine], messages: list[DeliveryResult]) -> Callable[[], None]:
    """Returns a hook that requeues the messages without using an attempt."""
    return partial(local_queues(call.context).undelivered.requeue, {"messages": [*map(without_content, messages)]})


async def give_back(call: Call[QueueMachine], messages: list[DeliveryResult]) -> None:
    """Requeues unsent messages. Waits for that, because the next dequeue would otherwise pass them."""
    nacks = [unseen((int(each["msg_id"]), each["receipt"])) for each in messages]
    await asyncio.gather(*map(call.replicate_without_key, nacks))


def _response_bytes_max(call: Call[QueueMachine], command: Take) -> int:
    count = 1 if isinstance(command, Pop) else command.max
    message_bytes = call.context.settings.value_bytes_max + HEADERS_BYTES_MAX
    return min(count * message_bytes, DELIVERY_BYTES_MAX + message_bytes) + count * ENVELOPE_BYTES


async def _read_ahead(call: Call[QueueMachine], command: Take) -> None:
    loader = local_queues(call.context).loader
    if isinstance(command, DequeueFromSet):
        await loader.read_ahead_of_set(command.members, command.max)
        return
    if isinstance(command, Dequeue):
        await loader.read_ahead(command.queue, command.max)
        return
    unreadable = await loader.read_ahead(command.queue, POPS_AHEAD, is_check=True)
    if unreadable and not call.has_known_key():
        raise unreadable_error(unreadable[0], "A pop could lose it, so nothing was popped; /queue/deq still works.")


async def _load_item(loader: PayloadLoader, result: DequeueResult) -> None:
    message_id = int(result["msg_id"])
    try:
        found = await loader.load([(message_id, int(result["item"]))])
    except Stopping:
        # That error would tell the client that nothing was popped.
        found = {}
    if not found:
        raise refused(
            "outcome_unknown",
            f"Message {message_id} was popped, but no node has supplied its payload. If the request had an "
            "`Idempotency-Key`, start all nodes and retry with that key.",
        )
    result["item"] = found[message_id]


async def _load_messages(call: Call[QueueMachine], result: DequeueResult) -> None:
    """Replaces the references with the payloads. Undoes all deliveries if a payload is unreadable, because skipping
    one message could break the order of its message group."""
    undo, call.undo = call.undo, None
    try:
        unreadable = await local_queues(call.context).loader.complete(result["messages"])
    except BaseException:
        if undo is not None:
            undo()
        raise
    if not unreadable:
        call.undo = undo
        return
    nacks = [
        Nack(int(each["msg_id"]), each["receipt"], UNREADABLE_DELAY_MS, unseen=True)
        for each in result["messages"]
        if int(each["msg_id"]) in unreadable
    ]
    try:
        await asyncio.gather(*map(call.replicate_without_key, nacks))
    finally:
        # This ignores the messages that are delayed now, because their receipts have ended.
        local_queues(call.context).undelivered.requeue(result)
    raise unreadable_error(unreadable[0], "The message is delayed, and the next request gets other messages.")


def can_send(call: Call, messages: list[DeliveryResult]) -> bool:
    """Returns False if the messages do not fit into the connection's send buffer. The consumers of a connection
    dequeue concurrently, and the size of their messages is known only afterwards."""
    return not messages or not call.stays_connected or call.has_room(response_bytes(messages))


def response_bytes(messages: list[DeliveryResult]) -> int:
    return sum([len(each["payload"]) + len(each.get("headers", b"")) + ENVELOPE_BYTES for each in messages])


def receipts_of(messages: list[DeliveryResult]) -> dict[int, str]:
    return {int(each["msg_id"]): each["receipt"] for each in messages}


def count_deliveries(call: Call, deliveries: list[tuple[str, int]]) -> None:
    """Counts messages that this node delivers. Each has its queue and its number, which is 1 for a first delivery."""
    metrics = call.context.metrics
    metrics.served.queue_pop += len(deliveries)
    local_queues(call.context).deliveries.add([queue for queue, _ in deliveries])
    metrics.queue_redelivered_total.add(sum([number > 1 for _, number in deliveries]))
