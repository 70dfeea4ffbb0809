"""Tests the removal of a lock request that reaches the leader after its node has restarted."""

import pytest

from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.simulation.world import mufakat_world


@pytest.mark.parametrize("leads", [True, False])
def test_a_node_removes_a_late_request_of_its_earlier_boot(leads):
    with mufakat_world(seed=1, groups=("lock",)) as world:
        world.sleep(5)
        leader = world.leader("lock")
        node = next(each for each in world.nodes.values() if (each is leader) == leads)
        replica, seen = leader.context.nodes["lock"], set()

        async def wait_in_both_boots():
            await propose(replica, Acquire("k", "holder"))
            for boot in (node.context.boot, "earlier"):
                await propose(replica, Acquire("k", boot, wait_ms=60_000, waiter=boot, node=node.name, boot=boot))
            seen.update(replica.machine.inner.boots)

        leader.process.start(wait_in_both_boots(), "wait")
        world.sleep(1)

        assert (node.name, "earlier") in seen
        assert [*replica.machine.inner.boots] == [(node.name, node.context.boot)]
