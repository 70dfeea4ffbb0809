"""Tests the margin that a leader adds to read leases, and on simulated nodes that it covers a jump of the clock."""

import asyncio
from dataclasses import replace

import pytest

from mufakat_server.raft.events import PAUSED_TOPIC
from mufakat_server.services.simulation.world import mufakat_world
from tests.raft.core.lease_tools import AGREED, acknowledged, answer, heartbeat, leading
from tests.services.protocols.redis.tools import said
from tests.simulation.fixtures.redis_world import connect
from tests.simulation.fixtures.redis_world import world as world
from tests.simulation.harness.plan import REDIS_PORT


@pytest.mark.parametrize(
    ("lease_ms", "percent", "margin_ms"), [(100, 5, 70), (600, 0, 70), (600, 5, 70), (600, 20, 120), (6_000, 5, 300)]
)
def test_leader_adds_the_larger_of_drift_and_floor_to_earlier_and_own_grants(lease_ms, percent, margin_ms):
    """The margin does not shorten the lease that the follower gets. The other 2 ms allow for clock rounding."""
    options = {"lease_ms": lease_ms, "lease_drift_percent": percent, "lease_margin_ms_min": 70}
    leader = leading("b", "c", configuration=replace(AGREED, lease_ms=lease_ms), **options)
    records = leader.core.leases
    assert records.may_serve_until_ms("unheard of") == leader.now_ms + lease_ms + margin_ms + 2
    acknowledged(leader)

    leader.receive(answer(heartbeat(leader, "b"), applied=leader.core.applied_index))

    _, duration_ms = records.take_grant("b")
    assert duration_ms == lease_ms - 1
    assert records.may_serve_until_ms("b") == leader.now_ms + duration_ms + max(70, duration_ms * percent // 100) + 2


async def read_after_jump(world, jump_ms):
    """Cuts off a follower that caches a key, lets the leader's clock jump, and overwrites the key. Returns the
    follower's reply to a read after that write, and the number of pauses that the leader has noticed."""
    leader = world.leader("cache")
    follower = next(node for node in world.nodes.values() if node is not leader)
    replica, holder = (node.context.nodes["cache"] for node in (leader, follower))
    writer, reader, other = await connect(leader), await connect(follower), await connect(leader)
    await writer("SET", "k", "old")
    assert await reader("GET", "k") == b"old"

    async def keep_busy():
        # An idle leader handles replies and expired leases only at its heartbeats, which would hide a short margin.
        while True:
            await other("GET", "missing")

    async def change_of(value):
        before = value()
        while value() == before:  # noqa: ASYNC110 - the core has no events, and the time is simulated
            await asyncio.sleep(0.0001)

    busy = asyncio.create_task(keep_busy())
    await change_of(lambda: holder.core.leases.valid_until_ms)
    # A jump is hardest to notice just after a heartbeat, because the leader's next deadline is far away.
    await change_of(lambda: replica.core.heartbeat_deadline_ms)
    world.isolate(follower.name)
    pauses = []
    replica.subscribe(PAUSED_TOPIC, pauses.append)
    leader.clock_jumps(jump_ms / 1000)
    await writer("SET", "k", "new")
    busy.cancel()
    return await reader("GET", "k"), len(pauses)


@pytest.mark.long
@pytest.mark.parametrize(
    ("settings", "jump_ms", "pauses"),
    [
        ({}, 68, 0),
        ({}, 72, 1),
        ({"CACHE_LEASE_MS": 100}, 68, 0),
        ({"CACHE_LEASE_DRIFT_PERCENT": 0}, 68, 0),
        ({"HEARTBEAT_MS": 250}, 118, 0),
        ({"HEARTBEAT_MS": 250}, 122, 1),
    ],
    ids=str,
)
def test_cut_off_follower_serves_no_old_value_after_a_jump_of_the_leaders_clock(settings, jump_ms, pauses):
    variables = {f"MUFAKAT_{name}": str(value) for name, value in {"REDIS_PORT": REDIS_PORT, **settings}.items()}
    with mufakat_world(seed=5, groups=("cache",), settings=variables) as world:
        world.until_all_serve()
        world.sleep(3)

        reply, noticed = world.run(read_after_jump(world, jump_ms))

        assert (str(reply).split()[0], noticed, world.failures) == ("LOADING", pauses, [])


@pytest.mark.long
@pytest.mark.parametrize("is_leader", [False, True])
def test_key_reported_missing_after_a_clock_jump_is_not_served_by_another_node(world, is_leader):
    leader = world.leader("cache")
    holder, follower = (node for node in world.nodes.values() if node is not leader)
    jumper = leader if is_leader else follower

    async def read_at_both():
        writer, first, second = await connect(leader), await connect(jumper), await connect(holder)
        await writer("SET", "k", "v")
        assert await second("GET", "k") == b"v"
        world.isolate(holder.name)
        writer.writer.write(said("DEL", "k"))
        await asyncio.sleep(0.08)  # The next heartbeat brings the commit to the follower.
        jumper.clock_jumps(60)
        return await first("GET", "k"), str(await second("GET", "k")).split()[0]

    assert world.run(read_at_both()) == (None, "LOADING")
