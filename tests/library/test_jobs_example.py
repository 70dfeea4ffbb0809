"""Tests that the shop in clients/python/examples/jobs never oversells or loses an order when processes are killed.

The shop's processes, the customers and the nodes are simulated, so a night passes in a moment.
"""

import asyncio
import importlib.util
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from types import ModuleType
from typing import Any

import pytest
from aiohttp import ClientError, ClientSession, ClientTimeout, web

from mufakat.testing import simulated_cluster
from mufakat_server.services.simulation.cluster import SimulatedCluster
from tests.helpers import eventually

pytestmark = pytest.mark.long

PROGRAM = Path(__file__).parents[2] / "clients/python/examples/jobs/jobs.py"
EVENING = datetime(2026, 3, 1, 23, 50, tzinfo=UTC)
DELIVERED = 100
#: Together, the customers order more than one delivery.
CUSTOMERS = 60
PORT = 8080


async def serve(program: ModuleType) -> None:
    """Starts the web server, like `web.run_app`."""
    runner = web.AppRunner(program.shop())
    await runner.setup()
    await web.TCPSite(runner, "0.0.0.0", PORT).start()


class Shop:
    """Runs each process of the example on its own simulated host, and gives access to its HTTP API and database."""

    def __init__(self, nodes: SimulatedCluster, database: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.nodes, self.database = nodes, database
        monkeypatch.setenv("NODES", ",".join(nodes.world.url(node) for node in nodes.nodes))
        monkeypatch.setenv("DATABASE", str(database))
        #: Processes by name, such as `worker 3`.
        self.processes: dict[str, Any] = {}
        for role, count in (("web", 2), ("worker", 4)):
            for number in range(count):
                self.start(f"{role} {number}")

    def start(self, name: str) -> None:
        spec = importlib.util.spec_from_file_location("jobs", PROGRAM)
        assert spec is not None and spec.loader is not None
        program = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(program)
        process = self.processes[name] = self.nodes.world.new_client()
        process.start(serve(program) if name.startswith("web") else program.work(), name)

    async def ask(self, method: str, path: str, **more: Any) -> tuple[int, str]:
        """Sends a request like a customer: after a failure, repeats it at the other web process."""
        async with ClientSession(timeout=ClientTimeout(total=15)) as http:
            while True:
                for name in ("web 0", "web 1"):
                    host = self.nodes.world.network.host_of(self.processes[name]).address
                    try:
                        async with http.request(method, f"http://{host}:{PORT}{path}", **more) as answer:
                            if answer.status < 500:
                                return answer.status, await answer.text()
                    except ClientError, TimeoutError:
                        await asyncio.sleep(0.1)

    async def order(self, name: str, count: int = 1) -> bool:
        """Returns True if the order is accepted."""
        status, _ = await self.ask("PUT", f"/orders/{name}", json={"item": "tea", "count": count})
        assert status in (202, 409)
        return status == 202

    async def until_there_are(self, count: int) -> None:
        async def is_shown() -> bool:
            return await self.ask("GET", "/stock/tea") == (200, f'{{"count": {count}}}')

        await eventually(is_shown)

    def books(self, statement: str) -> Any:
        with closing(sqlite3.connect(self.database)) as database, database:
            return database.execute(statement).fetchall()


@pytest.fixture
def shop(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    with simulated_cluster(getattr(request, "param", 1), now=EVENING) as nodes:
        yield Shop(nodes, tmp_path / "shop.db", monkeypatch)


def test_only_one_of_two_customers_gets_the_last_item(shop):
    """The rejected customer gets an item after the next delivery."""

    async def story() -> None:
        await shop.until_there_are(DELIVERED)
        assert await shop.order("für alle", DELIVERED - 1)
        accepted = await asyncio.gather(shop.order("ana"), shop.order("budi"))
        assert sorted(accepted) == [False, True]
        await shop.until_there_are(0)

        await shop.nodes.sleep_until(EVENING + timedelta(minutes=11))
        assert await asyncio.gather(shop.order("ana"), shop.order("budi")) == [True, True]
        await shop.until_there_are(DELIVERED - 1)

    shop.nodes.run(story())


def test_invalid_order_changes_nothing(shop):
    async def story() -> None:
        await shop.until_there_are(DELIVERED)
        for wanted in ({"item": "tea", "count": -5}, {"item": "tea", "count": 0.5}, {"item": "tea"}, []):
            status, told = await shop.ask("PUT", "/orders/1", json=wanted)
            assert status == 400 and "Expected an order like" in told
        await shop.until_there_are(DELIVERED)

    shop.nodes.run(story())


def test_order_that_was_never_enqueued_is_packed_at_night(shop):
    """The web process died after booking the order, and the customer did not retry."""

    async def story() -> None:
        await shop.until_there_are(DELIVERED)
        shop.books("INSERT INTO booked VALUES ('order 1', 'tea', FALSE)")
        await shop.nodes.sleep_until(EVENING + timedelta(minutes=11))
        assert shop.books("SELECT is_packed FROM booked WHERE name = 'order 1'") == [(True,)]

    shop.nodes.run(story())


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=pytest.mark.long if seed == 1 else pytest.mark.nightly) for seed in range(1, 8)]
)
@pytest.mark.parametrize("shop", [3], ids=["three nodes"], indirect=True)
def test_accepted_orders_are_packed_despite_killed_processes(shop, seed):
    random = Random(seed)
    accepted: dict[str, int] = {}

    async def buy(name: str) -> None:
        await asyncio.sleep(random.uniform(0, 30))
        count = random.randint(1, 5)
        if await shop.order(name, count):
            accepted[f"order {name}"] = count

    async def kill() -> None:
        for group in ("queue", "lock", "cache"):
            for name in random.sample(sorted(shop.processes), 4):
                await asyncio.sleep(random.uniform(0, 3))
                shop.processes[name].kill()
                shop.start(name)
            await shop.nodes.start((await shop.nodes.kill_leader(group)).old)

    async def story() -> None:
        await shop.until_there_are(DELIVERED)
        await asyncio.gather(kill(), *(buy(str(number)) for number in range(CUSTOMERS)))
        await shop.nodes.sleep_until(EVENING + timedelta(minutes=15))
        await shop.until_there_are(2 * DELIVERED - sum(accepted.values()))

    shop.nodes.run(story())

    assert len(accepted) < CUSTOMERS
    packed = shop.books("SELECT name FROM booked WHERE is_packed AND name LIKE 'order %'")
    assert {name for (name,) in packed} == accepted.keys()
    assert [(len(accepted) + 2,)] == shop.books("SELECT count(*) FROM booked")
