"""Programs that use the Python library with its defaults, and report each success to a `ServiceDeadline`.

Three programs start at each node:

    caller    takes locks, sends jobs to the worker of the next node, and writes and reads values
    worker    only runs jobs
    watcher   only watches the values of all callers

Each has its own client. Otherwise a failed call would move the worker and the watch to another node, and hide that
their node has stalled. Every request and job is too large for a black hole.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import mufakat
from mufakat_server.services.simulation.loop import Process
from mufakat_server.services.simulation.network import PACKET_BYTES
from mufakat_server.services.simulation.node import WALL_BEGINNING_US
from mufakat_server.services.simulation.stdlib_patches import clocks_of, seeded_random, threads_of
from mufakat_server.services.simulation.world import World
from tests.simulation.checkers.service_deadline import ServiceDeadline

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

LARGE = "v" * (PACKET_BYTES + 100)
#: The pause of a caller between two calls to one service.
PAUSE_S = 0.7


@contextmanager
def library_simulated(world: World) -> Iterator[None]:
    """Gives the library the time and the seed of the world, and adds its warnings to the story."""
    handler = logging.Handler(logging.WARNING)
    handler.emit = lambda record: world.tell(f"{world.loop.process.name} logs: {record.getMessage()}")
    with (
        clocks_of(world, (WALL_BEGINNING_US + world.loop.now_us) / 1_000_000),
        threads_of(world),
        seeded_random(world.seed),
        patch.multiple(logging.getLogger("mufakat"), handlers=[handler], propagate=False),
    ):
        yield


class Programs:
    """Starts the programs. Each reaches only its first node until `World.mend`.

    Args:
        prefix: begins the names of the locks, queues and values.
    """

    def __init__(self, run: Run, prefix: str) -> None:
        self._run, self._world, self._prefix = run, run.world, prefix
        self.deadline = ServiceDeadline(lambda: run.world.loop.now_us)
        self._processes: list[Process] = []
        nodes, groups = list(run.world.nodes), run.plan.groups
        for node, following in zip(nodes, (*nodes[1:], nodes[0]), strict=True):
            self._start("caller", node, self._call, following)
            if "queue" in groups:
                self._start("worker", node, self._work, node)
            if "cache" in groups:
                self._start("watcher", node, self._watch)

    def kill(self) -> None:
        for process in self._processes:
            process.kill()

    def _start(
        self, role: str, node: str, program: Callable[..., Coroutine[Any, Any, None]], *arguments: str
    ) -> None:
        world, name = self._world, f"{role} of {node}"
        process = world.new_client(name)
        self._processes.append(process)
        for other in world.nodes.values():
            if other.name != node:
                world.network.cut(world.network.host_of(process), other.host)

        async def main() -> None:
            try:
                async with mufakat.connect([*map(world.url, world.nodes)], name=name) as client:
                    await program(client, *arguments)
            except Exception as error:
                self._run.fail(f"the {name} ended with {error!r}", error)
            self._run.fail(f"the {name} ended")

        # A new program has no activity yet. This one keeps the deadline from being met before it starts.
        self.deadline.expect(name)
        process.start(main(), name)

    async def _call(self, client: mufakat.Client, following: str) -> None:
        async def lock(begun_us: int) -> None:
            async with client.lock(f"{self._prefix}{client.name}/{begun_us}", value=LARGE):
                pass

        async def queue(begun_us: int) -> None:
            await client.queue(self._prefix + following).send([begun_us, LARGE])

        async def cache(begun_us: int) -> None:
            values, key = client.cache(prefix=self._prefix), f"{client.name}/{begun_us}"
            await values.put(key, LARGE)
            if (found := await values.get(key)) != LARGE:
                self._run.fail(f"the {client.name} has written {key}, and then read {found!r}")

        calls = [each for each in (lock, queue, cache) if each.__name__ in self._run.plan.groups]
        await asyncio.gather(*(self._repeat(client.name, each) for each in calls))

    async def _repeat(self, name: str, call: Callable[[int], Awaitable[None]]) -> None:
        activity = f"{name} ({call.__name__})"
        self.deadline.expect(activity)
        while True:
            begun_us = self._world.loop.now_us
            try:
                await call(begun_us)
            except mufakat.MufakatError as error:
                self._world.tell(f"{activity}: {error!r}")
            else:
                for each in (name, activity):
                    self.deadline.on_served(each, begun_us=begun_us)
            await asyncio.sleep(PAUSE_S)

    async def _work(self, client: mufakat.Client, node: str) -> None:
        @client.queue(self._prefix + node).worker
        async def work(job: list[Any]) -> None:
            self.deadline.on_served(client.name, begun_us=job[0])

        await client.run()

    async def _watch(self, client: mufakat.Client) -> None:
        async for change in client.cache(prefix=self._prefix).watch():
            if change.cause != "gap":
                self.deadline.on_served(client.name, begun_us=int(change.key.rpartition("/")[2]))
