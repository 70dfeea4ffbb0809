"""Uses the asyncio interface of the Python library."""

import asyncio
import contextlib
from collections.abc import Awaitable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import mufakat
from tests.released.programs.told import Told


@dataclass
class Mail:
    to: str


async def program(addresses: list[str], told: Told) -> None:
    async with mufakat.connect(addresses, token=None, timeout=5, name="program", ca=None) as mk:
        told("Client.name", mk.name)
        await takes_locks(mk, told)
        await is_refused_locks(mk, told)
        await leads(mk, told)
        await sends(mk, told)
        await takes(mk, told)
        await consumes(mk, told)
        await works(mk, told)
        await keeps_values(mk, told)
        await computes_values(mk, told)
        await watches(mk, told)
        await asks(mk, told)
    await connects_elsewhere(addresses, told)
    spreads_its_tries(told)


async def error_of(work: Awaitable[Any]) -> list[Any]:
    """Returns the class name, reason and facts of the call's exception, or `["returned", result]`."""
    try:
        return ["returned", await work]
    except (
        mufakat.LockTimeout,
        mufakat.LockLost,
        mufakat.Deadlock,
        mufakat.Fenced,
        mufakat.VersionMismatch,
        mufakat.OutcomeUnknown,
        mufakat.Unavailable,
        mufakat.Overloaded,
        mufakat.Refused,
    ) as error:
        assert isinstance(error, mufakat.MufakatError) and error.detail == str(error)
        return [type(error).__name__, error.reason, dict(error.facts)]


async def takes_locks(mk: mufakat.Client, told: Told) -> None:
    lock = mk.lock("invoice:42", ttl=30, wait=5, shared=False)
    async with lock as held:
        held.ensure_held()
        told("Held", [held.key, held.token > 0, held.owner.startswith("program"), held.lost, held.safe()])
        told("Held.expires_in", 25 < held.expires_in < 30)
        told("Held.sleep_or_lost", await held.sleep_or_lost(0.01))
        valid = await mk.ask("lock.validate", {"key": "invoice:42", "token": held.token}, changes=False)
        told("Client.ask lock.validate", valid["valid"])
    told("Lock.key", lock.key)
    held: mufakat.Held = await lock.acquire()
    await held.release()
    told("Held.release", [held.safe(), await error_of(asyncio.to_thread(held.ensure_held))])
    async with mk.lock("readers", shared=True):
        told("shared", await error_of(asyncio.create_task(use(mk.lock("readers", shared=True, wait=0)))))


async def use(lock: mufakat.Lock) -> bool:
    async with lock as held:
        return held.safe()


async def is_refused_locks(mk: mufakat.Client, told: Told) -> None:
    async with mk.lock("busy"):
        told("LockTimeout", (await error_of(asyncio.create_task(use(mk.lock("busy", wait=0)))))[:2])
        told("Deadlock", await error_of(use(mk.lock("busy"))))

    async def loses_it() -> None:
        async with mk.lock("lost", ttl=0.6) as held:
            await mk.ask("lock.force_release", {"key": "lost"})
            told("sleep_or_lost", await held.sleep_or_lost(30))

    told("LockLost", await error_of(loses_it()))
    async with mk.lock("fenced") as held:
        body = {"key": "fenced", "token": held.token - 1}
        refused = await error_of(mk.ask("lock.validate", body, changes=False))
        told("Fenced", refused)
    told("Fenced.highest_token", mufakat.Fenced("", facts={"highest_token": 7}).highest_token)
    told("Deadlock.cycle", mufakat.Deadlock("", facts={"cycle": [{"owner": "me"}]}).cycle)


async def leads(mk: mufakat.Client, told: Told) -> None:
    leadership: mufakat.Leadership = mk.lock("scheduler", ttl=3).lead()
    async with leadership as me:
        told("Leadership", [me.safe(), await me.sleep_or_lost(0.01)])


