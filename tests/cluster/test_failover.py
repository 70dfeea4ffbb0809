"""Kills real nodes under load, and checks that no acknowledged write is lost and that writes resume soon.

The simulation tests in tests/simulation cover clients, leaders and followers under other faults.
"""

import time

import pytest

from mufakat_server.services.launcher.nodes import start_nodes
from mufakat_server.services.launcher.waiting import wait_ready
from tests.cluster.load import missing_lines, missing_messages, writers
from tests.cluster.tools import kill_process_of, wait_until

pytestmark = pytest.mark.cluster

#: Limit for the time from the kill to the next acknowledged write. It is generous to allow for busy hosts. `make
#: bench-failover` measures the typical time.
FIRST_WRITE_SECONDS_MAX = 10.0


def test_killing_the_leader_under_load_loses_no_acknowledged_write(combined):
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


def test_killing_and_restarting_all_nodes_loses_no_acknowledged_write(combined):
    with writers(combined.ports()) as done:
        wait_until(lambda: len(done.times) >= 50)
        for node in combined.backend.topology.nodes:
            kill_process_of(combined, node.id)

    start_nodes(combined.surroundings, ["node1", "node2", "node3"])
    wait_ready(combined.backend, combined.backend.topology.nodes, timeout_seconds=30)

    for port in combined.ports():
        assert missing_lines(port, done) == []
    assert missing_messages(combined.port("node2"), done) == set()
