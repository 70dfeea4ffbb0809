"""API operations of the queue service, in the order of the API reference.

An operation proposes a command or runs a query, and converts the result to a response. Long polling is in
`services.queue.local.consuming`.
"""

from collections.abc import AsyncIterator
from contextlib import aclosing

import msgspec
from msgspec import UNSET, Raw
from msgspec.structs import asdict

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import check_name
from mufakat_server.services.base.api.answers import NotKept, check, done_of, to_answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE, refused
from mufakat_server.services.base.api.operation import (
    BY_STREAM,
    NO_NAMES,
    Event,
    Names,
    Operations,
    fields,
    get,
    post,
)
from mufakat_server.services.base.replicated.command import Command, CommandResult

from .. import GROUP
from ..local.consuming import can_send, consume, count_deliveries, dequeue_of, undo_of
from ..local.growth import check_declaration, fit_progress, fit_reason, fit_results, supports
from ..local.retention import configure_audited, preview
from ..local.sending import send
from ..local.subscribing import DeliveryCommand, attach_delivery, subscribe, update_unacked
from ..replica import store_of
from ..replicated.admission.capacity import unset_max_bytes
from ..replicated.inspection import queries
from ..replicated.machine import QueueMachine
from ..replicated.model import commands
from ..replicated.model.queue_sets import Source
from ..replicated.storage.preconditions import mark_of, settings_version
from . import bodies, listing, message_listing
from .answers import (
    Acknowledged,
    AcknowledgedMany,
    ActivityPage,
    Cancelled,
    Configured,
    Delivered,
    DeliveredMany,
    Empty,
    Enqueued,
    EnqueuedMany,
    Extended,
    GivenBack,
    Listed,
    Message,
    NotAllCurrent,
    NotContinued,
    NotCurrent,
    NotExtended,
    NothingDelivered,
    Peeked,
    Popped,
    Rejected,
    Stats,
    deliveries_of,
    messages_of,
)
from .config_bodies import ConfigBody, configure_of
from .exception_listing import Exceptions, ExceptionsQuery, exceptions_of
from .group_listing import GroupsQuery, GroupStats, LargestGroups, largest_of, records_by_state, stats_of
from .ownership import messages_in
from .preconditions import Changed

_ONE = {"msg_id": "17", "receipt": "4"}
_DELIVERY = messages_in(lambda body: (body,))
#: The errors of a request that can add a member to a batch.
ADDS_MEMBERS = (*WRITE, "no_such_batch", "batch_closed", "batch_cancelled")
_SOURCE = Names(bodies.names_of_source)

queue = Operations(GROUP)


# Enqueuing


@queue.answers(
    "queue.enq",
    post("/queue/enq"),
    names=fields("queue", "batch"),
    refuses=ADDS_MEMBERS,
    example={"key": "user:42", "value": "hello"},
)
async def enq(call: Call[QueueMachine], body: bodies.EnqBody) -> Enqueued | NotKept:
    """Enqueue a message with the payload `{"key", "value"}`."""
    asked = bodies.enqueue_of(body, bounds_of(call))
    command = bodies.with_trace_headers(asked, (body,)) if body.trace_headers else asked
    return done_of(await send(call, command, (body.not_before,), asked), Enqueued)


@queue.answers(
    "queue.push",
    post("/queue/push", elsewhere=("/queue/publish", "/queue/send")),
    names=fields("queue", "batch"),
    refuses=ADDS_MEMBERS,
    example={"queue": "default", "payload": {"n": 1}},
)
async def push(call: Call[QueueMachine], body: bodies.PushBody) -> Enqueued | NotKept:
    """Enqueue a message. Its payload is delivered unchanged."""
    asked = bodies.enqueue_of(body, bounds_of(call))
    command = bodies.with_trace_headers(asked, (body,)) if body.trace_headers else asked
    return done_of(await send(call, command, (body.not_before,), asked), Enqueued)


