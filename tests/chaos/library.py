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
from collections.abc import Iterator
from itertools import product

import mufakat
from mufakat_server.common.system.runtime import run
from tests.chaos.checkers import Calls, Counters, Holds, Messages
from tests.chaos.faults import Fault, Faults, faulty_nodes, shuffled_rounds

PROGRAMS = 20
LOCKS = 5
COUNTERS = 10
FIRST_PORT = 13_320
#: The timeout of each client call.
TIMEOUT_S = 10.0
LOCK_WAIT_S = 5.0
#: Time limit for emptying the queue after the faults have ended.
DRAIN_S = 60.0
#: A freeze and a partition last longer than a lease plus an election.
FAULT_SECONDS = {"kill": 1.5, "freeze": 2.0, "partition": 2.0, "restart": 1.0}
CALM_SECONDS = 2.5


def schedule(seconds: float, can_cut: bool, chance: random.Random) -> Iterator[Fault]:
    """Each kind of fault hits leaders and followers equally often."""
    kinds = [kind for kind in FAULT_SECONDS if kind != "partition" or can_cut]
    faults = shuffled_rounds([*product(kinds, (True, False))], chance)
    at_s = CALM_SECONDS
    while at_s < seconds - CALM_SECONDS:
        kind, on_leader = next(faults)
        yield Fault(kind, at_s, FAULT_SECONDS[kind], on_leader)
        at_s += FAULT_SECONDS[kind] + CALM_SECONDS


class Chaos:
    """One chaos run and its observations."""

    def __init__(self, addresses: list[str], seed: int) -> None:
        self._addresses = addresses
        self._random = random.Random(seed)
        self._until = 0.0
        #: Descriptions of the violated invariants.
        self.wrong: list[str] = []
        self._calls = Calls(self.wrong, mufakat.MufakatError)
        self._holds = Holds(self.wrong)
        self._messages = Messages(self.wrong, "work")
        self._counters = Counters(self.wrong)

    async def run(self, faults: Faults, seconds: float) -> None:
        self._until = time.monotonic() + seconds
        programs = [asyncio.create_task(self._program(number)) for number in range(PROGRAMS)]
        await faults.run(schedule(seconds, faults.can_cut, self._random), seconds)
        await asyncio.gather(*programs)
        async with mufakat.connect(self._addresses, timeout=30) as client:
            await self._drain(client)
            for number in range(COUNTERS):
                await self._read(client, f"counter-{number}")

    async def _program(self, number: int) -> None:
        chance = random.Random(self._random.random())
        work = (self._lock, self._send, self._count)[number % 3] if number < 15 else self._consume
        async with mufakat.connect(self._addresses, timeout=TIMEOUT_S, name=f"p{number}") as client:
            while time.monotonic() < self._until:
                await work(client, chance)
                await asyncio.sleep(chance.random() * 0.02)

    async def _lock(self, client: mufakat.Client, chance: random.Random) -> None:
        key = f"lock-{chance.randrange(LOCKS)}"
        with self._calls.watch("lock", LOCK_WAIT_S + 2 * TIMEOUT_S):
            async with client.lock(key, ttl=2.0, wait=LOCK_WAIT_S) as held:
                for report in (self._holds.begin, self._holds.work, self._holds.work):
                    # There is no await between the check and the report, as in correctly fenced code.
                    if held.safe():
                        report(key, held.token)
                    await asyncio.sleep(chance.random() * 0.02)

    async def _send(self, client: mufakat.Client, chance: random.Random) -> None:
        with self._calls.watch("send", TIMEOUT_S), self._messages.sending() as (number,):
            await client.queue("work").send(number)

    async def _consume(self, client: mufakat.Client, chance: random.Random) -> None:
        async for message in client.queue("work", visibility=3.0).consume(concurrency=4):
            async with message:
                self._messages.consume(message.payload)
            if time.monotonic() > self._until or chance.random() < 0.01:
                return

    async def _count(self, client: mufakat.Client, chance: random.Random) -> None:
        key = f"counter-{chance.randrange(COUNTERS)}"
        with self._calls.watch("read", TIMEOUT_S):
            await self._read(client, key)
        with self._calls.watch("count", TIMEOUT_S), self._counters.incrementing(key):
            await client.cache().incr(key)

    async def _read(self, client: mufakat.Client, key: str) -> None:
        least = self._counters.least(key)
        self._counters.read(key, await client.cache().get(key) or 0, least)

    async def _drain(self, client: mufakat.Client) -> None:
        """Consumes the remaining messages, and checks for lost messages."""
        queue = client.queue("work")
        try:
            async with asyncio.timeout(DRAIN_S):
                with self._messages.sending() as (number,):
                    await queue.send(number)
                async for message in queue.consume(concurrency=100):
                    async with message:
                        self._messages.consume(message.payload)
                    stats = await queue.stats()
                    if not stats["ready"] + stats["delayed"] + stats["in_flight"]:
                        break
        except TimeoutError:
            self.wrong.append(f"the queue is not empty after {DRAIN_S:.0f} s: {await queue.stats()}")
        self._messages.finish()

    def report(self) -> str:
        counts = self._calls.done + self._calls.failed
        return "\n".join(
            [
                ", ".join(f"{what} {count}" for what, count in sorted(counts.items())),
                self._messages.sentence(),
                f"the slowest call took {self._calls.slowest_s:.1f} s",
                *(f"WRONG: {what}" for what in self.wrong[:20]),
                f"{len(self.wrong)} violations",
            ]
        )


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.library")
    parser.add_argument("--seconds", type=float, default=120.0)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    options = parser.parse_args(arguments)
    print(f"seed {options.seed}, {options.seconds:.0f} s", flush=True)
    with faulty_nodes(FIRST_PORT) as (nodes, networks):
        faults = Faults(nodes, networks, random.Random(options.seed))
        chaos = Chaos([f"http://{host}:{port}" for host, port in nodes.addresses], options.seed)
        run(chaos.run(faults, options.seconds))
    print(faults.sentence())
    print(chaos.report())
    return 1 if chaos.wrong else 0


if __name__ == "__main__":
    sys.exit(main())
