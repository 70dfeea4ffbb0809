"""Helpers for the tests of the library's queues and workers."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from datetime import datetime, timedelta
from functools import wraps
from inspect import Signature, signature
from typing import Any
from zoneinfo import ZoneInfo

import mufakat
import mufakat.celery
import mufakat.sync
from mufakat.testing import simulated_cluster
from tests.helpers import eventually
from tests.library.scripted import ScriptedNode, concurrently, scripted

#: The Saturday before daylight saving time starts in Berlin.
SATURDAY = datetime(2026, 3, 28, 12, tzinfo=ZoneInfo("Europe/Berlin"))


def simulated(story):
    """Runs an async test in a simulated cluster. Its first two arguments are the cluster and a client."""

    async def with_a_client(cluster, parameters) -> None:
        async with mufakat.connect(cluster.addresses) as mk:
            await story(cluster, mk, **parameters)

    @wraps(story)
    def test(**parameters) -> None:
        with simulated_cluster(now=SATURDAY) as cluster:
            cluster.run(with_a_client(cluster, parameters), within=timedelta(days=10).total_seconds())

    test.__signature__ = Signature([*signature(story).parameters.values()][2:])
    return test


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
