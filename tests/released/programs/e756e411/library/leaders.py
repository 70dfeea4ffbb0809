"""Follows a leader, writes by version, and reads the message of a worker."""

import asyncio
from contextlib import aclosing, suppress

import mufakat
from mufakat import LockHolder, Versioned, current_message
from tests.released.programs.told import Told


async def program(addresses: list[str], told: Told) -> None:
    async with mufakat.connect(addresses) as mk:
        await follows_a_leader(mk, told)
        await writes_by_version(mk, told)
        await reads_its_message(mk, told)


async def follows_a_leader(mk: mufakat.Client, told: Told) -> None:
    async with mk.lock("leader", value="host-a").separate() as held, aclosing(mk.lock("leader").watch()) as changes:
        holder: LockHolder = (await anext(changes))[0]
        told("Lock.watch", [holder.mode, holder.value, holder.token == held.token, bool(holder.owner)])


async def writes_by_version(mk: mufakat.Client, told: Told) -> None:
    cache = mk.cache()
    told("Cache.get_versioned", [*await cache.get_versioned("count")])
    told("Cache.incr", await cache.incr("count", initial_ttl=600))
    found: Versioned[int | None] = await cache.get_versioned("count", type=int)
    await cache.put("count", found.value + 1, if_version=found.version)
    told("Cache.get", await cache.get("count"))


async def reads_its_message(mk: mufakat.Client, told: Told) -> None:
    queue, done = mk.queue("jobs"), asyncio.Event()

    @queue.worker()
    async def work(payload: int) -> None:
        told("current_message", [payload, current_message().delivery, dict(current_message().headers)])
        done.set()

    await queue.send(1, headers={"trace": "a"})
    running = asyncio.create_task(mk.run())
    await done.wait()
    running.cancel()
    with suppress(asyncio.CancelledError):
        await running
