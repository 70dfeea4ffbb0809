"""Counts the Python function calls that each request causes on the nodes. Unlike timings, the counts have no noise.

    python -m bench.calls [COMMIT]                     (`make bench-calls BASE=commit`)

Three nodes run in the simulation (`services.simulation`), so the counts are the same in every run and on every host.
Functions of this project and of packages such as aiohttp count when a node runs them. The standard library is
excluded because the simulation also calls it. If a commit is given, its counts are printed for comparison.
tests/bench/test_calls.py checks the counts against `CEILINGS`, except for the BullMQ job, which needs Node.js and
Redis. Lua code and compiled code do not count.
"""

import asyncio
import itertools
import json
import os
import statistics
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

from bench.checkout import HERE, code_path, programs, temporary_worktree
from bench.systems import bullmq, redis
from bench.systems.programs import Missing
from mufakat_server.services.base.node import slow_commands
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.cache.replicated.commands import Put
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.simulation.loop import Process
from mufakat_server.services.simulation.world import CLIENT_PORT, World, mufakat_world

#: Samples per request type. Some samples include heartbeats or timers; the median ignores them.
SAMPLES = 25
#: Additional writes that the leader handles in the same batch.
BATCH = 16
#: Number of cache keys that the writes cycle through.
CACHE_KEYS = 100
#: Simulated microseconds after a response by which all follow-up work of the request has finished.
REST_US = 8_000
#: Simulated seconds between samples. The value is not a multiple of any timer period of the nodes.
PAUSE_SECONDS = 0.0137
#: Time for the nodes to finish their one-time startup messages.
SETTLED_SECONDS = 10.0
REDIS_PORT = 6379
#: Number of keys, fields or members that the Redis commands use, as in `bench.redis_benchmark`.
ELEMENTS = 1000

ONE_WRITE = "one write"
FURTHER_WRITE = "each further write at once"
FURTHER_CACHE_WRITE = "the same of the cache"
BULLMQ_JOB = "BullMQ job"

_OF_GROUPS = [{"payload": 1, "group": f"%d-{number}"} for number in range(BATCH)]
#: Path and body of each HTTP request type. `%d` is replaced by the number of the sample, from 1.
REQUESTS = {
    "lock acquire": ("/lock/acquire", '{"key":"lock-%d","client_id":"bench"}'),
    "message put in": ("/queue/enq", '{"queue":"bench","key":"k","value":%d}'),
    "message delivered": ("/queue/deq", '{"queue":"bench"}'),
    "message acknowledged": ("/queue/ack", '{"msg_id":"%d"}'),
    "batch of groups put in": ("/queue/enq_batch", json.dumps({"queue": "groups", "messages": _OF_GROUPS})),
    "batch of groups delivered": ("/queue/deq", f'{{"queue":"groups","max":{BATCH}}}'),
    "plain batch put in": ("/queue/enq_batch", json.dumps({"queue": "plain", "messages": [{"payload": 1}] * BATCH})),
    "plain batch delivered": ("/queue/deq", f'{{"queue":"plain","max":{BATCH}}}'),
    "cache write": ("/cache/put", '{"key":"put","val":%d}'),
    "cache hit": ("/cache/get", '{"key":"put"}'),
    "cache miss": ("/cache/get", '{"key":"none-%d"}'),
}

#: Each write changes an element that exists. `{number}` is different in each command.
REDIS_WRITES = {
    "SET": "SET key:{element} {number}",
    "HSET": "HSET hash field:{element} {number}",
    "ZADD": "ZADD ranking {number} member:{element}",
}
REDIS_READS = {"HGET": "HGET hash field:{element}"}

_NOT_COUNTED = sys.stdlib_module_names | {"bench", "__main__"}

