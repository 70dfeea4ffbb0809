"""The limits of the queues, and the steps that reach them."""

import asyncio
from functools import partial

from mufakat_server.services.queue.replicated.model.limits import BATCH_DEPTH_MAX, FINALS_MAX, PROGRESS_BYTES_MAX
from tests.simulation.limits.client import API, HTTP, SQS, STREAM, Client
from tests.simulation.limits.pressures import (
    INVALID,
    KIB,
    MIB,
    WITH_SQS,
    Pressure,
    fixed,
    group_limit,
    of_each_group,
    waiting,
)
from tests.simulation.limits.storing import QUEUES, add_member, fail, receive, schedule, send

BODY_TIMEOUT_S = 2


async def _create_queue(client: Client, protocol: str) -> None:
    queue = client.name()
    if protocol != SQS or await client.sqs("CreateQueue", queue) is not None:
        await send(client, protocol, queue)


async def _send_and_receive(client: Client, protocol: str) -> None:
    await send(client, protocol, "first")
    await receive(client, protocol, "first", **{} if protocol == SQS else {"consumer": client.name()})


async def _send_with_headers(client: Client, protocol: str) -> None:
    """Headers stay in memory, unlike large payloads."""
    attributes = {"MessageAttributes": {"a": {"DataType": "String", "StringValue": "x" * 60_000}}}
    await send(client, protocol, **attributes if protocol == SQS else {"headers": {"a": "x" * 60_000}})


async def _send_unique(client: Client, protocol: str) -> None:
    """Fills the deduplication window of a queue."""
    if protocol == SQS:
        await client.sqs("CreateQueue", "ids.fifo", Attributes={"FifoQueue": "true"})
        await send(client, SQS, "ids.fifo", MessageGroupId="group", MessageDeduplicationId=client.name())
    else:
        await send(client, protocol, "ids.fifo", dedup_id=client.name(), dedup="window", group="group")


async def _label(client: Client, protocol: str) -> None:
    labels = {client.name(): client.name(200)}
    if protocol == SQS:
        await client.sqs("TagQueue", "first", Tags=labels)
    else:
        await client.ask(protocol, "queue.config", queue="first", labels=labels)


async def _move(client: Client, protocol: str, *, is_cancelled: bool = False) -> None:
    """Starts a move that cannot proceed, because its target is full."""
    if "full" not in client.messages.values():
        await send(client, protocol, "full")
        await client.ask(protocol, "queue.config", queue="full", max_messages=1)
    await send(client, protocol, queue := "moved" if is_cancelled else client.name())
    told = await client.ask(protocol, "queue.move", queue=queue, to="full")
    if is_cancelled:
        await client.ask(protocol, "queue.cancel_move", move_id=told["move_id"])


async def _purge(client: Client, protocol: str) -> None:
    queues = [client.name() for _ in range(3)]
    for queue in queues:
        await client.ask(protocol, "queue.enq_batch", queue=queue, messages=[{"payload": 1}] * 40)
    await asyncio.gather(*(client.ask(protocol, "queue.purge", queue=each, background=True) for each in queues))


async def _add_batch(client: Client, protocol: str) -> None:
    await add_member(client, protocol, batch := client.name())
    await add_member(client, protocol, batch)


async def _nest_batches(client: Client, protocol: str) -> None:
    parent = None
    for _ in range(BATCH_DEPTH_MAX + 1):
        await add_member(client, protocol, batch := client.name(), parent=parent)
        parent = batch


async def _open_with_many_finals(client: Client, protocol: str) -> None:
    finals = [{"queue": "finals", "payload": 1}] * (FINALS_MAX + 1)
    await client.ask(protocol, "queue.batch.open", name=client.name(), final=finals)


async def _report_long_progress(client: Client, protocol: str) -> None:
    await send(client, protocol, "first")
    told, progress = await receive(client, protocol, "first"), "x" * PROGRESS_BYTES_MAX
    await client.ask(protocol, "queue.extend", msg_id=told["msg_id"], receipt=told["receipt"], progress=progress)


async def _wait_for_job(client: Client, protocol: str) -> None:
    told = await client.ask(protocol, "queue.push", queue="awaited", payload=1)
    await client.begin(client.ask(protocol, "queue.job", msg_id=told["msg_id"], wait=60))


async def _wait_for_message(client: Client, protocol: str) -> None:
    await client.ask(HTTP, "queue.config", queue="empty", visibility=30)
    await receive(client, protocol, "empty", **{"WaitTimeSeconds": 20} if protocol == SQS else {"wait": 60})


async def _receive_from_list(client: Client, protocol: str, count: int = 3, *, is_empty: bool = False) -> None:
    if not is_empty:
        await send(client, protocol, "first")
    queues = [*([] if is_empty else QUEUES), *(client.name() for _ in range(count))]
    await client.ask(protocol, "queue.deq", queues=queues, wait=60)


async def _receive_without_key(client: Client, protocol: str) -> None:
    """A node requeues a message that has not reached its consumer, unless a retry with a key could get it."""
    await asyncio.gather(
        send(client, protocol, "first"), client.ask(protocol, "queue.deq", queue="first", has_key=False)
    )


