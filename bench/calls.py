"""Calls of Python functions that requests cost the nodes: what a change costs where time is too noisy to say.

    python -m bench.calls [COMMIT]                     (`make bench-calls BASE=commit`)

Three nodes run in the simulated world (`services.simulation`), so the figures are the same in each run, on each machine.
Functions of ours and of packages count, such as aiohttp's, where a node's process runs them. Those of Python's own
library do not, as the simulation calls them, too. With another commit, such as the one before, its nodes are counted
as well. tests/test_calls.py holds the figures against `CEILINGS`.
"""

import asyncio
import itertools
import json
import os
import statistics
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from bench.checkout import HERE, code_path, commit_beside, programs
from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.replicated.envelope import Command, propose
from mufakat_server.services.simulation.loop import Process
from mufakat_server.services.simulation.world import CLIENT_PORT, World, mufakat_world

#: How often each is counted: heartbeats and timers fall into some of the samples, and the median leaves them out.
SAMPLES = 25
#: Writes that share a turn of the leader.
BATCH = 16
#: Keys of the cache that are written again and again.
CACHE_KEYS = 100
#: So long after the answer everything that the request has set off has ended, microseconds of the world.
REST_US = 8_000
#: Between two samples, seconds of the world: no multiple of any period of the nodes.
PAUSE_SECONDS = 0.0137
#: Until the nodes have told each other all that they say only once.
SETTLED_SECONDS = 10.0

ONE_WRITE = "one write"
FURTHER_WRITE = "each further write at once"
FURTHER_CACHE_WRITE = "the same of the cache"

#: Path and body of each kind of request over HTTP; `%d` is a number that no other request has.
REQUESTS = {
    "lock acquire": ("/lock/acquire", '{"key":"lock-%d","client_id":"bench"}'),
    "message put in": ("/queue/enq", '{"queue":"bench","key":"k","value":%d}'),
    "cache write": ("/cache/put", '{"key":"put","val":%d}'),
    "cache hit": ("/cache/get", '{"key":"put"}'),
    "cache miss": ("/cache/get", '{"key":"none-%d"}'),
}

_NOT_COUNTED = sys.stdlib_module_names | {"bench", "__main__"}

#: By kind the most that it may cost: what it did by Python 3.11 when it was last looked at, and 1 % besides. Who
#: makes something cheaper lowers its ceiling.
CEILINGS = {
    ONE_WRITE: 452,
    FURTHER_WRITE: 36,
    FURTHER_CACHE_WRITE: 63,
    "lock acquire": 507,
    "message put in": 525,
    "cache write": 631,
    "cache hit": 35,
    "cache miss": 389,
}