#: Maximum calls per request type: the last count on Python 3.11, plus 10 %. Lower it after an optimization.
CEILINGS = {
    ONE_WRITE: 479,
    FURTHER_WRITE: 38,
    FURTHER_CACHE_WRITE: 69,
    "lock acquire": 538,
    "message put in": 555,
    "message delivered": 632,
    "message acknowledged": 555,
    "batch of groups put in": 2058,
    "batch of groups delivered": 2425,
    "plain batch put in": 836,
    "plain batch delivered": 888,
    "cache write": 625,
    "cache hit": 38,
    "cache miss": 428,
    "SET": 696,
    "each further SET": 42,
    "HSET": 770,
    "each further HSET": 64,
    "ZADD": 803,
    "each further ZADD": 97,
    "HGET": 33,
    BULLMQ_JOB: 3347,
}


class Calls:
    """Counts the Python function calls in the processes of the simulated nodes."""

    def __init__(self, world: World) -> None:
        self._world = world
        self.total = 0

    @contextmanager
    def counting(self) -> Iterator[None]:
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
    """Returns the median number of calls on the nodes when `process` runs `make_work()` once."""
    costs = []
    for _ in range(SAMPLES):
        world.sleep(PAUSE_SECONDS)
        calls = Calls(world)
        with calls.counting():
            _run(world, process, make_work())
        costs.append(calls.total)
    return statistics.median(costs)


def _run(world: World, process: Process, work: Coroutine[Any, Any, None]) -> None:
    task = process.start(work, "work")
    world.loop.run_while(lambda: not task.done(), 10_000_000)
    world.loop.run_for(REST_US)
    task.result()


def count_writes() -> dict[str, float]:
    """Returns the calls on all three nodes, without HTTP, for one write and for each further write in a batch."""
    one, further = _count_batches("lock", lambda number, _: Acquire(f"key-{number}", "bench"))
    _, of_cache = _count_batches("cache", lambda number, node: Put(f"key-{number % CACHE_KEYS}", b"1", node))
    return {ONE_WRITE: one, FURTHER_WRITE: further, FURTHER_CACHE_WRITE: of_cache}


def _count_batches(group: str, command: Callable[[int, str], Any]) -> tuple[float, float]:
    """Returns the calls for one command and each further command in a batch. `command` takes (number, node id)."""
    with mufakat_world(seed=1, groups=(group,)) as world:
        world.sleep(SETTLED_SECONDS)
        node = world.leader(group)
        assert node is not None and node.context is not None
        replica, numbers = node.context.nodes[group], itertools.count()
        assert node.process is not None

        async def write(count: int) -> None:
            commands = [command(next(numbers), replica.id) for _ in range(count)]
            await asyncio.gather(*[propose(replica, each) for each in commands])

        one = count(world, node.process, lambda: write(1))
        many = count(world, node.process, lambda: write(1 + BATCH))
    return one, (many - one) / BATCH


def count_requests() -> dict[str, float]:
    """Returns the calls for each HTTP request type. Requests go to the leader one at a time, on one connection."""
    found = {}
    for group in ("lock", "queue", "cache"):
        with mufakat_world(seed=1, groups=(group,)) as world:
            world.sleep(SETTLED_SECONDS)
            leader = world.leader(group)
            assert leader is not None
            for kind, (path, body) in REQUESTS.items():
                if path.startswith(f"/{group}/"):
                    client = Client(world, leader.host.address)
                    found[kind] = count(world, client.process, partial(client.ask, path, body))
    return found


class Client:
    """An HTTP connection to one node."""

    def __init__(self, world: World, host: str) -> None:
        self.process = world.new_client()
        self._host = host
        self._numbers = itertools.count(1)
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


class RedisClient:
    """A connection to the Redis port of the cache's leader."""

    def __init__(self, world: World) -> None:
        leader = world.leader("cache")
        assert leader is not None
        self.process = world.new_client()
        self._host = leader.host.address
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def ask(self, commands: Sequence[bytes]) -> bytes:
        """Sends the encoded commands as one pipeline, and returns the last reply."""
        if self._streams is None:
            self._streams = await asyncio.open_connection(self._host, REDIS_PORT)
        reader, writer = self._streams
        writer.write(b"".join(commands))
        reply = received = b""
        for _ in commands:
            while not (end := redis.answer_length(received)):
                assert not reader.at_eof()
                received += await reader.read(1 << 16)
            reply, received = received[:end], received[end:]
            assert not reply.startswith((b"-", b"$-1")), reply
        return reply


