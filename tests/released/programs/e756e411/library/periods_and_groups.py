"""Uses the asyncio interface of the Python library."""

import asyncio
from datetime import timedelta

import mufakat
from tests.released.programs.told import Told

from .basics import error_of, use


async def program(addresses: list[str], told: Told) -> None:
    async with mufakat.connect(addresses, name="program") as mk:
        await takes_locks(mk, told)
        await sends(mk, told)
        await ends_deliveries(mk, told)
        await schedules(mk, told)
        await moves(mk, told)
        await commits(mk, told)


async def outcome_of(lock: mufakat.Lock) -> list[object]:
    """Tries the lock from another task, which counts as another owner, and returns the outcome."""
    return (await error_of(asyncio.create_task(use(lock))))[:2]


async def takes_locks(mk: mufakat.Client, told: Told) -> None:
    held = await mk.lock("daily", period="2026-12-20").acquire()
    told("Held.release done", await held.release(done=True))
    for period in ("2026-12-20", "2026-12-21", "2026-12-21"):
        try:
            async with mk.lock("daily", period=period):
                told("Client.lock period", "entered")
        except mufakat.AlreadyDone as error:
            told("AlreadyDone", [error.reason, isinstance(error, mufakat.MufakatError)])
    async with mk.lock("pool", slots=3, take=2):
        told("Client.lock slots", [await outcome_of(mk.lock("pool", slots=3, take=each, wait=0)) for each in (1, 2)])
    async with mk.locks("a", "b", ttl=30, wait=5, shared=False) as held:
        told("Client.locks", [held.safe(), await outcome_of(mk.locks("b", "c", wait=0))])
    told("Client.locks after the release", await outcome_of(mk.locks("b", "c", wait=0, shared=True)))


async def sends(mk: mufakat.Client, told: Told) -> None:
    queue = mk.queue("sent")
    ids = [await queue.send(1, group="g", dedup_id="d", dedup="window", headers={"trace": "t"}) for _ in range(2)]
    told("Queue.send dedup_id", ids[0] == ids[1])
    await queue.send_many([2, 3], group="g", headers={"trace": "many"})
    # In a simulation, the cluster's clock differs from the host's clock.
    later = await queue.schedule("clock", payload=0, every=3600) + timedelta(minutes=1)
    await queue.unschedule("clock")
    delayed = [await queue.send(4, at=later), *await queue.send_many([5], at=later)]
    told("Queue.cancel", list((await queue.cancel(*delayed, "999999")).values()))
    while (message := await queue.take(wait=0)) is not None:
        told("Message.headers", [message.payload, message.headers])
        await message.ack()


async def ends_deliveries(mk: mufakat.Client, told: Told) -> None:
    first, second = mk.queue("step 1"), mk.queue("step 2")
    await second.configure(retry_delay=0, max_deliveries=5)
    told("Queue.configure", (await second.stats())["settings"]["max_deliveries"])
    await first.send(1)
    draft: mufakat.Draft = second.draft(
        2, delay=0, at=None, priority=1, ttl=600, group="g", dedup_id="d", dedup="until_done", headers={"trace": "t"}
    )
    told("Draft", draft.body is not None)
    told("Message.ack then", await (await first.take()).ack(then=[draft]))
    told("Message.give_back", await (await second.take()).give_back())
    message = await second.take(wait=10)
    told("Message.nack reason", [message.delivery, await message.nack(reason="busy")])
    told("Message.reject reason", await (await second.take(wait=10)).reject(reason="no such address"))
    (letter,) = await second.dead.list()
    told("DeadLetter", [letter.reason, letter.consumer, letter.headers])


async def schedules(mk: mufakat.Client, told: Told) -> None:
    queue = mk.queue("reports")
    due = await queue.schedule(
        "report", payload="leap", cron="0 8 29 2 *", zone="Europe/Berlin", missed="none", delay=0, priority=1, ttl=60
    )
    one: mufakat.Schedule
    (one,) = await queue.schedules()
    told("Schedule", [one.name, one.queue, one.payload, one.cron, one.zone, one.every, one.next == due])
    told("Schedule before it is due", [one.last, one.outcome, one.fired, one.refused])
    told("Queue.unschedule", [await queue.unschedule("report") for _ in range(2)])


async def moves(mk: mufakat.Client, told: Told) -> None:
    queue = mk.queue("old")
    await queue.send_many(range(100))
    move_id = await queue.move("new", per_second=1)
    told("Queue.move twice", (await error_of(queue.move("new")))[:2])
    told("Queue.cancel_move", [await queue.cancel_move(move_id) for _ in range(2)])
    move: mufakat.Move
    (move,) = await queue.moves()
    told("Move", [move.id == move_id, move.queue, move.to, move.per_second, move.count, move.state, move.trouble])
    told("Move progress", [move.moved < 100, move.began.tzinfo is not None])


async def commits(mk: mufakat.Client, told: Told) -> None:
    cache = mk.cache(prefix="c:")
    version = await cache.commit({"a": 1, "b": 2}, ttl=600, tags=["t"])
    await cache.commit({"c": 3}, delete=["a"], if_versions={"b": version, "c": 0})
    told("Cache.commit with an old version", (await error_of(cache.commit({"b": 4}, if_versions={"a": version})))[:2])
    told("Cache.commit", await cache.get_many(["a", "b", "c"]))

    async def load(key: str) -> str:
        return key

    @cache.cached(key="double:{number}", required=True)
    async def double(number: int) -> int:
        return 2 * number

    told("required", [await cache.get_or_set("loaded", load, required=True), await double(4)])