@queue.answers(
    "queue.enq_batch",
    post("/queue/enq_batch"),
    names=Names(lambda body: bodies.names_of_items(body.messages, body.queue)),
    refuses=ADDS_MEMBERS,
    example={"messages": [{"payload": 1}, {"value": 2}]},
)
async def enq_batch(call: Call[QueueMachine], body: bodies.EnqBatchBody) -> EnqueuedMany | NotKept:
    """Enqueue several messages atomically.

    The batch is one log entry.
    """
    asked = bodies.enqueue_batch_of(body, bounds_of(call))
    command = bodies.with_trace_headers(asked, body.messages)
    return done_of(await send(call, command, [each.not_before for each in body.messages], asked), EnqueuedMany)


def bounds_of(call: Call[QueueMachine]) -> bodies.Bounds:
    settings, queues = call.context.settings, store_of(call.node()).queues
    return bodies.Bounds(
        queues, settings.name_bytes_max, settings.value_bytes_max, call.context.host_state.wall_clock.now_us
    )


# Dequeuing


@queue.answers(
    "queue.deq",
    post("/queue/deq", elsewhere=("/queue/consume", "/queue/get", "/queue/receive", "/queue/subscribe")),
    names=_SOURCE,
    refuses=WRITE,
    example={"queue": "default", "wait": 5},
)
async def deq(
    call: Call[QueueMachine], body: bodies.DeqBody
) -> Delivered | DeliveredMany | NothingDelivered | NotKept:
    """Receive one message, or up to `max`, for `visibility` seconds.

    A message that is not acknowledged in that time is redelivered. With `queues` or `prefix`, the queues that have
    ready messages take turns.
    """
    source, visibility_ms = _checked_source(call, body), bodies.milliseconds(body.visibility)
    command = dequeue_of(
        call, source, body.max, visibility_ms, body.consumer, waits=body.wait > 0, several=body.several_per_group
    )
    result = await consume(call, command, body.wait)
    check(result)
    if "answer" in result:
        return msgspec.convert(result, NotKept)
    if call.undo is not None and not can_send(call, result.get("messages", [])):
        # After an error, `undo` requeues the messages.
        raise refused("overloaded", "This stream has too many unsent responses; read them, then try again.")
    count_deliveries(call, [(each["queue"], each["delivery"]) for each in result.get("messages", ())])
    return deliveries_of(result, many=body.max > 1)


@queue.events(
    "queue.consume",
    BY_STREAM,
    names=_SOURCE,
    of={"message": Message},
    refuses=WRITE,
    example={"queue": "jobs"},
)
async def consume_on(call: Call[QueueMachine], body: bodies.ConsumeBody) -> AsyncIterator[list[Event]]:
    """Subscribe to a queue or a set of queues, and receive messages as they arrive.

    The client grants credit, which is the number of messages that it can accept. It has `visibility` seconds to
    acknowledge, requeue or extend each message, through any node. If the connection breaks, its unacknowledged
    messages are requeued after one second, unless the client extends them through another connection.
    """
    source, visibility_ms = _checked_source(call, body), bodies.milliseconds(body.visibility)
    async with aclosing(subscribe(call, source, visibility_ms, body.consumer)) as batches:
        async for messages in batches:
            count_deliveries(call, [(each["queue"], each["delivery"]) for each in messages])
            events = [Event("message", message) for message in messages_of(messages)]
            if call.hold is not None and call.hold.size:
                # The node may disconnect the client to free the budget. That must not use up the attempts.
                events = [each._replace(undo=undo_of(call, [messages[at]])) for at, each in enumerate(events)]
            # Otherwise a paused subscription would keep a second copy of the payloads.
            messages.clear()
            yield events


@queue.answers("queue.pop", post("/queue/pop"), names=fields("queue"), refuses=WRITE, example={"queue": "default"})
async def pop(call: Call[QueueMachine], body: bodies.PopBody) -> Popped | Empty | NotKept:
    """Receive one message and acknowledge it in the same step.

    If the response does not reach the client, the message is lost. Only a retry with the same `Idempotency-Key` can
    still get it.
    """
    check_queue_name(call, body.queue)
    result = await consume(call, commands.Pop(body.queue, waits=body.wait > 0), body.wait)
    if "waiting" in result:
        return Empty()
    if "item" not in result:
        return to_answer(result, Popped, Empty)
    count_deliveries(call, [(body.queue, result["delivery"])])
    assert type(result["item"]) is bytes, "`consume` loads the payload"
    return Popped(
        item=Raw(result["item"]),
        msg_id=result["msg_id"],
        delivery=result["delivery"],
        queue=result["queue"],
        replayed=result.get("replayed", UNSET),
    )


