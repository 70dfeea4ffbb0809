"""Tests on simulated nodes that runs follow their `missed` policy after a shortage that stopped all queues."""

import pytest

from mufakat_server.services.base.node.space import guard
from mufakat_server.services.queue.local.leader import schedules
from mufakat_server.services.queue.local.sending import shortage
from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import call, leader_first
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS

pytestmark = pytest.mark.long
MIB = 1 << 20
POLICIES = ("none", "last", "all")


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(guard, "ROOM_BYTES_MIN", 20_000)
    monkeypatch.setattr(schedules, "MISSED_AFTER_MS", 14_000)
    with mufakat_world(seed=5, groups=("queue",), settings=FEW_HEARTBEATS) as world:
        world.until_all_serve()
        world.sleep(3)
        yield world
        assert world.failures == []


def short_disk(world):
    leader_first(world, "queue")[1].disk.free_bytes = 12 * MIB
    return world.heal


def scarce_memory(world):
    node = leader_first(world, "queue")[1]
    node.memory_limit_bytes, node.resident_bytes = 100 * MIB, 70 * MIB
    world.sleep(6)
    # The last send before a shortage may exceed the limit. This one also uses up the reserve of the other queues.
    call(world, "/queue/enq_batch", queue="backlog", messages=[{"payload": 1}] * 1_000)
    return lambda: call(world, "/queue/purge", queue="backlog")


def take_runs(world):
    return [call(world, "/queue/purge", queue=policy)["purged"] for policy in POLICIES]


@pytest.mark.parametrize("begin_shortage", [short_disk, scarce_memory])
@pytest.mark.parametrize(
    ("seconds", "expected"),
    [(32, [1, 1, 1]), (76, [0, 1, 2]), (92, [1, 1, 3])],
    ids=["one run is slightly late", "two runs are missed", "two runs are missed and one is slightly late"],
)
def test_runs_during_a_shortage_follow_their_policy(world, begin_shortage, seconds, expected):
    """The runs are due after 30, 60 and 90 s. The shortage ends after `seconds`."""
    for policy in POLICIES:
        call(world, "/queue/schedule", name=policy, queue=policy, every=30, payload=1, missed=policy)
    end_us = world.loop.now_us + seconds * 1_000_000
    end_shortage = begin_shortage(world)
    world.sleep((end_us - world.loop.now_us) / 1_000_000)
    context = world.leader("queue").context
    assert shortage(context, context.nodes["queue"]) is not None
    assert take_runs(world) == [0, 0, 0]

    end_shortage()
    world.sleep(12)

    assert expected == take_runs(world)
    world.sleep(30)
    assert take_runs(world) == [1, 1, 1]
