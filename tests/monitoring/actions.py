"""What clients and operators do to a simulated cluster in the alert tests."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import aiohttp

from mufakat_server.services.simulation.node import Node
from mufakat_server.services.simulation.world import World
from tests.services.protocols.redis.tools import RedisClient
from tests.simulation.harness.plan import REDIS_PORT

WITH_REDIS = {"MUFAKAT_REDIS_PORT": str(REDIS_PORT)}


async def post(world: World, node: str, path: str, headers: dict[str, str] | None = None, **body: Any) -> Any:
    async with aiohttp.request("POST", world.url(node) + path, json=body, headers=headers) as response:
        return await response.json(content_type=None)


async def sqs(world: World, node: str, action: str, **body: Any) -> Any:
    headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
    return await post(world, node, "/", headers, **body)


async def redis(world: World, node: str, *words: str) -> Any:
    client = RedisClient(*await asyncio.open_connection(world.nodes[node].host.address, REDIS_PORT))
    try:
        return await client(*words)
    finally:
        client.writer.close()


def call(world: World, path: str, **body: Any) -> Any:
    """Sends a request that must succeed to the first node, and returns the response."""
    response = world.run(post(world, "n1", path, **body))
    assert response["ok"], response
    return response


@contextmanager
def repeating(world: World, step: Callable[[], Awaitable[object]], pause_seconds: float) -> Iterator[None]:
    """Runs one client that waits for each `step`, and then pauses. The client ignores failed connections."""

    async def repeat() -> None:
        while True:
            with suppress(aiohttp.ClientError, OSError, EOFError):
                await step()
            await asyncio.sleep(pause_seconds)

    client = world.new_client()
    task = client.start(repeat(), "repeat")
    yield
    assert not task.done(), task.exception()
    client.kill()


def leader_first(world: World, group: str) -> list[Node]:
    return sorted(world.nodes.values(), key=lambda node: node is not world.leader(group))


def stop(world: World, node: Node) -> None:
    node.stop()
    world.until(lambda: not node.is_running, 60, f"{node.name} has stopped")


def restart(world: World, node: Node) -> None:
    """Restarts a node so slowly that a scrape fails, and that another one succeeds afterwards."""
    stop(world, node)
    world.sleep(20)
    node.start()
    world.until_all_serve()
    world.sleep(20)