def _checked_source(call: Call[QueueMachine], body: bodies.DeqBody | bodies.ConsumeBody) -> Source:
    name_bytes_max = call.context.settings.name_bytes_max
    source = bodies.source_in(body, name_bytes_max)
    if body.consumer is not None:
        check_name(body.consumer, "consumer", name_bytes_max)
    return source


# Ending a delivery


@queue.answers(
    "queue.ack",
    post("/queue/ack"),
    names=messages_in(
        lambda body: (body, *(body.messages or ())),
        queues=lambda body: bodies.names_of_items(body.then or (), bodies.QUEUE_DEFAULT),
    ),
    refuses=ADDS_MEMBERS,
    example=_ONE,
)
async def ack(
    call: Call[QueueMachine], body: bodies.AckBody
) -> Acknowledged | AcknowledgedMany | NotCurrent | NotAllCurrent | NotContinued | NotKept:
    """Acknowledge one or several messages.

    The messages in `then` are enqueued atomically with the acknowledgement, unless the message was cancelled. They
    may join the batch of the message, even if it is closed. The request never fails because of its `result`.
    """
    if body.then is not None:
        asked = bodies.ack_then_of(body, bounds_of(call))
        command = bodies.with_trace_headers(await fit_results(call, asked), body.then)
        sent = await send(call, command, [each.not_before for each in body.then], asked)
        update_unacked(call, asked)
        if sent.get("reason") == "message_cancelled":
            return to_answer(sent, Acknowledged, NotContinued)
        return to_answer(sent, Acknowledged, NotCurrent)
    done = bodies.ack_of(body, call.context.settings.value_bytes_max)
    result = await (_tracked(call, await fit_results(call, done), done) if done.returned else _tracked(call, done))
    if body.messages is not None:
        return to_answer(result, AcknowledgedMany, NotAllCurrent)
    return to_answer(result, Acknowledged, NotCurrent)


@queue.answers(
    "queue.ack_batch",
    post("/queue/ack_batch"),
    names=messages_in(lambda body: body.messages),
    refuses=WRITE,
    example={"messages": ["17", _ONE]},
)
async def ack_batch(
    call: Call[QueueMachine], body: bodies.AckBatchBody
) -> AcknowledgedMany | NotAllCurrent | NotKept:
    """Acknowledge several messages.

    The batch is one log entry, but each message succeeds or fails separately.
    """
    asked = bodies.ack_batch_of(body.messages, call.context.settings.value_bytes_max)
    return to_answer(await _tracked(call, await fit_results(call, asked), asked), AcknowledgedMany, NotAllCurrent)


@queue.answers("queue.nack", post("/queue/nack"), names=_DELIVERY, refuses=WRITE, example=_ONE)
async def nack(call: Call[QueueMachine], body: bodies.NackBody) -> GivenBack | NotCurrent | NotKept:
    """Requeue a message, after a backoff or a `delay`.

    The default backoff is 0, 1, 2, 4 seconds and so on, up to 300. The message then goes ahead of the other messages
    with the same priority. With `snooze`, it goes behind them, and the delivery uses no attempt. A `hold` is a
    snooze during which the message's group or queue delivers nothing.
    """
    asked = bodies.nack_of(body)
    command = fit_reason(call, asked)
    # `asked` lacks the flags that have come with later log versions, so a retry after an upgrade is the same request.
    if body.snooze or body.hold:
        command = msgspec.structs.replace(command, unseen=True, snooze=True)
    else:
        is_supported = call.node().machine.version >= commands.Nack.FIELDS_SINCE["interrupted"]
        interrupted = body.interrupted and is_supported
        command = msgspec.structs.replace(command, backs_off=body.delay is None, interrupted=interrupted)
    return to_answer(await _tracked(call, command, asked), GivenBack, NotCurrent)


