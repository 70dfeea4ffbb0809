"""Measures the effect of a busy stream on other clients, message delivery latency, and the memory of idle streams.

    python -m bench.costs.streams [--seconds 3]     (`make bench-stream-beside`)

The clients and three nodes with all services run on this host, with fsync on.
"""

from __future__ import annotations

import asyncio
import statistics
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from itertools import count
from multiprocessing import get_context
from time import perf_counter
from urllib.request import urlopen

from aiohttp import ClientSession, ClientWebSocketResponse, TCPConnector

from bench.costs.parts import measure_parts
from bench.systems import LOCK_ACQUIRE, stream
from bench.systems.mufakat import Mufakat, leader_first
from bench.users import Address, Load, Seen, run_load
from mufakat_server.common.runtime import run

#: Numbers of concurrent lock acquires on the busy stream.
BESIDE = (128, 10_000)
MESSAGES = 200
IDLE_STREAMS = 1_000


async def opened(session: ClientSession, address: Address) -> ClientWebSocketResponse:
    host, port = address
    socket = await session.ws_connect(f"ws://{host}:{port}/stream", decode_text=False, compress=0)
    await socket.receive()
    return socket


def keep_busy(address: Address, under_way: int, seconds: float) -> float:
    """Acquires locks over one stream and returns the rate per second. Runs in a separate process."""
    per_second = 0.0

    async def load() -> int:
        nonlocal per_second
        per_second = (await stream.run_load([address], LOCK_ACQUIRE, Load(under_way, seconds))).per_second
        return 0

    run(load())
    return per_second


async def ask_alone(address: Address, seconds: float) -> Seen:
    """Runs one HTTP client that acquires locks one at a time."""
    mufakat = Mufakat()
    return await run_load([address], mufakat, mufakat.works[LOCK_ACQUIRE](0), Load(1, seconds))


def percentiles(seen: Seen) -> str:
    return f"p50 {seen.percentile(0.5) * 1000:.1f} ms, p99 {seen.percentile(0.99) * 1000:.1f} ms"


async def others(nodes: tuple[Address, ...], seconds: float) -> None:
    """Compares the acquire latency of an HTTP client with and without a busy stream that also acquires locks."""
    nodes = leader_first(nodes, "lock")
    loop = asyncio.get_running_loop()
    places = (("same node, the leader", 0, 0), ("same node, a follower", 1, 1), ("leader from a follower", 0, 1))
    for where, busy_at, asked_at in places:
        address = nodes[asked_at]
        alone = await ask_alone(address, seconds)
        print(f"one HTTP client, alone: {percentiles(alone)}; with a busy stream, {where}")
        for under_way in BESIDE:
            with ProcessPoolExecutor(1, get_context("spawn")) as other:
                await loop.run_in_executor(other, keep_busy, nodes[busy_at], 1, 0.1)
                busy = loop.run_in_executor(other, keep_busy, nodes[busy_at], under_way, seconds + 1)
                await asyncio.sleep(0.5)
                beside = await ask_alone(address, seconds)
                rate = await busy
            ratio = beside.percentile(0.99) / alone.percentile(0.99)
            print(f"  with {under_way} pending ({rate:.0f}/s): {percentiles(beside)}, {ratio:.1f} times")


async def arrivals(nodes: tuple[Address, ...], _: float) -> None:
    """Measures the time from an enqueue until a waiting consumer receives the message."""
    nodes = leader_first(nodes, "queue")
    names = ("the leader", "a follower", "another follower")
    for to, at in ((0, 1), (1, 2), (1, 0), (0, 0)):
        queue = f"arrivals-{to}-{at}"
        async with ClientSession() as session:
            consumer, producer = await opened(session, nodes[at]), await opened(session, nodes[to])
            await consumer.send_str(f'[[1,"queue.consume",{{"queue":"{queue}"}},{{"credit":1000}}]]')
            since_sent, since_told = [], []
            for number in range(1, MESSAGES + 1):
                # Let the consumer rejoin the wait list and the Raft group become idle.
                await asyncio.sleep(0.02)
                sent = perf_counter()
                await producer.send_str(f'[[{number},"queue.enq",{{"queue":"{queue}","value":1}}]]')

                async def heard(socket: ClientWebSocketResponse) -> float:
                    await socket.receive()
                    return perf_counter()

                told, arrived = await asyncio.gather(heard(producer), heard(consumer))
                since_sent.append(arrived - sent)
                since_told.append(arrived - told)
        arrived_ms = [1000 * statistics.median(each) for each in (since_sent, since_told)]
        print(
            f"a message sent to {names[to]} reaches a consumer at {names[at]} {arrived_ms[0]:.1f} ms after it was "
            f"sent, {arrived_ms[1]:.1f} ms after its `ok` (medians)"
        )


async def idle(nodes: tuple[Address, ...], _: float) -> None:
    """Measures a node's memory per stream, before and after the stream's first request."""
    nodes = leader_first(nodes, "lock")
    async with AsyncExitStack() as stack:
        session = await stack.enter_async_context(ClientSession(connector=TCPConnector(limit=0)))
        before = resident_bytes(nodes[0])
        streams = [await opened(session, nodes[0]) for _ in range(IDLE_STREAMS)]
        opened_bytes = resident_bytes(nodes[0])
        numbers = count(1)
        for stream in streams:
            await stream.send_str(f'[[1,"lock.acquire",{{"key":"idle-{next(numbers)}","client_id":"idle"}}]]')
            await stream.receive()
        asked_bytes = resident_bytes(nodes[0])
        print(
            f"an idle stream takes {(opened_bytes - before) / IDLE_STREAMS / 1000:.1f} kB, and "
            f"{(asked_bytes - before) / IDLE_STREAMS / 1000:.1f} kB after it has acquired a lock"
        )
        for stream in streams:
            await stream.close()


def resident_bytes(address: Address) -> float:
    """Returns the resident memory that the node reports in its metrics."""
    host, port = address
    with urlopen(f"http://{host}:{port}/metrics") as answer:
        for line in answer.read().decode().splitlines():
            if line.startswith("process_resident_memory_bytes "):
                return float(line.split()[1])
    raise AssertionError("the node does not report process_resident_memory_bytes")


if __name__ == "__main__":
    sys.exit(measure_parts(__doc__, idle, arrivals, others, seconds=3.0))
