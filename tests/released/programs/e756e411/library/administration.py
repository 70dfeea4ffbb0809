"""Purges and deletes queues, follows the settings of a queue, and invalidates cached results by their key."""

import mufakat
from tests.released.programs.told import Told


async def program(addresses: list[str], told: Told) -> None:
    async with mufakat.connect(addresses) as mk:
        await sweeps(mk, told)
        await schedules(mk, told)
        await follows_a_queue(mk, told)
        await invalidates_by_key(mk, told)


async def sweeps(mk: mufakat.Client, told: Told) -> None:
    queue, totals = mk.queue("big"), set[int]()

    def progress(done: int, total: int) -> None:
        totals.add(total)

    for _ in range(2):
        await queue.send_many(range(510))
    told("Queue.purge", await queue.purge("ready", progress=progress))
    told("the totals of the progress", sorted(totals))
    await queue.send(1)
    told("DeadLetters.redrive", await queue.dead.redrive(progress=progress))
    told("Queue.delete", await queue.delete(progress=progress))


async def schedules(mk: mufakat.Client, told: Told) -> None:
    queue = mk.queue("reports")
    await queue.schedule("daily", payload=1, every=86_400, group="g", dedup_id="one")
    told("Schedule", [[each.group, each.dedup_id, each.skipped] for each in await queue.schedules()])


async def follows_a_queue(mk: mufakat.Client, told: Told) -> None:
    queue = mk.queue("jobs", visibility=None, retry=None)
    await queue.configure(visibility=600)
    await queue.send_many([1, 2], group="g")
    async with await queue.take() as message:
        await message.renew(last_attempt=False)
        told("Message.visibility", round(message.visibility))
        await queue.move(to="other")
        told("Move.blocked", [each.blocked for each in await queue.moves()])


async def invalidates_by_key(mk: mufakat.Client, told: Told) -> None:
    cache, computed = mk.cache(), list[int]()

    @cache.cached(key="{id}", ttl=600)
    async def user(id: int) -> int:
        computed.append(id)
        return len(computed)

    results = [await user(7), await user(7)]
    await cache.delete("7")
    results.append(await user(7))
    await cache.put("7", "changed")
    told("Cache.cached", [*results, await user(7)])