@queue.answers(
    "queue.extend", post("/queue/extend"), names=_DELIVERY, refuses=WRITE, example=_ONE | {"visibility": 60}
)
async def extend(call: Call[QueueMachine], body: bodies.ExtendBody) -> Extended | NotExtended | NotKept:
    """Extend the time to process a message, until `visibility` seconds from now.

    The request fails if the message was cancelled. With `interrupted`, it gets 400 until all nodes support that.
    """
    command = bodies.extend_of(body)
    if command.interrupted and not await supports(call, commands.Extend.FIELDS_SINCE["interrupted"]):
        # An older node responds with 400 too. After a 503, an exiting consumer would spend its time on retries.
        raise bad_request("Some nodes do not support the field `interrupted` yet; use `nack` with a `delay`.")
    result = await _tracked(call, await fit_progress(call, command), command)
    if body.consumed:
        attach_delivery(call, command)
    return to_answer(result, Extended, NotExtended)


@queue.answers("queue.reject", post("/queue/reject"), names=_DELIVERY, refuses=WRITE, example=_ONE)
async def reject(call: Call[QueueMachine], body: bodies.RejectBody) -> Rejected | NotCurrent | NotKept:
    """Turn a message into a dead letter immediately."""
    asked = bodies.reject_of(body)
    return to_answer(await _tracked(call, fit_reason(call, asked), asked), Rejected, NotCurrent)


async def _tracked(call: Call[QueueMachine], command: DeliveryCommand, asked: Command | None = None) -> CommandResult:
    """Replicates an ack, nack, extend or reject. Then updates the connection's list of unacknowledged messages.
    For `asked`, see `Call.replicate_at`."""
    result = await call.replicate_at(call.node(), command, asked)
    update_unacked(call, command)
    return result


@queue.answers(
    "queue.cancel",
    post("/queue/cancel"),
    names=messages_in(lambda body: body.msg_ids, queues=lambda body: () if body.queue is UNSET else (body.queue,)),
    refuses=WRITE,
    example={"msg_ids": ["17"]},
)
async def cancel(call: Call[QueueMachine], body: bodies.CancelBody) -> Cancelled | NotKept:
    """Cancel messages that are ready, delayed, waiting or in flight.

    A message in flight stays with its consumer, but is not redelivered. With `queue`, the messages of other queues
    stay untouched.
    """
    command = bodies.cancel_of(body, call.context.settings.name_bytes_max)
    answer = done_of(await call.replicate(command), Cancelled)
    if isinstance(answer, Cancelled):
        for outcome, sent_id in zip(answer.results, body.msg_ids, strict=True):
            # Report each id as the client sent it. In the command, a malformed id was replaced by 0.
            outcome.msg_id = sent_id
    return answer


# Administration


@queue.answers(
    "queue.config",
    post("/queue/config", elsewhere=("/queue/create", "/queue/declare")),
    names=Names(lambda body: (body.queue, body.dead_letter_queue or None)),
    refuses=WRITE,
    example={"queue": "jobs", "max_deliveries": 5},
)
async def config(call: Call[QueueMachine], body: ConfigBody) -> Configured | Changed | NotKept:
    """Change the settings of a queue.

    Omitted settings do not change. A lower TTL or dead-letter limit also applies to existing messages, and `removes`
    counts them. With `group`, the request sets an exception for that message group.
    """
    command = configure_of(body, store_of(call.node()).queues, call.context.settings.name_bytes_max)
    if body.dry_run:
        removals = await preview(call, command) if isinstance(command, commands.Configure) else None
        return Configured(removes=removals or UNSET)
    await check_declaration(call, command, asked=command)
    if isinstance(command, commands.ConfigureGroup):
        return to_answer(await call.replicate(command), Configured, Changed)
    result, removals = await configure_audited(call, command, call.replicate, "queue.config", body)
    answer = to_answer(result, Configured, Changed)
    if isinstance(answer, Configured):
        answer.removes = removals or UNSET
    return answer


# Queries


