"""Tests the setting that gives a new cluster its eviction policy, with simulated nodes."""

import pytest

from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import WITH_REDIS, call, redis, restart


@pytest.mark.nightly
def test_setting_applies_to_a_new_cluster_but_does_not_undo_a_later_choice():
    policies = []
    settings = {"MUFAKAT_CACHE_INITIAL_EVICTION": "noeviction", **WITH_REDIS}
    with mufakat_world(groups=("cache",), settings=settings) as world:
        for _ in range(2):
            for node in world.nodes.values():
                restart(world, node)
            policies.append(world.run(redis(world, "n1", "CONFIG", "GET", "maxmemory-policy"))[1])
            call(world, "/cache/set_eviction", policy="volatile-first")

    assert policies == [b"noeviction", b"volatile-first"]