@contextmanager
def _redis_world() -> Iterator[tuple[World, RedisClient]]:
    with (
        # A script that has used much CPU time pauses, so the counts would depend on the host.
        patch("time.thread_time", lambda: 0.0),
        # The slow log uses the real clock, so a busy host would add the calls that record an entry.
        patch.object(slow_commands, "THRESHOLD_US", -1),
        mufakat_world(seed=1, groups=("cache",), settings={"MUFAKAT_REDIS_PORT": str(REDIS_PORT)}) as world,
    ):
        world.sleep(SETTLED_SECONDS)
        yield world, RedisClient(world)


def count_redis_commands() -> dict[str, float]:
    """Returns the calls for a single Redis command, and for each further write in a pipeline."""
    found = {}
    # The factor scatters the elements and scores, and any `ELEMENTS` consecutive numbers cover all elements.
    numbers = (index * 2_654_435_761 % 10**9 for index in itertools.count())
    with _redis_world() as (world, client):

        async def send(template: str, commands: int) -> None:
            chosen = itertools.islice(numbers, commands)
            lines = [template.format(number=number, element=number % ELEMENTS) for number in chosen]
            await client.ask([redis.command(*line.encode().split()) for line in lines])

        for name, template in REDIS_WRITES.items():
            _run(world, client.process, send(template, ELEMENTS))
            found[name] = count(world, client.process, partial(send, template, 1))
            many = count(world, client.process, partial(send, template, 1 + BATCH))
            found[f"each further {name}"] = (many - found[name]) / BATCH
        for name, template in REDIS_READS.items():
            found[name] = count(world, client.process, partial(send, template, 1))
    return found


def count_job() -> dict[str, float]:
    """Returns the calls to add and process one job with BullMQ's commands. Each command has its own commit."""
    try:
        recorded = iter(bullmq.record(SAMPLES))
    except Missing as error:
        print(f"The {BULLMQ_JOB} is not counted: {error}", file=sys.stderr)
        return {}
    with _redis_world() as (world, client):

        async def replay() -> None:
            replies = [await client.ask([command]) for command in next(recorded)]
            # BullMQ's scripts report failures as numbers. After a success, the last reply has the next job's data.
            assert b'{"to":' in replies[-1], replies

        _run(world, client.process, replay())
        return {BULLMQ_JOB: count(world, client.process, replay)}


def count_all() -> dict[str, float]:
    """Returns all counts that need no other program."""
    return {**count_writes(), **count_requests(), **count_redis_commands()}


def count_in(checkout: Path) -> dict[str, float]:
    """Counts in a subprocess, with the copy of this module that `checkout` has."""
    done = subprocess.run(
        [str(programs(checkout) / "python"), "-m", "bench.calls", "--inside"],
        cwd=checkout,
        env={**os.environ, "PYTHONPATH": code_path(checkout)},
        check=True,
        stdout=subprocess.PIPE,
        text=True,
    )
    found: dict[str, float] = json.loads(done.stdout.splitlines()[-1])
    return found


def main(arguments: list[str]) -> int:
    if arguments == ["--inside"]:
        print(json.dumps(count_all() | count_job()))
        return 0
    ours = count_in(HERE)
    others = {}
    if arguments:
        with temporary_worktree(arguments[0]) as base:
            others = count_in(base)
    for kind, calls in ours.items():
        beside = f", before {others[kind]:7.1f}, ratio {others[kind] / calls:.3f}" if kind in others else ""
        print(f"{kind:26}: {calls:7.1f} calls of Python functions (ceiling {CEILINGS[kind]}){beside}")
    return int(any(calls > CEILINGS[kind] for kind, calls in ours.items()))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