class Calls:
    """Counts the calls of Python functions within the processes of a world's nodes."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.total = 0

    @contextmanager
    def counting(self) -> Iterator[None]:
        """Count while the world goes on."""
        sys.setprofile(self._on_event)
        try:
            yield
        finally:
            sys.setprofile(None)

    def _on_event(self, frame: Any, event: str, _argument: Any) -> None:
        if event != "call" or self._world.loop.process.name not in self._world.nodes:
            return
        module = frame.f_globals.get("__name__", "").removeprefix("mufakat_server.")
        if module.partition(".")[0] not in _NOT_COUNTED and not module.startswith("services.simulation"):
            self.total += 1


def count(world: World, process: Process, make_work: Callable[[], Coroutine[Any, Any, None]]) -> float:
    """What this costs the nodes each time that `process` does it."""
    costs = []
    for _ in range(SAMPLES):
        world.sleep(PAUSE_SECONDS)
        calls = Calls(world)
        with calls.counting():
            task = process.start(make_work(), "work")
            world.loop.run_while(partial(_goes_on, task), 10_000_000)
            world.loop.run_for(REST_US)
        task.result()
        costs.append(calls.total)
    return statistics.median(costs)


def _goes_on(task: asyncio.Task[None]) -> bool:
    return not task.done()


def count_writes() -> dict[str, float]:
    """What a write costs all three nodes together, without HTTP: one alone, and each that comes with it."""
    one, further = _count_batches("lock", lambda number, _: Acquire(f"key-{number}", "bench"))
    _, of_cache = _count_batches("cache", lambda number, node: Put(f"key-{number % CACHE_KEYS}", b"1", node))
    return {ONE_WRITE: one, FURTHER_WRITE: further, FURTHER_CACHE_WRITE: of_cache}


def _count_batches(group: str, command: Callable[[int, str], Command]) -> tuple[float, float]:
    """What one of these commands costs, and what each further one; they are made of a number and the node's id."""
    with mufakat_world(seed=1, groups=(group,)) as world:
        world.sleep(SETTLED_SECONDS)
        node = world.leader(group)
        assert node is not None and node.here is not None
        replica, numbers = node.here.nodes[group], itertools.count()
        assert node.process is not None

        async def write(count: int) -> None:
            commands = [command(next(numbers), replica.id) for _ in range(count)]
            await asyncio.gather(*[propose(replica, each) for each in commands])

        one = count(world, node.process, lambda: write(1))
        many = count(world, node.process, lambda: write(1 + BATCH))
    return one, (many - one) / BATCH


def count_requests() -> dict[str, float]:
    """What each kind of request over HTTP costs them, one at a time on one connection to the leader."""
    found = {}
    for group in ("lock", "queue", "cache"):
        with mufakat_world(seed=1, groups=(group,)) as world:
            world.sleep(SETTLED_SECONDS)
            leader = world.leader(group)
            assert leader is not None
            client = Client(world, leader.host.address)
            for kind, (path, body) in REQUESTS.items():
                if path.startswith(f"/{group}/"):
                    found[kind] = count(world, client.process, partial(client.ask, path, body))
    return found


class Client:
    """One connection to one node."""

    def __init__(self, world: World, host: str) -> None:
        self.process = world.new_client()
        self._host = host
        self._numbers = itertools.count()
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def ask(self, path: str, body: str) -> None:
        if self._streams is None:
            self._streams = await asyncio.open_connection(self._host, CLIENT_PORT)
        reader, writer = self._streams
        content = body.replace("%d", str(next(self._numbers)))
        head = f"POST {path} HTTP/1.1\r\nHost: {self._host}\r\nContent-Type: application/json"
        writer.write(f"{head}\r\nContent-Length: {len(content)}\r\n\r\n{content}".encode())
        answer = await reader.read(1 << 16)
        assert answer.startswith(b"HTTP/1.1 200 "), answer


def count_all() -> dict[str, float]:
    return {**count_writes(), **count_requests()}


def count_in(checkout: Path) -> dict[str, float]:
    """Counts the calls of a checkout in a new process, with that checkout's own copy of this module."""
    done = subprocess.run(
        [str(programs(checkout) / "python"), "-m", "bench.calls", "--inside"],
        cwd=checkout, env={**os.environ, "PYTHONPATH": code_path(checkout)}, check=True, stdout=subprocess.PIPE,
        text=True,
    )  # fmt: skip
    found: dict[str, float] = json.loads(done.stdout.splitlines()[-1])
    return found


def main(arguments: list[str]) -> int:
    if arguments == ["--inside"]:
        print(json.dumps(count_all()))
        return 0
    ours = count_in(HERE)
    others = {}
    if arguments:
        with commit_beside(arguments[0]) as base:
            others = count_in(base)
    for kind, calls in ours.items():
        beside = f", before {others[kind]:7.1f}, ratio {others[kind] / calls:.3f}" if others else ""
        print(f"{kind:26}: {calls:7.1f} calls of Python functions (ceiling {CEILINGS[kind]}){beside}")
    return int(any(calls > CEILINGS[kind] for kind, calls in ours.items()))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
