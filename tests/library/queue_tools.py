"""Helpers for the tests of the library's queues and workers."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from datetime import datetime, timedelta
from functools import partial, wraps
from inspect import Signature, signature
from typing import Any
from unittest.mock import patch
from zoneinfo import ZoneInfo

import mufakat
import mufakat.celery
import mufakat.sync
from mufakat.testing import SimulatedCluster, simulated_cluster
from mufakat_server.services.simulation import cluster as simulation
from tests.helpers import eventually
from tests.library.scripted import ScriptedNode, concurrently, scripted

#: The Saturday before daylight saving time starts in Berlin.
SATURDAY = datetime(2026, 3, 28, 12, tzinfo=ZoneInfo("Europe/Berlin"))


one_node = partial(simulated_cluster, 1)


@contextmanager
def three_nodes(*groups: str, **options: Any) -> Iterator[SimulatedCluster]:
    """A simulated cluster with only these groups. The heartbeats of each group take most of a simulation's time."""
    with (
        patch.object(simulation, "_World", partial(simulation._World, groups=groups)),
        simulated_cluster(3, **options) as cluster,
    ):
        yield cluster


def simulated(story, open_cluster=one_node):
    """Runs an async test with one simulated node. Its first two arguments are the cluster and a client."""

    async def with_a_client(cluster, parameters) -> None:
        async with mufakat.connect(cluster.addresses) as mk:
            await story(cluster, mk, **parameters)

    @wraps(story)
    def test(**parameters) -> None:
        with open_cluster(now=SATURDAY) as cluster:
            cluster.run(with_a_client(cluster, parameters), within=timedelta(days=10).total_seconds())

    test.__signature__ = Signature([*signature(story).parameters.values()][2:])
    return test


def replicated(*groups: str):
    """Like `simulated`, but with three nodes that host these groups."""
    return partial(simulated, open_cluster=partial(three_nodes, *groups))


async def due_in_s(queue: mufakat.Queue, state: str) -> float:
    """Waits for a message in this state, and returns the rest of its delay or visibility timeout."""

    async def peek() -> list[dict[str, float]]:
        page = await queue.client.ask("queue.peek", {"queue": queue.name, "state": state}, changes=False)
        return page["messages"]

    return (await eventually(peek))[0]["due_in_s"]


async def has_stats(queue: mufakat.Queue, **expected: int) -> bool:
    stats = await queue.stats()
    return {name: stats[name] for name in expected} == expected


@asynccontextmanager
async def working(
    function: Callable[[Any], Any], *, visibility: float = 30, **options: Any
) -> AsyncIterator[tuple[asyncio.Task[Any], ScriptedNode]]:
    """Runs the function as a worker and delivers one message to it."""
    async with scripted() as (client, node):
        client.queue("q", visibility=visibility).worker(**options)(function)
        async with concurrently(client.run()) as running:
            await node.deliver(1)
            yield running, node
