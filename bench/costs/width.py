"""Measures what many idle queues, consumers and watches cost a node, and whether many locks survive a failover.

The part `sets` measures workers of many queues.

python -m bench.costs.width [--only items|locks|sets] [--count 10000] [--locks 40000]      (`make bench-width`)
"""

import argparse
import asyncio
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import mufakat
from bench.costs import sets
from bench.costs.memory import resident_bytes
from bench.cpu_time import seconds_used
from bench.formats import table
from bench.nodes import Nodes
from bench.program import run_program
from bench.systems import LOCK_ACQUIRE
from bench.systems.mufakat import free_addresses, leader_first

#: Items are added in steps of this size, as in a service that grows.
STEP = 250
SETTLE_SECONDS, IDLE_SECONDS = 15, 20
TTL_SECONDS = 20


@contextmanager
def cluster() -> Iterator[Nodes]:
    with tempfile.TemporaryDirectory() as home, Nodes(Path(home), free_addresses(3)).running() as nodes:
        yield nodes


def urls(nodes: Nodes) -> list[str]:
    return [f"http://{host}:{port}" for host, port in nodes.addresses]


def pids(nodes: Nodes) -> list[int]:
    return [process.pid for process in nodes.processes if process is not None]


async def in_steps[Result](count: int, add: Callable[[str], Awaitable[Result]]) -> list[Result]:
    names = [f"customer{number}" for number in range(count)]
    results: list[Result] = []
    for first in range(0, count, STEP):
        results += await asyncio.gather(*map(add, names[first : first + STEP]))
    return results


async def idle_cost(nodes: Nodes) -> list[tuple[float, float]]:
    """Returns the MiB of each node, and its share of a processor in per cent."""
    await asyncio.sleep(SETTLE_SECONDS)
    before = {pid: seconds_used([pid]) for pid in pids(nodes)}
    await asyncio.sleep(IDLE_SECONDS)
    return [
        (resident_bytes(pid) / (1 << 20), 100 * (seconds_used([pid]) - used) / IDLE_SECONDS)
        for pid, used in before.items()
    ]


async def item_rows(nodes: Nodes, count: int) -> list[list[str]]:
    """Adds one kind of item after the other, and reports the node whose memory has grown most."""
    waiting: list[asyncio.Task[None]] = []

    async def read(events: AsyncIterator[object]) -> None:
        async for _ in events:
            pass

    async def follow(events: AsyncIterator[object]) -> None:
        waiting.append(asyncio.create_task(read(events)))
        await asyncio.sleep(0.1)

    async def use(name: str) -> None:
        await client.queue(name).send(1)
        await client.ask("queue.pop", {"queue": name})

    kinds: dict[str, Callable[[str], Awaitable[None]]] = {
        "empty queues": use,
        "waiting consumers": lambda name: follow(client.queue(name).consume()),
        "cache watches": lambda name: follow(client.cache(prefix=f"{name}:").watch()),
    }
    async with mufakat.connect(urls(nodes)[0]) as client:
        before = await idle_cost(nodes)
        rows = [["an empty node", *(f"{each:.1f}" for each in max(before))]]
        for kind, add in kinds.items():
            print(f"Adding {count:,} {kind}.", flush=True)
            await in_steps(count, add)
            after = await idle_cost(nodes)
            added = max((new[0] - old[0], new[1] - old[1]) for old, new in zip(before, after, strict=True))
            rows.append([f"{count:,} {kind}", *(f"{each:+.1f}" for each in added)])
            before = after
        assert not any(task.done() for task in waiting), "all consumers and watches wait"
        for task in waiting:
            task.cancel()
    return rows


async def lost_locks(nodes: Nodes, count: int) -> int:
    """Holds the locks for one TTL before the leader is killed, and for two TTLs after that."""
    async with mufakat.connect(urls(nodes)) as client:
        print(f"Acquiring {count:,} locks.", flush=True)
        holds = await in_steps(count, lambda name: client.lock(name, ttl=TTL_SECONDS).acquire())
        await asyncio.sleep(TTL_SECONDS)
        leader = (await asyncio.to_thread(leader_first, nodes.addresses, LOCK_ACQUIRE))[0]
        nodes.kill(nodes.addresses.index(leader))
        print("The leader was killed.", flush=True)
        nodes_s, client_s = seconds_used(pids(nodes)), time.process_time()
        await asyncio.sleep(2 * TTL_SECONDS)
        node_share = (seconds_used(pids(nodes)) - nodes_s) / len(pids(nodes)) / (2 * TTL_SECONDS)
        client_share = (time.process_time() - client_s) / (2 * TTL_SECONDS)
        known = (await client.ask("lock.list", {"limit": 1, "totals": True}, changes=False))["totals"]["locks"]
        lost = sum(hold.lost for hold in holds)
        print(f"{count:,} locks with a ttl of {TTL_SECONDS} s: {lost} lost, and the cluster has {known:,}.")
        print(f"Renewals use {node_share:.0%} of a processor at each node, and {client_share:.0%} at the client.")
        for first in range(0, count, STEP):
            await asyncio.gather(*(hold.release() for hold in holds[first : first + STEP]))
    return max(lost, count - int(known))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.costs.width", description=__doc__.splitlines()[0])
    parser.add_argument("--only", choices=("items", "locks", "sets"), help="run only this part")
    parser.add_argument("--count", type=int, default=10_000, help="items of each kind [%(default)s]")
    parser.add_argument("--locks", type=int, default=40_000, help="held locks [%(default)s]")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies the sizes of `sets` [%(default)s]")
    parser.add_argument("--rounds", type=int, default=1, help="runs of each worker of `sets` [%(default)s]")
    options = parser.parse_args()
    if options.only in (None, "sets"):
        sets.measure(options.scale, options.rounds)
    if options.only in (None, "items"):
        with cluster() as nodes:
            print(table(["at one node", "MiB", "% of a processor"], asyncio.run(item_rows(nodes, options.count))))
    if options.only in (None, "locks"):
        with cluster() as nodes:
            return bool(asyncio.run(lost_locks(nodes, options.locks)))
    return 0


if __name__ == "__main__":
    run_program(main)
