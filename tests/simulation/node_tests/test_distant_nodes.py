"""Measures request latency between distant nodes, in exact simulated time."""

import asyncio
from collections.abc import Iterator
from itertools import permutations
from statistics import median

import aiohttp
import pytest

from mufakat_server.services.simulation.world import World, mufakat_world

pytestmark = pytest.mark.long

#: One-way delay between two nodes.
ONE_WAY_US = 25_000
#: The settings that docs/operate/deployment.md gives for slow networks.
SLOW_NETWORK = {
    "MUFAKAT_HEARTBEAT_MS": "200",
    "MUFAKAT_ELECTION_TIMEOUT_MIN_MS": "3000",
    "MUFAKAT_ELECTION_TIMEOUT_MAX_MS": "6000",
}


def separate(world: World, one_way_us: int) -> None:
    for one, other in permutations(world.hosts("nodes"), 2):
        world.network.link(one, other).delay_us = (one_way_us, one_way_us)


@pytest.fixture(scope="module")
def world() -> Iterator[World]:
    """Three nodes with a one-way delay of 25 ms between them. The delay to the clients is small."""
    with mufakat_world(seed=1, groups=("lock",)) as world:
        separate(world, ONE_WAY_US)
        world.sleep(5)
        yield world


async def read_times(url: str, clients: int) -> list[float]:
    """Returns the latencies in seconds of repeated reads by `clients` concurrent clients."""
    took = []

    async def reads(number: int) -> None:
        # Stagger the clients, which would otherwise stay in lockstep.
        await asyncio.sleep(0.003 * number)
        for _ in range(3):
            began = asyncio.get_running_loop().time()
            async with session.get(f"{url}/lock/status?key=A") as response:
                assert response.status == 200
            took.append(asyncio.get_running_loop().time() - began)

    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        await asyncio.gather(*map(reads, range(clients)))
    return took


@pytest.mark.parametrize("is_leader", [True, False])
def test_read_takes_one_round_trip_for_any_number_of_clients(world: World, is_leader: bool) -> None:
    leader = world.leader("lock")
    assert leader is not None
    url = next(world.url(name) for name, node in world.nodes.items() if (node is leader) is is_leader)

    alone = world.run(read_times(url, 1))
    many = world.run(read_times(url, 64))

    round_trip = 2 * ONE_WAY_US / 1_000_000
    assert median(alone) < 1.1 * round_trip
    assert median(many) < 1.15 * round_trip
    assert max(many) < 1.3 * round_trip


def test_nodes_become_ready_and_read_with_a_round_trip_of_300_ms() -> None:
    """A node repeats its request to the leader after 150 ms, and must still accept the reply to the first one."""
    settings = {"MUFAKAT_ELECTION_TIMEOUT_MIN_MS": "2000", "MUFAKAT_ELECTION_TIMEOUT_MAX_MS": "4000"}
    with mufakat_world(seed=1, groups=("lock",), settings=settings) as world:
        separate(world, 150_000)

        world.until_all_serve(30)

        assert max(max(world.run(read_times(world.url(name), 1))) for name in world.nodes) < 0.4


@pytest.mark.parametrize("round_trip_ms", [600, 1_200])
def test_nodes_with_the_settings_for_slow_networks_connect_and_elect(round_trip_ms: int) -> None:
    """A request on a new connection needs two round trips, which is more than the default timeouts allow."""
    with mufakat_world(seed=1, groups=("lock",), settings=SLOW_NETWORK) as world:
        separate(world, round_trip_ms * 500)
        world.until_all_serve(90)
        first = world.leader("lock")
        assert first is not None

        first.kill()
        world.until(lambda: world.leader("lock") not in (None, first), 30, "another node leads")
        first.start()
        world.until_all_serve(30)

        assert world.failures == []
