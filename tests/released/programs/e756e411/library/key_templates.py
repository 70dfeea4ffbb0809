"""Caches the results of two functions that have the same key template."""

import mufakat
from mufakat.testing import SimulatedCluster
from tests.released.programs.told import Told


async def program(addresses: list[str], told: Told) -> None:
    told("the type of a simulated cluster", SimulatedCluster.__name__)
    async with mufakat.connect(addresses) as mk:
        cache, computed = mk.cache(), []

        @cache.cached(key="{id}", ttl=600)
        async def user(id: int | str) -> str:
            computed.append(f"user {id!r}")
            return computed[-1]

        @cache.cached(key="{id}", ttl=600)
        async def order(id: int) -> str:
            computed.append(f"order {id!r}")
            return computed[-1]

        for _ in range(2):
            told("Cache.cached", [await user(1), await order(1), await user("1")])
        told("the computed values", ", ".join(computed))
