"""Measures the client-side overhead of the Python library.

    python -m bench.costs.library [--only calls] [--seconds 2]     (`make bench-library`)

The benchmark and three nodes with all services run on this host, with fsync on. The `calls` part uses one client
per node with many concurrent tasks. It alternates with `bench.systems.stream`, a minimal client that sends the same
requests as raw bytes and tracks only their ids.
"""

from __future__ import annotations

import asyncio
import gc
import statistics
import sys
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from itertools import count
from pathlib import Path
from time import perf_counter, process_time

import mufakat
from bench.costs.parts import measure_parts
from bench.systems import KEYS, LOCK_ACQUIRE, QUEUE_PUT, READ, WRITE, stream
from bench.systems.mufakat import GROUPS, leader_first
from bench.users import Address, Load

ROUNDS = 5
#: Concurrent calls per node.
CONCURRENT_CALLS = 128
VALUE = "v" * 100
IDLE_CLIENTS = 200
IDLE_SECONDS = 60
LOCKS = 1_000
#: Long enough for three renewals of each lock.
LOCK_SECONDS = 30

_numbers = count()


async def acquire(client: mufakat.Client) -> None:
    await client.ask("lock.acquire", {"key": f"library-{next(_numbers)}", "client_id": "bench"})


async def send(client: mufakat.Client) -> None:
    await client.queue("library").send(VALUE)


async def put(client: mufakat.Client) -> None:
    await client.cache().put(f"key-{next(_numbers) % KEYS}", VALUE)


async def get(client: mufakat.Client) -> None:
    await client.cache().get(f"key-{next(_numbers) % KEYS}")


#: `WRITE` comes before `READ`, so that the keys exist.
CALLS: dict[str, Callable[[mufakat.Client], Awaitable[None]]] = {
    LOCK_ACQUIRE: acquire,
    QUEUE_PUT: send,
    WRITE: put,
    READ: get,
}


async def by_library(
    nodes: tuple[Address, ...], call: Callable[[mufakat.Client], Awaitable[None]], seconds: float
) -> float:
    """Returns the calls per second that the library achieves."""
    done = 0

    async def ask_again(client: mufakat.Client, until: float) -> None:
        nonlocal done
        while perf_counter() < until:
            await call(client)
            done += 1

    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(mufakat.connect(f"{host}:{port}")) for host, port in nodes]
        await asyncio.gather(*map(call, clients))
        began = perf_counter()
        await asyncio.gather(
            *(ask_again(client, began + seconds) for client in clients for _ in range(CONCURRENT_CALLS))
        )
        return done / (perf_counter() - began)


async def calls(nodes: tuple[Address, ...], seconds: float) -> None:
    for work, call in CALLS.items():
        led = leader_first(nodes, GROUPS[work])
        ratios, rates = [], []
        for number in range(-1, ROUNDS):
            by_hand = await stream.run_load(led, work, Load(CONCURRENT_CALLS * len(led), seconds))
            rate = await by_library(led, call, seconds)
            if number >= 0:
                ratios.append(rate / by_hand.per_second)
                rates.append(rate)
        print(f"{work:16}: {statistics.median(rates):6.0f}/s, {statistics.median(ratios):.2f} of the raw client")


async def idle(nodes: tuple[Address, ...], _: float) -> None:
    """Measures clients that have made a few calls and now wait for a message. Each client sends a ping every
    second."""
    addresses = ",".join(f"{host}:{port}" for host, port in nodes)
    async with AsyncExitStack() as stack:
        before = resident_bytes()
        waiting = []
        for number in range(IDLE_CLIENTS):
            client = await stack.enter_async_context(mufakat.connect(addresses))
            await acquire(client)
            await get(client)
            waiting.append(asyncio.create_task(anext(client.queue(f"idle-{number}").consume())))
        # Give all consumers time to subscribe.
        await asyncio.sleep(2)
        gc.collect()
        each = (resident_bytes() - before) / IDLE_CLIENTS
        began = process_time()
        await asyncio.sleep(IDLE_SECONDS)
        took = (process_time() - began) / IDLE_SECONDS / IDLE_CLIENTS
        print(f"a client that waits for a message: {each / 1000:.0f} kB, {took * 100:.2f} % of a core")
        for task in waiting:
            task.cancel()
        await asyncio.wait(waiting)


async def renewals(nodes: tuple[Address, ...], _: float) -> None:
    """Measures the CPU time that one client needs to renew many locks."""
    host, port = nodes[0]
    async with mufakat.connect(f"{host}:{port}") as client:
        locks = await asyncio.gather(*(client.lock(f"held-{number}", ttl=30).acquire() for number in range(LOCKS)))
        began = process_time()
        await asyncio.sleep(LOCK_SECONDS)
        share = (process_time() - began) / LOCK_SECONDS
        assert not any(held.lost for held in locks)
        print(f"a client that holds {LOCKS} locks of 30 s: {share * 100:.2f} % of a core")
        await asyncio.gather(*(held.release() for held in locks))


def resident_bytes() -> int:
    fields = Path("/proc/self/statm").read_text().split()
    return int(fields[1]) * 4_096


if __name__ == "__main__":
    sys.exit(measure_parts(__doc__, idle, renewals, calls, seconds=2.0))
