"""Tests what whole nodes report about their pauses, on the simulated clock."""

from typing import Any

import aiohttp
import pytest

from mufakat_server.services.simulation.world import World, mufakat_world
from tests.simulation.harness.busy_host import pause_often

pytestmark = pytest.mark.long


def status_of(world: World, name: str) -> dict[str, Any]:
    async def ask() -> dict[str, Any]:
        async with aiohttp.ClientSession() as session, session.get(f"{world.url(name)}/status") as response:
            return await response.json()

    return world.run(ask())


def test_histogram_counts_every_pause_once_although_the_node_has_several_groups():
    with mufakat_world(seed=1, groups=("lock", "queue")) as world:
        world.until_all_serve(30)
        pause_often(world, "n2", times=20, seconds=0.125, between=0.137)
        pause_often(world, "n2", times=1, seconds=12, between=1)

        buckets = dict(world.nodes["n2"].context.metrics.event_loop_pause_seconds.labels().buckets())
        assert [buckets[bound] for bound in ("0.2", "10.0", "30.0", "+Inf")] == [20, 20, 21, 21]
        assert status_of(world, "n2")["overload"] is None


def test_only_the_paused_node_reports_an_overload_and_only_until_its_host_recovers():
    with mufakat_world(seed=1, groups=("lock",)) as world:
        world.until_all_serve(30)
        pause_often(world, "n2", times=15, seconds=0.4, between=0.3)

        busy = status_of(world, "n2")
        timeout_ms = busy["groups"]["lock"]["election_timeout_ms"]
        assert (busy["overload"]["problem"], busy["pauses"]["count"]) == ("this host is overloaded", 15)
        assert f"has grown from 600 to {timeout_ms} ms" in busy["overload"]["evidence"]
        gauge = world.nodes["n2"].context.metrics.registry.get_sample_value
        assert gauge("raft_election_timeout_seconds", {"group": "lock"}) == timeout_ms / 1000 > 1
        assert status_of(world, "n1")["overload"] is None

        world.sleep(60)

        quiet = status_of(world, "n2")
        assert (quiet["overload"], quiet["groups"]["lock"]["election_timeout_ms"]) == (None, 600)
