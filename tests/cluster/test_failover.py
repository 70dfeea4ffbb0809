"""Kills real nodes under load, and checks that no acknowledged write is lost and that writes resume soon.

The simulation tests in tests/simulation cover clients, leaders and followers under other faults.
"""

import time

import pytest

from tests.cluster.load import Clients
from tests.cluster.tools import NODES, kill_process_of

pytestmark = pytest.mark.cluster

#: Limit for the time from the kill to the next acknowledged write. It is generous to allow for busy hosts.
#: `make demo` shows the typical time.
FIRST_WRITE_SECONDS_MAX = 10.0


def test_killing_the_leader_under_load_loses_no_acknowledged_write(shared):
    victim = shared.leader("cache")
    with Clients(shared.ports()) as clients:
        clients.wait_for(50)
        killed_s = time.monotonic()
        kill_process_of(shared, victim)
        # The response to the first write may have been sent before the kill.
        clients.wait_for(2)
        assert time.monotonic() - killed_s < FIRST_WRITE_SECONDS_MAX
        clients.wait_for(30)

    assert clients.missing(shared.ports(without=victim)[0]) == []


def test_killing_and_restarting_all_nodes_loses_no_acknowledged_write(shared):
    with Clients(shared.ports()) as clients:
        clients.wait_for(50)
        for node_id in NODES:
            kill_process_of(shared, node_id)

    shared.start(*NODES)

    for port in shared.ports():
        assert clients.missing(port) == []
