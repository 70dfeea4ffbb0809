"""Reads the metrics, and the sharers of the cache."""

from tests.released.programs.a6f0564.nodes import reads_metrics
from tests.released.programs.asking import Asking
from tests.released.programs.told import Told


async def program(addresses: list[str], told: Told) -> None:
    async with Asking(addresses, told) as ask:
        await reads_metrics(ask)
        await ask("GET /cache/lines")
