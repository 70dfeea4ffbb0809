"""Sends the queue's HTTP requests to simulated nodes."""

import asyncio
import json
from contextlib import suppress
from random import Random
from typing import Any
from urllib.parse import urlencode

from mufakat_server.services.simulation.world import CLIENT_PORT, World
from tests.simulation.clients.http_connection import Answer, ConnectionClosed, Wire, message

READS = ("job", "batch", "stats")
ATTEMPT_SECONDS_MAX = 2.0


async def attempt(world: World, node: str, path: str, key: str = "", /, **fields: Any) -> Answer | None:
    """Sends one request, with the idempotency key `key`. Returns None if the connection fails."""
    if path in READS:
        parts = message("GET", f"/queue/{path}?{urlencode(fields)}")
    else:
        parts = message(
            "POST", f"/queue/{path}", json.dumps(fields).encode(), {"Idempotency-Key": key} if key else {}
        )
    with suppress(OSError, ConnectionClosed):
        wire = await Wire.connect(world.nodes[node].host.address, CLIENT_PORT)
        try:
            return await wire.expect(b"".join(parts))
        finally:
            wire.abort()
    return None


async def settle(world: World, random: Random, path: str, key: str = "", /, **fields: Any) -> dict[str, Any]:
    """Repeats a request at random nodes until its outcome is known. Only a batch's rules may refuse it."""
    key = key or str(random.getrandbits(64))
    while True:
        with suppress(TimeoutError):
            async with asyncio.timeout(ATTEMPT_SECONDS_MAX):
                answer = await attempt(world, random.choice([*world.nodes]), path, key, **fields)
            if answer is not None and answer.status not in (503, 504):
                told = answer.json()
                assert answer.status == 200 or told["reason"] in ("batch_closed", "batch_cancelled"), (path, told)
                if told.get("replayed"):
                    world.count(f"replayed {path}")
                return told
        await asyncio.sleep(0.05)