@queue.answers("queue.stats", get("/queue/stats"), names=fields("queue"), refuses=READ, example={"queue": "jobs"})
async def stats(call: Call[QueueMachine], body: bodies.StatsQuery) -> Stats | GroupStats:
    """Show the statistics of a queue, or of one `group`.

    The response has message counts by state, sizes in bytes, counters and settings.
    """
    check_queue_name(call, body.queue)
    group = bodies.only_group(body.group, call.context.settings.name_bytes_max)
    machine = await call.linearizable()
    node = call.node()
    if group:
        return stats_of(machine.store, body.queue, group, node.cluster_time_ms())
    max_bytes = unset_max_bytes(machine.limits, machine.store.version)
    described = queries.describe(machine.store, body.queue, node.cluster_time_ms(), max_bytes)
    known, mark = machine.store.queues.get(body.queue), mark_of(machine.store)
    answer = Stats(**asdict(described), exists=known is not None, mark=mark, settings_version=settings_version(known))
    answer.records_by_state = records_by_state(known)
    return answer


@queue.answers("queue.groups", get("/queue/groups"), names=fields("queue"), refuses=READ, example={"queue": "jobs"})
async def groups(call: Call[QueueMachine], body: GroupsQuery) -> LargestGroups:
    """List the message groups of a queue that have the most ready messages."""
    check_queue_name(call, body.queue)
    machine = await call.linearizable()
    return await largest_of(machine.store, body, call.node().cluster_time_ms())


@queue.answers(
    "queue.exceptions", get("/queue/exceptions"), names=fields("queue"), refuses=READ, example={"queue": "jobs"}
)
async def exceptions(call: Call[QueueMachine], body: ExceptionsQuery) -> Exceptions:
    """List the message groups of a queue that have an exception or a hold, by name."""
    check_queue_name(call, body.queue)
    bodies.only_group(body.group, call.context.settings.name_bytes_max)
    machine = await call.linearizable()
    return exceptions_of(machine.store.queues.get(body.queue), body, call.node().cluster_time_ms())


@queue.answers("queue.list", get("/queue/list"), names=NO_NAMES, refuses=READ, example={"prefix": "jobs"})
async def list_queues(call: Call[QueueMachine], body: listing.ListQuery) -> Listed:
    """List the queues, sorted by name, by a message count, by size or by the oldest message or delivery."""
    return await listing.page_of(call, body)


@queue.answers("queue.activity", get("/queue/activity"), names=NO_NAMES, refuses=READ, example={"after": "jobs"})
async def activity(call: Call[QueueMachine], body: listing.ActivityQuery) -> ActivityPage:
    """List the main counters of the queues, by name.

    A page has up to 5,000 short rows, so a program can poll all queues and compute their rates.
    """
    return await listing.activity_of(call, body)


@queue.answers(
    "queue.peek",
    get("/queue/peek"),
    names=messages_in(
        lambda body: (body.msg_id or "",), queues=lambda body: () if body.msg_id else (bodies.queue_of(body),)
    ),
    refuses=READ,
    example={"queue": "jobs", "state": "dead"},
)
async def peek(call: Call[QueueMachine], body: bodies.PeekQuery) -> Peeked | message_listing.NotPeeked:
    """Show messages without delivering them.

    You can page through a state, a `group` or a `source`, search for a text, or look up one message by its id. If
    `search` is the id of a listed message, the first page begins with it, in addition to `limit` others.
    """
    return await message_listing.page_of(call, body)


@queue.answers(
    "queue.sources", get("/queue/sources"), names=fields("queue"), refuses=READ, example={"queue": "letters"}
)
async def sources(call: Call[QueueMachine], body: message_listing.SourcesQuery) -> message_listing.Sources:
    """List the queues whose dead letters are in a dead-letter queue."""
    check_queue_name(call, body.queue)
    return message_listing.sources_of((await call.linearizable()).store, body)


def check_queue_name(call: Call[QueueMachine], name: str) -> None:
    """Validates the name without the stricter rules for new names, so that every existing queue stays usable."""
    check_name(name, "queue", call.context.settings.name_bytes_max, is_new=False)
