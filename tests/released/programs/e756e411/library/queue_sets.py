"""Uses sets of queues, delivery limits, exceptions and holds with the library."""

import asyncio
from contextlib import aclosing, suppress

import mufakat
from mufakat import Backoff, GroupLimits, Hold, Queues, current_message
from tests.released.programs.asking import Asking
from tests.released.programs.told import Told

HOUR = 3600


async def program(addresses: list[str], told: Told) -> None:
    async with mufakat.connect(addresses) as mk, Asking(addresses, told) as ask:
        await serves_several_queues(mk, told)
        await limits_customers(mk, told)
        await holds(mk, told)
        await holds_in_a_worker(mk, ask, told)


def shown(limits: GroupLimits) -> list[object]:
    hours = None if limits.held_for is None else round(limits.held_for / HOUR)
    return [limits.group, limits.concurrency, limits.per_second, limits.burst, limits.paused, hours]


async def serves_several_queues(mk: mufakat.Client, told: Told) -> None:
    for name in ("tenant:a", "tenant:b"):
        await mk.queue(name).send_many([1, 2, 3, 4])
    both: Queues = mk.queues(["tenant:a", "tenant:b"], visibility=HOUR, retry=Backoff(max_attempts=3))
    strict = mk.queues(["tenant:b", "tenant:a"], strict=True, visibility=HOUR)
    for what, queues in (("Queues.take_many", both), ("Queues.take_many strict", strict)):
        messages = await queues.take_many(3, type=int, wait=30)
        told(what, [[each.queue, each.payload, await each.ack()] for each in messages])
    async with await both.take(type=int, wait=30) as message:
        told("Queues.take", [message.queue, message.payload])
    arriving = mk.queues(prefix="tenant:").consume(type=int, concurrency=2)
    async with aclosing(arriving), await anext(arriving) as message:
        told("Queues.consume", [message.queue, message.payload])
    told("Queues.take without a message", await mk.queues(prefix="nobody:").take())
    for label, arguments in (("a string", {"names": "ab"}), ("a strict prefix", {"prefix": "a", "strict": True})):
        try:
            mk.queues(**arguments)
        except (TypeError, ValueError) as error:
            told(f"Client.queues with {label}", type(error).__name__)


async def limits_customers(mk: mufakat.Client, told: Told) -> None:
    queue = mk.queue("exports", visibility=HOUR)
    await queue.configure(concurrency=20, per_second=50, burst=100, group_concurrency=2)
    await queue.configure_group("acme", concurrency=5, per_second=0.0001, burst=3)
    await queue.configure_group("late", paused=True)
    for group in ("late", "acme", "other"):
        await queue.send_many([group] * 4, group=group)
    told("Queue.exceptions", [shown(each) for each in await queue.exceptions()])
    told("Queue.take_many under limits", sorted(each.payload for each in await queue.take_many(12)))
    told("limited_by", (await queue.stats())["limited_by"])
    await queue.reset_group("late")
    told("Queue.reset_group", [each.payload for each in await queue.take_many(12)])


async def holds(mk: mufakat.Client, told: Told) -> None:
    queue = mk.queue("calls", visibility=HOUR)
    for group in ("a", "b", None):
        await queue.send(1, group=group)
    first, second, ungrouped = await queue.take_many(3)
    told("Message.nack hold", await first.nack(2 * HOUR, hold="group"))
    told("Message.give_back delay", await second.give_back(delay=HOUR))
    try:
        await ungrouped.nack(HOUR, hold="group")
    except mufakat.Refused as error:
        told("Message.nack hold without a group", error.reason)
    told("Queue.exceptions with a hold", [shown(each) for each in await queue.exceptions()])
    told("delayed", (await queue.stats())["delayed"])


async def holds_in_a_worker(mk: mufakat.Client, ask: Asking, told: Told) -> None:
    """The last attempt holds its queue too."""

    @mk.queues(prefix="api:").worker(type=str, retry=Backoff(max_attempts=1), concurrency=1)
    async def call(scope: str) -> None:
        hold = Hold(HOUR, scope)
        told("Hold", [current_message().queue, hold.seconds, hold.scope])
        raise hold

    running = asyncio.create_task(mk.run())
    for scope in ("group", "queue"):
        queue = mk.queue(f"api:{scope}")
        await queue.send_many([scope] * 2, group="acme")
        await ask.wait(f"/queue/stats?queue={queue.name}", lambda stats: stats["dead"] or stats["delayed"])
        stats = await queue.stats()
        told(f"a held {scope}", [stats["ready"], stats["dead"], stats["limited_by"]])
    running.cancel()
    with suppress(asyncio.CancelledError):
        await running
