"""Tests that a node tells its link about each forwarded write that it gives up. The link then discards lost data."""

from unittest.mock import patch

import pytest

from mufakat_server.raft.transport.client import PeerLink
from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import WITH_REDIS, post, redis

#: The settings of deployment.md for slow networks. The kernel then repeats lost data for longer than a request waits.
SLOW = {
    "MUFAKAT_HEARTBEAT_MS": "200",
    "MUFAKAT_ELECTION_TIMEOUT_MIN_MS": "3000",
    "MUFAKAT_ELECTION_TIMEOUT_MAX_MS": "6000",
}


@pytest.mark.long
@pytest.mark.parametrize("protocol", ["http", "redis"])
def test_link_to_the_leader_learns_of_a_write_that_has_failed(protocol):
    with mufakat_world(groups=("cache",), settings={**WITH_REDIS, **SLOW}) as world:
        leader = world.leader("cache").name
        follower = next(name for name in world.nodes if name != leader)
        world.run(redis(world, follower, "SET", "key", "first"))
        world.cut(follower, leader)

        with patch.object(PeerLink, "give_up", autospec=True) as give_up:
            if protocol == "http":
                world.run(post(world, follower, "/cache/put", key="key", val="lost"))
            else:
                with pytest.raises(EOFError):
                    world.run(redis(world, follower, "SET", "key", "lost"))

        assert [call.args[0].peer for call in give_up.call_args_list] == [leader]
