"""Uses typed queues, the outcomes of jobs, middleware, and the methods for one message group."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import mufakat
from mufakat import Backoff, Hold, Middleware, Outcome, Reject, Send, Snooze, current_message
from mufakat.opentelemetry import Tracing
from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

HOUR = 3600


@dataclass
class Order:
    number: int


class Notes(Middleware):
    """Adds a header to each message, and notes each send and each job."""

    def __init__(self) -> None:
        self.sends: list[Any] = []
        self.jobs: list[Any] = []

    @contextmanager
    def around_send(self, send: Send) -> Iterator[None]:
        send.headers["tenant"] = "acme"
        yield
        self.sends.append([send.queues, len(send.ids)])

    @contextmanager
    def around_job(self, message: mufakat.Message) -> Iterator[None]:
        try:
            yield
        finally:
            outcome: Outcome = message.outcome
            error = outcome.error and type(outcome.error).__name__
            self.jobs.append([message.headers["tenant"], outcome.kind, error, outcome.hold])


async def program(addresses: list[str], told: Told) -> None:
    notes = Notes()
    async with asyncio.timeout(120), Asking(addresses, told) as ask:
        async with mufakat.connect(addresses, middleware=[notes]) as mk:
            await chooses_outcomes(mk, ask)
            await sends_atomically(mk, told)
            told("Middleware", {"sends": notes.sends, "jobs": notes.jobs})
            await serves_one_group(mk, ask)
        await traces(addresses, told)


async def chooses_outcomes(mk: mufakat.Client, ask: Asking) -> None:
    """Only the time limit and the rejection use an attempt."""
    queue, stop = mk.queue("charges", type=Order), asyncio.Event()
    errors = [Snooze(0.1), Hold(0.1, "group"), None, Reject("no such account")]

    @queue.worker(retry=Backoff(first=0.1, max_attempts=2), timeout=1)
    async def charge(order: Order) -> None:
        message = current_message()
        is_utc = message.sent_at.utcoffset() == timedelta()
        ask.told("a job", [order.number, message.group, message.delivery, message.is_last_attempt, is_utc])
        if error := errors.pop(0):
            raise error
        await asyncio.sleep(HOUR)

    await queue.send(Order(7), group="acme")
    running = asyncio.create_task(mk.run(stop=stop))
    await ask.wait("/queue/stats?queue=charges", lambda stats: stats["dead"])
    stop.set()
    ask.told("Client.run stop", await running)
    ask.told("Reject", [[each.reason, each.deliveries] for each in await queue.dead.list()])


async def sends_atomically(mk: mufakat.Client, told: Told) -> None:
    bills, reminders = mk.queue("bills", type=Order), mk.queue("reminders")
    drafts = [bills.draft(Order(1), dedup_id="1"), bills.draft(Order(2)), reminders.draft(1, delay=HOUR)]
    first, again = [await mk.send_all(drafts, key="order 1") for _ in range(2)]
    told("Client.send_all", [len(first), first == again, (await reminders.stats())["delayed"]])
    told("Queue.cancel", [list((await queue.cancel(first[2])).values()) for queue in (bills, reminders)])
    messages = await mk.queues(["bills"], type=Order).take_many(9)
    told("Queues.take_many type", [repr(each.payload) for each in messages])
    told("Queue.ack_many", [await bills.ack_many(messages), (await bills.stats())["in_flight"]])


async def serves_one_group(mk: mufakat.Client, ask: Asking) -> None:
    queue, told = mk.queue("imports"), ask.told
    for group, count in (("acme", 4), ("beta", 2)):
        await queue.send_many([group] * count, group=group)
    for message in await queue.take_many(2):
        await message.reject()
    told("Queue.largest_groups", [[each["group"], each["ready"]] for each in await queue.largest_groups(limit=5)])
    told("DeadLetters.list group", [each.payload for each in await queue.dead.list(group="beta")])
    told("DeadLetters.redrive group", await queue.dead.redrive(group="beta"))
    told("Queue.stats group", (await queue.stats(group="beta"))["ready"])
    await queue.move("slow", group="beta")
    await ask.wait("/queue/moves?queue=imports", lambda found: found["moves"][0]["state"] == "completed")
    told("Queue.move group", [[each.group, each.moved] for each in await queue.moves()])
    mark = (await queue.stats())["mark"]
    await queue.send("later", group="acme")
    told("Queue.purge group as_of", await queue.purge(group="acme", as_of=mark))
    try:
        await queue.delete(as_of=mark)
    except mufakat.Refused as error:
        told("Queue.delete as_of", error.reason)
    await queue.schedule("sync", payload=1, every=HOUR, dedup_id="sync", dedup="until_started")
    told("Queue.schedule dedup", [each.dedup for each in await queue.schedules()])


async def traces(addresses: list[str], told: Told) -> None:
    # The default resource would wait for threads, which a simulation does not run meanwhile.
    provider = TracerProvider(resource=Resource({}), shutdown_on_exit=False)
    exporter, stop = InMemorySpanExporter(), asyncio.Event()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    async with mufakat.Client(addresses, middleware=[Tracing(tracer_provider=provider)]) as mk:

        @mk.queue("shipments").worker
        async def ship(order: Order) -> None:
            told("the annotation of a worker", repr(order))
            stop.set()

        await mk.queue("shipments").send({"number": 7, "unknown": 1})
        await ship.run(stop=stop)
    send, job = exporter.get_finished_spans()
    is_child = job.parent.span_id == send.context.span_id
    told("Tracing", [send.name, job.name, is_child, job.attributes["mufakat.outcome"]])
