"""Runs clients of the Python library while nodes are killed, stopped, frozen and partitioned.

    python -m tests.chaos.library [--seconds 120] [--seed n]            (`make chaos-library`)

Three real nodes host all three services. Twenty programs, each with its own client, take locks, send and consume
messages, and increment cache counters. The run checks these invariants:

- While `Held.safe` returns True for a lock, no program has worked under a higher fencing token.
- Every sent message is consumed, and every acknowledged increment is counted exactly once.
- A read of a counter includes all increments that were acknowledged before the read.
- Every call ends within its timeout, with a result or an exception of the library.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import mufakat
from mufakat_server.common.system.runtime import run
from tests.chaos.faults import Faults, faulty_nodes

PROGRAMS = 20
LOCKS = 5
COUNTERS = 10
FIRST_PORT = 13_320
#: The timeout of each client call.
TIMEOUT_S = 10.0
LOCK_WAIT_S = 5.0
#: Tolerance for late calls, because this process shares two processors with the nodes.
LATE_S = 2.0
#: Time limit for emptying the queue after the faults have ended.
DRAIN_S = 60.0


class Chaos:
    """One chaos run and its observations."""

    def __init__(self, addresses: list[str], seed: int) -> None:
        self._addresses = addresses
        self._random = random.Random(seed)
        self._until = 0.0
        #: The highest fencing token under which a program has worked, by lock.
        self._tokens: Counter[str] = Counter()
        self._sent: set[int] = set()
        self._unknown_sent: set[int] = set()
        self._consumed: Counter[int] = Counter()
        self._numbers = 0
        #: Acknowledged increments and increments with an unknown outcome, by counter.
        self._counted: Counter[str] = Counter()
        self._perhaps: Counter[str] = Counter()
        self.done: Counter[str] = Counter()
        self.slowest_s = 0.0
        #: Descriptions of the violated invariants.
        self.wrong: list[str] = []

    async def run(self, faults: Faults, seconds: float) -> None:
        self._until = time.monotonic() + seconds
        programs = [asyncio.create_task(self._program(number)) for number in range(PROGRAMS)]
        await faults.run(self._until)
        await asyncio.gather(*programs)
        async with mufakat.connect(self._addresses, timeout=30) as client:
            await self._drain(client)
            await self._check_counters(client)

    async def _program(self, number: int) -> None:
        chance = random.Random(self._random.random())
        work = (self._lock, self._send, self._count)[number % 3] if number < 15 else self._consume
        async with mufakat.connect(self._addresses, timeout=TIMEOUT_S, name=f"p{number}") as client:
            while time.monotonic() < self._until:
                await work(client, chance)
                await asyncio.sleep(chance.random() * 0.02)

    @asynccontextmanager
    async def _call(self, what: str, longest_s: float) -> AsyncIterator[None]:
        """Checks that the enclosed call ends within `longest_s` and raises only exceptions of the library."""
        began = time.monotonic()
        try:
            yield
            self.done[what] += 1
        except mufakat.MufakatError as error:
            self.done[f"{what}: {type(error).__name__}"] += 1
        except Exception as error:
            self.wrong.append(f"{what} raised {error!r}")
        took_s = time.monotonic() - began
        self.slowest_s = max(self.slowest_s, took_s)
        if took_s > longest_s + LATE_S:
            self.wrong.append(f"{what} took {took_s:.1f} s")

    async def _lock(self, client: mufakat.Client, chance: random.Random) -> None:
        key = f"lock-{chance.randrange(LOCKS)}"
        async with (
            self._call("lock", LOCK_WAIT_S + 2 * TIMEOUT_S),
            client.lock(key, ttl=2.0, wait=LOCK_WAIT_S) as held,
        ):
            for _ in range(3):
                await asyncio.sleep(chance.random() * 0.02)
                # There is no await between the check and the update, as in correctly fenced code.
                if held.safe():
                    if self._tokens[key] > held.token:
                        self.wrong.append(f"{held} is safe, and {self._tokens[key]} has worked already")
                    self._tokens[key] = max(self._tokens[key], held.token)

    async def _send(self, client: mufakat.Client, chance: random.Random) -> None:
        self._numbers += 1
        number = self._numbers
        self._unknown_sent.add(number)
        async with self._call("send", TIMEOUT_S):
            await client.queue("work").send(number)
            self._unknown_sent.remove(number)
            self._sent.add(number)

    async def _consume(self, client: mufakat.Client, chance: random.Random) -> None:
        async for message in client.queue("work", visibility=3.0).consume(concurrency=4):
            async with message:
                self._consumed[message.payload] += 1
            if time.monotonic() > self._until or chance.random() < 0.01:
                return

    async def _count(self, client: mufakat.Client, chance: random.Random) -> None:
        key = f"counter-{chance.randrange(COUNTERS)}"
        async with self._call("read", TIMEOUT_S):
            least = self._counted[key]
            value = await client.cache().get(key) or 0
            if value < least:
                self.wrong.append(f"{key} was read as {value} after it had been counted to {least}")
        self._perhaps[key] += 1
        async with self._call("count", TIMEOUT_S):
            await client.cache().incr(key)
            self._perhaps[key] -= 1
            self._counted[key] += 1

    async def _drain(self, client: mufakat.Client) -> None:
        """Consumes the remaining messages, and checks for lost or unexpected messages."""
        queue = client.queue("work")
        try:
            async with asyncio.timeout(DRAIN_S):
                await queue.send(0)
                async for message in queue.consume(concurrency=100):
                    async with message:
                        self._consumed[message.payload] += 1
                    stats = await queue.stats()
                    if not stats["ready"] + stats["delayed"] + stats["in_flight"]:
                        break
        except TimeoutError:
            self.wrong.append(f"the queue is not empty after {DRAIN_S:.0f} s: {await queue.stats()}")
        lost = self._sent - self._consumed.keys()
        if lost:
            self.wrong.append(f"{len(lost)} messages are lost, {min(lost)} among them")
        unsent = self._consumed.keys() - self._sent - self._unknown_sent - {0}
        if unsent:
            self.wrong.append(f"{len(unsent)} messages were never sent")

    async def _check_counters(self, client: mufakat.Client) -> None:
        for number in range(COUNTERS):
            key = f"counter-{number}"
            value = await client.cache().get(key) or 0
            least, most = self._counted[key], self._counted[key] + self._perhaps[key]
            if not least <= value <= most:
                self.wrong.append(f"{key} is {value}; {least} were counted, and at most {most}")

    def report(self) -> str:
        repeated = sum(self._consumed.values()) - len(self._consumed)
        return "\n".join(
            [
                ", ".join(f"{what} {count}" for what, count in sorted(self.done.items())),
                f"messages: {len(self._sent)} sent, {len(self._consumed)} consumed, {repeated} more than once",
                f"the slowest call took {self.slowest_s:.1f} s",
                *(f"WRONG: {what}" for what in self.wrong[:20]),
                "all of it held" if not self.wrong else f"{len(self.wrong)} things did not hold",
            ]
        )


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.library")
    parser.add_argument("--seconds", type=float, default=120.0)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    options = parser.parse_args(arguments)
    print(f"seed {options.seed}, {options.seconds:.0f} s", flush=True)
    with faulty_nodes(FIRST_PORT, "lock,queue,cache") as (nodes, networks):
        faults = Faults(nodes, networks, random.Random(options.seed))
        chaos = Chaos([f"http://{host}:{port}" for host, port in nodes.addresses], options.seed)
        run(chaos.run(faults, options.seconds))
    print(faults.sentence())
    print(chaos.report())
    return 1 if chaos.wrong else 0


if __name__ == "__main__":
    sys.exit(main())
