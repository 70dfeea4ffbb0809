"""Real nodes that are killed under load: nothing that was acknowledged is lost, and the others go on soon.

(What clients, leaders and followers do in all kinds of faults is shown in a simulated world: tests/simulation.)
"""

import time

import pytest

from mufakat_server.services.launcher.nodes import start_nodes
from mufakat_server.services.launcher.waiting import wait_ready
from tests.cluster.load import missing_lines, missing_messages, writers
from tests.cluster.tools import kill_process_of, wait_until

pytestmark = pytest.mark.cluster

#: From the kill to the first write without the old leader. Generous, for busy machines; what is usual is measured by
#: `make bench-failover`.
FIRST_WRITE_SECONDS_MAX = 10.0


def test_a_leader_killed_under_load_loses_no_acknowledged_write(combined):
    """An `ok` means that a majority has it on disk, whoever dies next."""
    victim = combined.leader("cache")
    with writers(combined.ports()) as done:
        wait_until(lambda: len(done.times) >= 50)
        killed_s = time.monotonic()
        kill_process_of(combined, victim)
        before = len(done.times)
        wait_until(lambda: len(done.times) >= before + 50)

    survivor = combined.ports(without=victim)[0]
    assert done.times[before] - killed_s < FIRST_WRITE_SECONDS_MAX
    assert missing_lines(survivor, done) == []
    assert missing_messages(survivor, done) == set()


def test_all_nodes_killed_at_once_and_started_again_lose_nothing(combined):
    """What is on the disks is enough; no node has to have survived."""
    with writers(combined.ports()) as done:
        wait_until(lambda: len(done.times) >= 50)
        for node in combined.backend.topology.nodes:
            kill_process_of(combined, node.id)

    start_nodes(combined.surroundings, ["node1", "node2", "node3"])
    wait_ready(combined.backend, combined.backend.topology.nodes, timeout_seconds=30)

    for port in combined.ports():
        assert missing_lines(port, done) == []
    assert missing_messages(combined.port("node2"), done) == set()
