"""Measures the latency of other clients while 9,900 waiting readers are granted a lock.

    python -m bench.costs.many_readers [--runs 10]                (`make bench-crowd`)

Three nodes run on this host. The readers wait on one stream per node until a writer releases the lock. During the
release, a client in a separate process acquires unrelated locks, one at a time and from each node in rotation.
"""

import argparse
import asyncio
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from multiprocessing import get_context
from typing import Any

from aiohttp import ClientSession

from bench.costs.loop_stall import CROWD, FRAME, Stream
from bench.steal_time import StolenTime
from bench.systems.mufakat import Mufakat
from bench.users import Address
from mufakat_server.common.runtime import run

#: Maximum acceptable latency for the other client.
SECONDS_MAX = 0.1
#: Run time of the other client. The readers are granted the lock during the first half.
ASKED_SECONDS = 4.0
#: Pause between two requests of the other client.
PAUSE_SECONDS = 0.005


def ask_for_others(addresses: tuple[Address, ...], seconds: float) -> float:
    """Acquires free locks for `seconds` and returns the highest latency. Runs in a separate process."""
    longest = 0.0

    async def ask() -> int:
        nonlocal longest
        until, number = time.perf_counter() + seconds, 0
        async with ClientSession() as session:
            while time.perf_counter() < until:
                host, port = addresses[number % len(addresses)]
                number += 1
                began = time.perf_counter()
                body = {"key": f"other-{time.time_ns()}", "client_id": "other", "ttl": 1}
                async with session.post(f"http://{host}:{port}/lock/acquire", json=body) as answer:
                    assert (await answer.json())["ok"], answer.status
                if number > len(addresses):  # The first requests open connections.
                    longest = max(longest, time.perf_counter() - began)
                await asyncio.sleep(PAUSE_SECONDS)
        return 0

    run(ask())
    return longest


async def let_read(streams: list[Stream], key: str) -> list[asyncio.Future[dict[str, Any]]]:
    """Lets a writer acquire `key` and puts all readers on its wait list. Returns the readers' pending responses."""
    assert (await streams[0].answer("lock.acquire", key=key, client_id="writer", ttl=600))["ok"]
    answers = []
    for first in range(0, CROWD, FRAME):
        bodies = [
            {"key": key, "client_id": f"reader-{number}", "mode": "S", "ttl": 60, "wait": 300}
            for number in range(first, first + FRAME)
        ]
        answers += await streams[first // FRAME % len(streams)].ask("lock.acquire", bodies)
        await asyncio.sleep(0.01)
    while (await streams[0].answer("lock.status", key=key))["queue_length"] < CROWD:  # noqa: ASYNC110 - at a node
        await asyncio.sleep(0.1)
    return answers


async def term_at(session: ClientSession, address: Address) -> int:
    async with session.get(f"http://{address[0]}:{address[1]}/status") as answer:
        return (await answer.json())["groups"]["lock"]["term"]


async def measure(addresses: tuple[Address, ...], runs: int) -> bool:
    """Returns True if every run stayed within the latency limit and had no leader change."""
    loop, is_good = asyncio.get_running_loop(), True
    print(f"{'run':>4} {'others wait, ms':>16} {'all granted, s':>15} {'changes of leader':>18}", flush=True)
    with ProcessPoolExecutor(1, get_context("spawn")) as other:
        await loop.run_in_executor(other, ask_for_others, addresses, 0.5)
        for number in range(1, runs + 1):
            async with AsyncExitStack() as stack:
                session = await stack.enter_async_context(ClientSession())
                streams = []
                for host, port in addresses:
                    socket = await session.ws_connect(f"ws://{host}:{port}/stream", max_msg_size=0, compress=0)
                    streams.append(Stream(socket))
                    stack.push_async_callback(streams[-1].close)
                key = f"crowd-{number}"
                answers, term = await let_read(streams, key), await term_at(session, addresses[0])
                asking = loop.run_in_executor(other, ask_for_others, addresses, ASKED_SECONDS)
                await asyncio.sleep(ASKED_SECONDS / 8)
                released = time.perf_counter()
                await streams[0].answer("lock.release", key=key, client_id="writer")
                assert all(answer["ok"] for answer in await asyncio.gather(*answers))
                granted = time.perf_counter() - released
                longest, changes = await asking, await term_at(session, addresses[0]) - term
                await streams[0].answer("lock.force_release", key=key)
            is_good = is_good and not changes and longest <= SECONDS_MAX
            print(f"{number:4} {longest * 1000:16.0f} {granted:15.1f} {changes:18}", flush=True)
    return is_good


def main() -> int:
    """Returns exit status 1 if the other client waited too long or the leader changed."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=int, default=10)
    runs, is_good = parser.parse_args().runs, False

    async def measure_all(addresses: tuple[Address, ...]) -> int:
        nonlocal is_good
        stolen = StolenTime()
        is_good = await measure(addresses, runs)
        print(stolen.sentence())
        return 0

    with Mufakat().running(3) as addresses:
        run(measure_all(addresses))
    return int(not is_good)


if __name__ == "__main__":
    sys.exit(main())
