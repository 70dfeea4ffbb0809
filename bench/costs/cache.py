"""Measures the latency of cache coherence: writes by number of holders, fills, and writes with a frozen holder.

    python -m bench.costs.cache [--seconds 2] [--rounds 5]            (`make bench-cache`)

A holder is a node that caches a line locally. A fill is a read through the log that makes a node a holder. The
three nodes and the clients run on the same host.
"""

import argparse
import asyncio
import json
import signal
import statistics
import sys
import tempfile
import time
from itertools import count
from pathlib import Path

from bench.http import get, post
from bench.nodes import Nodes
from bench.users import Address
from mufakat_server.common.runtime import run

CONNECTIONS = 16
FIRST_PORT = 13_200
NODES: tuple[Address, ...] = tuple(("127.0.0.1", FIRST_PORT + number) for number in range(3))
LEASE_MS = 600

#: Design target for the delay that a frozen holder may cause.
FROZEN_DELAY_MAX_MS = LEASE_MS + 200

_numbers = count()


async def once(address: Address, path: str, body: dict) -> tuple[float, dict]:
    """Sends one POST on a new connection. Returns the latency in milliseconds and the response body."""
    reader, writer = await asyncio.open_connection(*address)
    began = time.perf_counter()
    writer.write(post(address, path, json.dumps(body).encode()))
    head = await reader.readuntil(b"\r\n\r\n")
    length = int(head.lower().split(b"content-length:")[1].split(b"\r\n")[0])
    answer = json.loads(await reader.readexactly(length))
    milliseconds = (time.perf_counter() - began) * 1000
    writer.close()
    return milliseconds, answer


async def writes(seconds: float) -> None:
    """Measures writes through node 1 to cache lines that node 1 and 0, 1 or 2 other nodes hold."""
    for others in range(3):
        durations, until = [], time.perf_counter() + seconds
        number = 0

        async def one(number: int, others: int = others) -> float:
            key = f"write-{others}-{number}"
            await once(NODES[0], "/cache/put", {"key": key, "val": 1})
            for node in NODES[1 : 1 + others]:
                await once(node, "/cache/get", {"key": key})
            return (await once(NODES[0], "/cache/put", {"key": key, "val": 2}))[0]

        while time.perf_counter() < until:
            durations += await asyncio.gather(*(one(number + offset) for offset in range(CONNECTIONS)))
            number += CONNECTIONS
        durations.sort()
        mean = statistics.mean(durations)
        print(
            f"write of a line held by {others} others: p50 {durations[len(durations) // 2]:.1f} ms, "
            f"p99 {durations[int(len(durations) * 0.99)]:.1f} ms, {CONNECTIONS * 1000 / mean:.0f} writes/s with "
            f"{CONNECTIONS} clients",
            flush=True,
        )


async def fills(seconds: float) -> None:
    durations, until = [], time.perf_counter() + seconds
    while time.perf_counter() < until:
        key = f"fill-{next(_numbers)}"
        await once(NODES[0], "/cache/put", {"key": key, "val": 1})
        milliseconds, answer = await once(NODES[1], "/cache/get", {"key": key})
        assert answer["source"] == "fill", answer
        durations.append(milliseconds)
    durations.sort()
    p50, p99 = durations[len(durations) // 2], durations[int(len(durations) * 0.99)]
    print(f"fill: p50 {p50:.1f} ms, p99 {p99:.1f} ms ({len(durations)} of them, one client)", flush=True)


async def leader() -> int:
    """Returns the leader's index in `NODES`."""
    reader, writer = await asyncio.open_connection(*NODES[0])
    writer.write(get(NODES[0], "/health"))
    head = await reader.readuntil(b"\r\n\r\n")
    length = int(head.lower().split(b"content-length:")[1].split(b"\r\n")[0])
    answer = json.loads(await reader.readexactly(length))
    writer.close()
    return int(answer["leader"].removeprefix("node")) - 1


async def frozen(nodes: Nodes, rounds: int) -> float:
    """Freezes a follower that holds a cache line, then writes the line. Returns the worst first-write latency in
    ms."""
    firsts, laters, others = [], [], []
    for number in range(rounds):
        leads = await leader()
        holder = next(n for n in (2, 1, 0) if n != leads)
        writer = NODES[leads]
        held, other = f"frozen-{number}", f"other-{number}"
        await once(writer, "/cache/put", {"key": other, "val": 1})
        await once(NODES[holder], "/cache/put", {"key": held, "val": 1})
        await asyncio.sleep(0.3)
        nodes.signal(holder, signal.SIGSTOP)
        try:
            first, other_ms = await asyncio.gather(
                once(writer, "/cache/put", {"key": held, "val": 2}),
                once(writer, "/cache/put", {"key": other, "val": 2}),
            )
            firsts.append(first[0])
            others.append(other_ms[0])
            laters.append((await once(writer, "/cache/put", {"key": held, "val": 3}))[0])
        finally:
            nodes.signal(holder, signal.SIGCONT)
        answer = (await once(NODES[holder], "/cache/get", {"key": held}))[1]
        assert answer.get("val") == 3, answer
        await asyncio.sleep(1.0)
    print(
        f"frozen holder, {rounds} times: first write of its line {statistics.median(firsts):.0f} ms (worst "
        f"{max(firsts):.0f}; target: {FROZEN_DELAY_MAX_MS} or less), later ones {statistics.median(laters):.1f} ms "
        f"(worst {max(laters):.1f}), concurrent writes of other lines {statistics.median(others):.1f} ms (worst "
        f"{max(others):.1f})",
        flush=True,
    )
    return max(firsts)


async def measure(nodes: Nodes, options: argparse.Namespace) -> int:
    await writes(options.seconds * 2)
    await fills(options.seconds * 2)
    return int(await frozen(nodes, options.rounds) > FROZEN_DELAY_MAX_MS)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.costs.cache")
    parser.add_argument("--seconds", type=float, default=2.0)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="mufakat-bench-") as home:
        nodes = Nodes(Path(home), NODES, MUFAKAT_GROUPS="cache")
        try:
            nodes.start_all()
            nodes.wait_ready()
            return run(measure(nodes, options))
        finally:
            nodes.stop_all()


if __name__ == "__main__":
    sys.exit(main())
