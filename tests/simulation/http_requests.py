"""Repeats HTTP requests to simulated nodes until they succeed."""

import asyncio
from typing import Any

import aiohttp

from mufakat_server.services.simulation.world import World


async def ask(url: str, body: dict[str, Any]) -> dict[str, Any]:
    """Repeats a POST until it returns status 200, as an application would."""
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=5)) as session:
        while True:
            try:
                async with session.post(url, json=body) as response:
                    if response.status == 200:
                        told: dict[str, Any] = await response.json()
                        return told
            except (aiohttp.ClientError, TimeoutError):
                pass
            await asyncio.sleep(0.1)


def acquire(world: World, node: str, key: str = "A", **more: Any) -> dict[str, Any]:
    return world.run(ask(f"{world.url(node)}/lock/acquire", {"key": key, "client_id": "me", **more}), within_s=60)
