"""Caches functions without a key, stores bytes and copies, and passes values that the library refuses."""

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import mufakat
from tests.released.programs.told import Told

HOUR = 3600
#: The calls that were not served from the cache. A global variable is no part of a generated key.
MISSES: list[str] = []


@dataclass
class Picture:
    data: bytes


class Name(str):
    pass


async def program(addresses: list[str], told: Told) -> None:
    async with mufakat.connect(addresses) as mk:
        await caches_functions(mk.cache(), told)
        await stores_values(mk, told)
        await makes_mistakes(mk, told)


async def caches_functions(cache: mufakat.Cache, told: Told) -> None:
    """With `required`, a slow cluster does not make a call skip the cache."""
    MISSES.clear()

    @cache.cached(ignore=["database"], required=True)
    async def invoices(database: object, customer: int | str) -> list[tuple[int | str, int]]:
        MISSES.append(repr(customer))
        return [(customer, 2026)]

    @cache.cached(key="user:{id}", required=True)
    async def user(id: int) -> str:
        return repr(id)

    @cache.cached
    async def pair():
        MISSES.append("a tuple without an annotation")
        return (1, 2)

    told("Cache.cached ignore", [repr(await invoices(object(), each)) for each in (7, 7, "7")])
    told("invalidate", await invoices.invalidate(customer=7))
    await invoices(None, 7)
    told("Cache.cached without parentheses", [repr(await pair()) for _ in range(2)])
    told("the misses", MISSES)
    told("an ambiguous call", [await user("7"), await cache.get("user:7"), await user(7), await cache.get("user:7")])


async def stores_values(mk: mufakat.Client, told: Told) -> None:
    cache, queue = mk.cache(prefix="values:"), mk.queue("values")
    for value, kind in ((b"\xff\n", Any), (Picture(b"\xff"), Picture), (Name("ann"), Any), (OrderedDict(b=1), Any)):
        await cache.put("value", value, ttl=HOUR, evictable=False)
        await queue.send(value)
        async with await queue.take(type=kind) as message:
            cached = await cache.get("value", type=kind)
            told(f"a stored {type(value).__name__}", [repr(cached), repr(message.payload)])
    await cache.put_many({"many": "test"}, evictable=True)
    await cache.commit({"committed": 1}, evictable=True)
    lines = await mk.ask("cache.lines", {"prefix": "values:"}, changes=False)
    told("evictable", {each["key"]: each["evictable"] for each in lines["lines"]})


@contextmanager
def refusal(told: Told, what: str) -> Iterator[None]:
    """Records whether the block raises one of the two errors for invalid arguments."""
    try:
        yield
    except (TypeError, ValueError):
        told(what, "refused")
    else:
        told(what, "accepted")


async def makes_mistakes(mk: mufakat.Client, told: Told) -> None:
    cache, queue = mk.cache(prefix="values:"), mk.queue("mistakes")

    async def page(id: int, number: int) -> int:
        return number

    async def generate(payload: int):
        yield payload

    for value in ([b"a"], {"$bytes": "YQ=="}, {1: "a", "1": "b"}):
        with refusal(told, f"Cache.put {value}"):
            await cache.put("mistake", value)
    with refusal(told, "text as bytes"):
        await cache.get("many", type=bytes)
    with refusal(told, "Queue.send_many of a dict"):
        await queue.send_many({"a": 1})
    with refusal(told, "Queue.send of another type"):
        await mk.queue("mistakes", type=Picture).send({"data": "YQ=="})
    with refusal(told, "a template that omits a parameter"):
        cache.cached(key="page:{id}")(page)
    with refusal(told, "a worker with yield"):
        queue.worker(generate)
    told("the sent mistakes", (await queue.stats())["ready"])