async def sends(mk: mufakat.Client, told: Told) -> None:
    queue = mk.queue("sent", visibility=20)
    told("Queue.name", queue.name)
    first = await queue.send({"item": "cup"}, key="order 4711", delay=0, priority=3, ttl=60)
    again = await queue.send({"item": "cup"}, key="order 4711", delay=0, priority=3, ttl=60)
    told("Queue.send", [type(first).__name__, first == again])
    ids = await queue.send_many([1, [2], None], delay=1000, priority=0, ttl=2000)
    told("Queue.send_many", [type(ids).__name__, len(ids)])
    told("Queue.stats", await queue.stats())
    await mk.ask("queue.config", {"queue": "full", "max_messages": 1})
    await mk.queue("full").send(1)
    told("Overloaded", (await error_of(mk.queue("full").send(2)))[:2])


async def takes(mk: mufakat.Client, told: Told) -> None:
    queue: mufakat.Queue = mk.queue("taken")
    told("Queue.take nothing", await queue.take(wait=0.01))
    await queue.send_many([Mail("arya"), Mail("budi"), "no mail", 3, 4, 5])
    async with await queue.take(type=Mail, wait=5) as message:
        seen = [message.payload.to, message.delivery, message.queue, type(message.id).__name__]
        told("Message", [*seen, message.has_ended, message.lost])
    told("Message after its body", message.has_ended)
    message: mufakat.Message = await queue.take()
    await message.extend(60)
    told("Message.nack", await message.nack(delay=0))
    message = await queue.take()
    told("Message.ack", [message.delivery, await message.ack(), await message.ack()])
    many = await queue.take_many(3, type=int, wait=1)
    told("Queue.take_many", [message.payload for message in many])
    for message in many:
        told("Message.reject", await message.reject())
    dead: mufakat.DeadLetters = queue.dead
    letters: list[mufakat.DeadLetter] = await dead.list(2, after="", contains="")
    told("DeadLetters.list", [[each.payload, each.deliveries, each.age >= 0] for each in letters])
    told("DeadLetters.list contains", [each.payload for each in await queue.dead.list(contains="mail")])
    told("DeadLetters.redrive some", await queue.dead.redrive([letters[0].id]))
    told("DeadLetters.redrive", await queue.dead.redrive())
    with contextlib.suppress(KeyError):
        async with await queue.take(type=Any) as message:
            raise KeyError("it fails")
    told("a message whose body failed", (await queue.stats())["delayed"])


async def consumes(mk: mufakat.Client, told: Told) -> None:
    queue = mk.queue("consumed")
    await queue.send_many([Mail("arya"), Mail("budi")])
    seen = []
    async for message in queue.consume(type=Mail, concurrency=2):
        async with message:
            seen.append(message.payload.to)
        if len(seen) == 2:
            break
    told("Queue.consume", seen)


async def works(mk: mufakat.Client, told: Told) -> None:
    letters, numbers = mk.queue("letters"), mk.queue("numbers")
    done = asyncio.Event()
    tries = []

    retry = mufakat.Backoff(first=0.01, factor=1, longest=1, jitter=0, max_attempts=2)

    @letters.worker(type=Mail, retry=retry, concurrency=4)
    async def deliver(letter: Mail) -> str:
        """Deliver it."""
        tries.append(letter.to)
        if letter.to == "nobody":
            raise LookupError(letter.to)
        return letter.to

    async def add(number: int) -> None:
        done.set()

    adding: mufakat.Worker = numbers.worker(add)
    told("Worker.queue", adding.queue.name)

    told("a worker that is called", [await deliver(Mail("arya")), deliver.__name__, deliver.__doc__])
    running = asyncio.create_task(mk.run())
    await letters.send(Mail("nobody"))
    async with asyncio.timeout(30):
        while not (await letters.stats())["dead"]:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    await numbers.send(1)
    await done.wait()
    running.cancel()
    await asyncio.wait({running})
    told("Queue.worker", tries)
    told("Client.run", running.cancelled())


