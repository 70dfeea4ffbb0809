"""Sends HTTP requests to simulated nodes."""

from typing import Any

import aiohttp

from mufakat_server.services.simulation.world import World


async def send(url: str, body: dict[str, Any]) -> dict[str, Any]:
    async with aiohttp.request("POST" if body else "GET", url, json=body or None) as response:
        assert response.status == 200, await response.text()
        return await response.json()


def ask(world: World, path: str, *, at: str = "n1", **body: Any) -> dict[str, Any]:
    """Sends a request to a simulated node (a POST if there is a body), and returns the response."""
    return world.run(send(world.url(at) + path, body))
