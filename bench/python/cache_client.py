"""Runs each cache call once with one client, and prints the rate and the CPU microseconds of each call as JSON.

    python -m bench.python.cache_client URL SECONDS

A `redis://` URL selects redis-py, and any other URL selects our library.
"""

import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from time import monotonic, process_time

import redis
import redis.asyncio

import mufakat
import mufakat.sync

VALUE = "x" * 100
THREADS, TASKS = 8, 64
#: Duration of the warm-up, as a fraction of the run.
WARM_UP_SHARE = 0.15

#: Repeats a call until the given monotonic time, and returns the number of calls.
Load = Callable[[float], int]
#: Row -> calls per second, and CPU microseconds per call.
Figures = dict[str, tuple[float, float]]


def _check_hit(value: object) -> None:
    if value != VALUE:
        raise ValueError(f"A read returned {value!r}.")


def _repeat(call: Callable[[], object], until_s: float) -> int:
    calls = 0
    while not calls or monotonic() < until_s:
        call()
        calls += 1
    return calls


async def _read_in_tasks(get: Callable[[], Awaitable[object]], tasks: int, until_s: float) -> int:
    async def repeat() -> int:
        calls = 0
        while not calls or monotonic() < until_s:
            _check_hit(await get())
            calls += 1
        return calls

    return sum(await asyncio.gather(*(repeat() for _ in range(tasks))))


def _timed(load: Load, seconds: float) -> tuple[float, float]:
    load(monotonic() + WARM_UP_SHARE * seconds)
    began_s, cpu_s = monotonic(), process_time()
    calls = load(began_s + seconds)
    return calls / (monotonic() - began_s), (process_time() - cpu_s) / calls * 1e6


def _measure(
    runner: asyncio.Runner,
    seconds: float,
    *,
    get: Callable[[], object],
    cached: Callable[[], object],
    put: Callable[[], object],
    async_get: Callable[[], Awaitable[object]],
) -> Figures:
    put()
    read = partial(_repeat, lambda: _check_hit(get()))
    with ThreadPoolExecutor(THREADS) as pool:
        loads: dict[str, Load] = {
            "sync `get`": read,
            f"sync `get`, {THREADS} threads": lambda until_s: sum(pool.map(read, [until_s] * THREADS)),
            "sync `@cached` hit": partial(_repeat, lambda: _check_hit(cached())),
            "sync `put`": partial(_repeat, put),
            "async `get`, 1 task": lambda until_s: runner.run(_read_in_tasks(async_get, 1, until_s)),
            f"async `get`, {TASKS} tasks": lambda until_s: runner.run(_read_in_tasks(async_get, TASKS, until_s)),
        }
        return {row: _timed(load, seconds) for row, load in loads.items()}


def measure_library(url: str, seconds: float) -> Figures:
    """The library stays at the only node that it is given, unless that node fails or is sick."""
    with asyncio.Runner() as runner, mufakat.sync.connect(url) as client:
        cache, async_client = client.cache(), mufakat.connect(url)

        @cache.cached(key="page:{number}", ttl=3600)
        def page(number: int) -> str:
            return VALUE

        try:
            return _measure(
                runner,
                seconds,
                get=partial(cache.get, "ours"),
                cached=partial(page, 1),
                put=partial(cache.put, "ours", VALUE),
                async_get=partial(async_client.cache().get, "ours"),
            )
        finally:
            runner.run(async_client.close())


def measure_redis_py(url: str, seconds: float) -> Figures:
    with asyncio.Runner() as runner, redis.Redis.from_url(url, decode_responses=True) as client:
        get, async_client = partial(client.get, "theirs"), redis.asyncio.Redis.from_url(url, decode_responses=True)
        try:
            return _measure(
                runner,
                seconds,
                get=get,
                cached=get,
                put=partial(client.set, "theirs", VALUE),
                async_get=partial(async_client.get, "theirs"),
            )
        finally:
            runner.run(async_client.aclose())


if __name__ == "__main__":
    measure = measure_redis_py if sys.argv[1].startswith("redis:") else measure_library
    print(json.dumps(measure(sys.argv[1], float(sys.argv[2]))))
