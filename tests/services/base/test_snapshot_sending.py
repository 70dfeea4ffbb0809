"""Tests that a follower behind the compacted log receives a snapshot, even if it fails during the transfer."""

import pytest

from mufakat_server.raft.core.progress import ProgressState
from mufakat_server.services.simulation.world import mufakat_world
from tests.services.simulated_requests import ask
from tests.simulation.harness.plan import SMALL_SNAPSHOTS

pytestmark = pytest.mark.long


def test_a_follower_that_loses_power_during_the_transfer_catches_up_quickly():
    """The reply never arrives. The leader must retry before the long timeout that it allows for slow disks."""
    with mufakat_world(seed=1, groups=("lock",), settings=SMALL_SNAPSHOTS) as world:
        leader = world.leader("lock")
        assert leader is not None and leader.context is not None
        core = leader.context.nodes["lock"].core
        behind = next(node for node in world.nodes.values() if node is not leader)
        world.until(lambda: core.configuration.incarnation_of(behind.name), 10, "its incarnation is known")
        behind.kill()
        for number in range(50):
            ask(world, "/lock/acquire", at=leader.name, key=f"k{number}", client_id="me")
        world.until(lambda: core.log.first_index > 10, 10, "the log is compacted")
        behind.disk.delay_s = (0.02, 0.02)
        behind.start()
        world.until(lambda: core.progress[behind.name].state is ProgressState.SNAPSHOT, 10, "it is sent a snapshot")

        world.sleep(0.02)  # the follower is now writing the snapshot to disk
        behind.power_off()
        behind.heal()

        world.until(lambda: core.progress[behind.name].match_index >= 50, 8, "it has the snapshot")