async def keeps_values(mk: mufakat.Client, told: Told) -> None:
    users: mufakat.Cache = mk.cache(prefix="user:")
    version = await users.put("7", {"name": "Arya"}, ttl=60, tags=["users"], if_version=0)
    told("Cache.put", type(version).__name__)
    told("VersionMismatch", await error_of(users.put("7", 1, if_version=0)))
    told("VersionMismatch.version", mufakat.VersionMismatch("", facts={"version": 7}).version)
    told("Cache.get", [await users.get("7"), await users.get("7", type=dict[str, str]), await users.get("none")])
    await users.put_many({"8": 8, "9": None}, ttl=60, tags=["users"])
    told("Cache.get_many", await users.get_many(["7", "8", "9", "none"]))
    told("Cache.incr", [await users.incr("n"), await users.incr("n", 5, ttl=60)])
    told("Cache.delete", [await users.delete("7", if_version=version), await users.delete("7")])
    await users.delete_many(["8", "none"])
    told("Cache.invalidate", await users.invalidate("users"))


async def computes_values(mk: mufakat.Client, told: Told) -> None:
    cache = mk.cache(prefix="made:")
    loaded = []

    async def load(key: str) -> Mail:
        loaded.append(key)
        return Mail(key)

    for _ in range(2):
        told("Cache.get_or_set", (await cache.get_or_set("a", load, ttl=60, tags=["made"], type=Mail, lease=10)).to)

    @cache.cached(key="{number}-{more}", ttl=60, tags=["made"], type=Any, lease=10)
    async def double(number: int, more: int = 0) -> int:
        loaded.append(number)
        return 2 * number

    told("Cache.cached", [await double(4), await double(4, more=0), await double(5), double.__name__])
    told("what was computed", loaded)

    async def fails(_: str) -> None:
        raise LookupError("it is not there")

    with contextlib.suppress(LookupError):
        await cache.get_or_set("b", fails)
    told("a value whose function fails", await cache.get("b"))


async def watches(mk: mufakat.Client, told: Told) -> None:
    cache = mk.cache(prefix="seen:")
    changes: list[mufakat.Change] = []
    async for change in cache.watch():
        changes.append(change)
        if len(changes) == 1:
            await cache.put("a", 1)
            await cache.delete("a")
        if len(changes) == 3:
            break
    told("Cache.watch", [[change.cause, change.key, change.version > 0] for change in changes])
    async for change in cache.watch("a", since=changes[1].position):
        told("Cache.watch since", [change.cause, change.key, change.position == changes[2].position])
        break


async def asks(mk: mufakat.Client, told: Told) -> None:
    for _ in range(2):
        answer = await mk.ask("lock.acquire", {"key": "asked", "client_id": "me", "wait": 1}, wait=1, key="asked")
        told("Client.ask", answer)
    told("Client.ask lock.list", (await mk.ask("lock.list", changes=False))["ok"])
    told("Refused", await error_of(mk.ask("lock.none")))
    told("OutcomeUnknown", mufakat.OutcomeUnknown("It may be done.", reason="", facts=None).detail)


async def connects_elsewhere(addresses: list[str], told: Told) -> None:
    options = {"timeout": 5, "name": "program", "token": "of no use", "ca": None}
    mk = mufakat.Client(",".join(addresses), parse_float=Decimal, **options)
    await mk.cache().put("price", 1.25)
    told("Client parse_float", type(await mk.cache().get("price")).__name__)
    held = await mk.lock("closed").acquire()
    await mk.close()
    told("Client.close", held.lost)
    async with mufakat.connect("http://127.0.0.1:1", timeout=0.2) as nobody:
        told("Unavailable", await error_of(nobody.queue("sent").stats()))
        ended = await error_of(nobody.cache().get_or_set("a", load_nothing))
        told("Cache.get_or_set without a cluster", ended[0])


async def load_nothing(_: str) -> None: ...


def spreads_its_tries(told: Told) -> None:
    retry = mufakat.Backoff(first=1, factor=2, longest=5, jitter=0, max_attempts=3)
    told("Backoff.delay", [retry.delay(attempt) for attempt in (1, 2, 3, 4)])
    told("Backoff.is_last", [retry.is_last(attempt) for attempt in (2, 3)])
    standard = mufakat.Backoff()
    told("Backoff", [standard.first, standard.factor, standard.longest, standard.jitter, standard.max_attempts])
