"""Tests that a simulated leader keeps nothing of its term that would delay the installation of a snapshot."""

import weakref

import pytest

from mufakat_server.services.protocols.redis.parts import local_redis
from tests.simulation.fixtures.cache_world import cache_group

pytestmark = pytest.mark.long


def test_long_write_leaves_no_reference_cycle():
    """The reservations refer to the state, and a restore waits for seconds while the old state is in use."""
    with cache_group() as group:
        assert group.redis("n1", ("EVAL", "return redis.call('SET', 'k', #redis.call('KEYS', '*'))", 0))
        reservations = weakref.ref(
            local_redis(group.world.nodes["n1"].context).runners.receiver._writer._reservations
        )

        group.post("n2", "/admin/transfer_leader", group="cache", to="n2")
        group.world.sleep(1)

        assert reservations() is None
