"""Compares the cache's default read leases with fixed ones of 600 ms, in exact simulated time."""

import asyncio
from itertools import count, permutations

import aiohttp
import pytest

from mufakat_server.services.simulation.world import mufakat_world

pytestmark = pytest.mark.long

FIXED = {"MUFAKAT_CACHE_LEASE_MS": "600"}
#: Otherwise a slow node would be sick, and get no lease at all.
TOLERANT = {"MUFAKAT_SICK_DELAY_MS": "1000"}


async def ask(world, name, operation, **body):
    url = f"{world.url(name)}/cache/{operation}"
    async with aiohttp.ClientSession() as session, session.post(url, json=body) as response:
        return await response.json()


def set_round_trip(world, round_trip_ms, jitter_ms=0, only=None):
    for one, other in permutations(world.hosts("nodes"), 2):
        if only is None or only.host in (one, other):
            world.network.link(one, other).delay_us = (500 * round_trip_ms, 500 * (round_trip_ms + jitter_ms))


def replicas(world):
    return [node.context.nodes["cache"] for node in world.nodes.values()]


def agreed_ms(world):
    return {replica.core.configuration.lease_ms for replica in replicas(world)}


def share_with_lease(settings, round_trip_ms, jitter_ms, *, is_one_node_far, writes):
    """Returns the share of the time in which the worst node could answer from its memory."""

    async def keep_writing():
        for number in count():
            await ask(world, leader.name, "put", key="k", val=number)
            await asyncio.sleep(0.23)

    async def sample():
        writing = asyncio.create_task(keep_writing() if writes else asyncio.sleep(0))
        valid = [0, 0, 0]
        for _ in range(1_000):
            await asyncio.sleep(0.007)
            valid = [before + each.may_serve_locally() for before, each in zip(valid, replicas(world), strict=True)]
        writing.cancel()
        return min(valid) / 1_000

    with mufakat_world(seed=5, groups=("cache",), settings=settings | TOLERANT) as world:
        world.until_all_serve()
        leader = world.leader("cache")
        follower = next(node for node in world.nodes.values() if node is not leader)
        set_round_trip(world, round_trip_ms, jitter_ms, follower if is_one_node_far else None)
        world.sleep(2)
        return world.run(sample())


@pytest.mark.parametrize(
    ("round_trip_ms", "jitter_ms", "is_one_node_far", "writes"),
    [
        (2, 0, False, True),
        (45, 0, False, True),
        (10, 60, False, True),
        (60, 0, False, True),
        (100, 0, False, False),
        (100, 0, True, True),
        (200, 0, False, False),
    ],
)
@pytest.mark.nightly_except("2-0-False-True", "100-0-True-True")
def test_default_serves_as_many_local_reads_as_long_leases(round_trip_ms, jitter_ms, is_one_node_far, writes):
    default, fixed = (
        share_with_lease(settings, round_trip_ms, jitter_ms, is_one_node_far=is_one_node_far, writes=writes)
        for settings in ({}, FIXED)
    )

    assert default >= fixed - 0.005 > 0.9


@pytest.mark.parametrize("is_leader", [True, False])
@pytest.mark.parametrize(("settings", "least_s", "most_s"), [({}, 0.2, 0.37), (FIXED, 0.58, 0.75)])
def test_write_of_a_shared_key_waits_for_the_lease_of_a_killed_node(settings, least_s, most_s, is_leader):
    async def write_after_kill():
        await ask(world, leader.name, "put", key="k", val="old")
        for name in world.nodes:
            await ask(world, name, "get", key="k")
        began = asyncio.get_running_loop().time()
        (leader if is_leader else follower).kill()
        await asyncio.sleep(0.01)
        assert (await ask(world, other.name, "put", key="k", val="new"))["ok"]
        return asyncio.get_running_loop().time() - began

    with mufakat_world(seed=5, groups=("cache",), settings=settings | TOLERANT) as world:
        world.until_all_serve()
        world.sleep(2)
        leader = world.leader("cache")
        follower, other = (node for node in world.nodes.values() if node is not leader)

        assert least_s < world.run(write_after_kill()) < most_s


def test_leases_are_long_only_while_the_network_is_slow():
    async def metrics():
        url = f"{world.url(world.leader('cache').name)}/metrics"
        async with aiohttp.ClientSession() as session, session.get(url) as response:
            return await response.text()

    with mufakat_world(seed=5, groups=("cache",), settings=TOLERANT) as world:
        world.until_all_serve()
        world.sleep(2)
        assert agreed_ms(world) == {220}

        set_round_trip(world, 100)
        world.sleep(1)
        assert agreed_ms(world) == {600}
        assert 'mufakat_read_lease_seconds{group="cache"} 0.6\n' in world.run(metrics())

        set_round_trip(world, 1)
        world.sleep(12)
        assert (agreed_ms(world), world.failures) == ({220}, [])


@pytest.mark.parametrize(("stall_s", "every_s"), [(0.2, 1.4), (0.4, 1.4), (0.3, 4.0)])
def test_link_that_stalls_now_and_then_keeps_its_lease(stall_s, every_s):
    """TCP stalls like this when it repeats a lost packet."""
    with mufakat_world(seed=5, groups=("cache",), settings=TOLERANT) as world:
        world.until_all_serve()
        follower = next(node for node in world.nodes.values() if node is not world.leader("cache"))
        kept = []
        for _ in range(5):
            world.sleep(every_s - stall_s)
            set_round_trip(world, round(2_000 * stall_s), only=follower)
            world.sleep(0.05)
            set_round_trip(world, 1)
            world.sleep(stall_s - 0.06)
            kept.append(follower.context.nodes["cache"].may_serve_locally())

        assert (kept[0], kept[2:]) == (False, [True] * 3)


def test_short_lease_keeps_the_margin_that_a_user_has_set():
    with mufakat_world(seed=5, groups=("cache",), settings={"MUFAKAT_CACHE_LEASE_DRIFT_PERCENT": "50"}) as world:
        world.until_all_serve()
        world.sleep(2)
        leader = world.leader("cache").context.nodes["cache"]
        follower = next(each for each in replicas(world) if each is not leader)

        waited_ms = leader.core.leases.may_serve_until_ms(follower.id) - leader.now_ms()
        served_ms = follower.core.leases.valid_until_ms - follower.now_ms()

        assert agreed_ms(world) == {220}
        assert waited_ms - served_ms >= 300