async def _read_nothing(client: Client, protocol: str) -> None:
    """Asks for more large messages than fit into the send buffer, and reads none for two `body_timeout_ms`."""
    for _ in range(4):
        await send(client, protocol, "first", 200 * KIB)
    stream = await client.open_stream()
    stream.transport.pause_reading()
    for _ in range(12):
        stream.ask("queue.deq", {"queue": "first"}, {"idempotency_key": client.name()})
    await asyncio.sleep(2.25 * BODY_TIMEOUT_S)
    stream.transport.resume_reading()
    await asyncio.sleep(0.1)
    client.errors[STREAM] += ["disconnected"] * stream.is_over
    stream.abort()


async def _read_nothing_together(client: Client, protocol: str) -> None:
    await asyncio.gather(*(_read_nothing(client, protocol) for _ in range(3)))


_Q = "queue.replicated.model.limits"
ROWS = [
    *of_each_group("queue", _send_with_headers, WITH_SQS, _receive_without_key),
    Pressure("queue", "message", partial(send, size=MIB + 1), WITH_SQS, INVALID),
    Pressure("queue", "request", partial(send, size=7 * MIB), WITH_SQS, INVALID),
    Pressure("queue", "headers", partial(send, headers={"a": "x" * 64 * KIB}), API, INVALID),
    group_limit("queue", "queues_max", 8, _create_queue, WITH_SQS),
    group_limit("queue", "disk_bytes_max", MIB, partial(send, size=100 * KIB), WITH_SQS),
    group_limit("queue", "bytes_max", MIB, partial(send, size=100 * KIB), WITH_SQS),
    group_limit("queue", "memory_bytes_max", MIB, _send_with_headers, WITH_SQS),
    # A limit for dead letters that a user sets does drop them, so this row lowers the limit of all messages.
    Pressure(
        "queue",
        "dead_bytes_max",
        partial(fail, size=100 * KIB),
        WITH_SQS,
        "dead letters",
        {"disk_bytes_max": 2 * MIB},
        later_s=15 * 86_400,
    ),
    group_limit("queue", "in_flight_per_queue_max", 5, _send_and_receive, WITH_SQS),
    group_limit("queue", "dedup_bytes_max", 2_000, _send_unique, WITH_SQS),
    group_limit("queue", "dedup_bytes_per_queue_max", 2_000, _send_unique, WITH_SQS),
    group_limit("queue", "batch_bytes_max", 10_000, _add_batch),
    Pressure("queue", "depth of batches", _nest_batches, API, "^400.*depth"),
    Pressure("queue", "final messages", _open_with_many_finals, API, "^400.*final"),
    Pressure("queue", "progress", _report_long_progress, API, "^413.*progress"),
    fixed("queue", "waits for jobs", "queue.local.waiting.WAITING_MAX", 3, _wait_for_job),
    fixed("queue", "schedules_max", "queue.replicated.schedules.state.SCHEDULES_MAX", 8, schedule),
    fixed(
        "queue",
        "schedule_bytes_max",
        "queue.replicated.schedules.state.SCHEDULES_BYTES_MAX",
        50_000,
        partial(schedule, size=10_000),
    ),
    fixed("queue", "label_bytes_max", f"{_Q}.LABEL_BYTES_MAX", 3_000, _label, WITH_SQS),
    fixed("queue", "label_bytes_per_queue_max", f"{_Q}.LABEL_BYTES_PER_QUEUE_MAX", 3_000, _label, WITH_SQS),
    fixed(
        "queue",
        "exception_bytes_max",
        f"{_Q}.EXCEPTION_BYTES_MAX",
        1_000,
        lambda client, protocol: client.ask(
            protocol, "queue.config", queue="first", group=client.name(), concurrency=2
        ),
    ),
    fixed("queue", "moves_max", "queue.replicated.moves.state.MOVES_MAX", 3, _move),
    fixed(
        "queue",
        "moves_per_queue_max",
        "queue.replicated.moves.state.MOVES_PER_QUEUE_MAX",
        2,
        partial(_move, is_cancelled=True),
        API,
        "",
    ),
    Pressure(
        "queue",
        "sweeps_max",
        _purge,
        constants={"queue.replicated.sweeps.state.SWEEPS_MAX": 1, f"{_Q}.SWEPT_PER_ENTRY_MAX": 10},
    ),
    fixed("queue", "node_waiting_max", "queue.local.waiting.WAITING_MAX", 3, waiting(_wait_for_message), WITH_SQS),
    Pressure("queue", "queues_per_list_max", partial(_receive_from_list, count=20_000), API, INVALID),
    fixed(
        "queue",
        "node_listed_queues_max",
        "queue.local.waiting.LISTED_NAMES_MAX",
        10,
        waiting(partial(_receive_from_list, is_empty=True)),
    ),
    fixed("queue", "lists_bytes_max", f"{_Q}.LISTS_BYTES_MAX", 3_000, _receive_from_list, API, ""),
    fixed("queue", "consumers_max", f"{_Q}.CONSUMERS_MAX", 2, _send_and_receive, API, ""),
    fixed(
        "queue",
        "node_response_bytes_max",
        "base.node.response_budget.BYTES_MAX",
        512 * KIB,
        _read_nothing_together,
        (STREAM,),
        "disconnected",
    ),
    Pressure(
        "queue",
        "unread responses",
        _read_nothing,
        (STREAM,),
        "disconnected",
        constants={"protocols.http.stream.outbox.UNREAD_BYTES_MAX": 512 * KIB},
        settings={"MUFAKAT_BODY_TIMEOUT_MS": str(1000 * BODY_TIMEOUT_S)},
    ),
]
