"""Tests of the example client in clients/python/examples/stream against simulated nodes with faults."""

import asyncio
import runpy
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from mufakat_server.services.simulation.world import World, mufakat_world
from tests.helpers import eventually

PROGRAM = Path(__file__).parents[3] / "clients/python/examples/stream/client.py"
COUNTED = 300

FAULTS: dict[str, Callable[[World], object]] = {
    "nothing": lambda world: None,
    "killed": lambda world: world.nodes["n1"].kill(),
    "frozen": lambda world: world.nodes["n1"].freeze(),
    "stopped": lambda world: world.nodes["n1"].stop(),
    "cut off from the others": lambda world: [world.cut("n1", other) for other in ("n2", "n3")],
}


@pytest.fixture(scope="module")
def client() -> Any:
    return runpy.run_path(str(PROGRAM))["Mufakat"]


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_each_request_is_executed_exactly_once(fault: str, client: Any) -> None:
    async def count(world: World) -> int:
        mufakat = client(*map(world.url, world.nodes))
        running = asyncio.create_task(mufakat.run())
        asked = [asyncio.create_task(mufakat.ask("cache.incr", key="n")) for _ in range(COUNTED)]
        await asked[COUNTED // 10]
        FAULTS[fault](world)
        await asyncio.gather(*asked)
        told = await mufakat.ask("cache.get", key="n")
        running.cancel()
        return int(told["val"])

    with mufakat_world(seed=1, groups=("cache",)) as world:
        assert world.run(count(world), within_s=30) == COUNTED


async def waits(ask: Any, count: int) -> bool:
    return bool((await ask("lock.status"))["queue_length"] == count)


def test_cancelled_wait_leaves_no_lock_behind(client: Any) -> None:
    async def give_up(world: World) -> Any:
        mufakat = client(world.url("n1"))
        running = asyncio.create_task(mufakat.run())
        ask = partial(mufakat.ask, key="A")
        await ask("lock.acquire", client_id="first")
        waiting = asyncio.create_task(ask("lock.acquire", client_id="second", wait=30))
        await eventually(partial(waits, ask, 1))
        waiting.cancel()
        await eventually(partial(waits, ask, 0))
        await ask("lock.release", client_id="first")
        told = await ask("lock.status")
        running.cancel()
        return told["held"]

    with mufakat_world(seed=2, groups=("lock",)) as world:
        assert world.run(give_up(world), within_s=20) is False
