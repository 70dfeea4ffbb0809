"""Tests the commands with nodes that cannot become ready. `test_upgrade.py` uses real nodes."""

from dataclasses import replace

import pytest

from mufakat_server.services.tools.launcher.commands.nodes import start_nodes, start_until_ready, stop_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import up
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.inspection import waiting
from tests.cluster.tools import NODES, mark, mufakat

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ADVICE = "The data needs no repair. Install a release that supports log version 9, then restart"


def test_start_status_and_repair_name_the_release_that_the_data_needs(stubs):
    stop_nodes(stubs, ["node2"])
    mark(stubs, "node2", "too_new")
    with pytest.raises(ClusterError) as start:
        start_until_ready(stubs, ["node2"])

    status, repair = mufakat(stubs.home, "status"), mufakat(stubs.home, "repair", "node2")

    told = (
        f"node2 runs a release that is too old for its data of `lock`, `queue`, `cache`. {ADVICE} the node. "
        "The other nodes run stub.\n"
    )
    assert (repair.exit_code, repair.output) == (1, f"Nothing was changed. {told}")
    assert f"{start.value}\n" == told
    assert told in status.output and "does not serve the group" not in status.output


def test_start_fails_if_the_node_stays_unready(stubs):
    stop_nodes(stubs, ["node2"])
    mark(stubs, "node2", "unready")
    start_nodes(stubs, ["node2"])

    with pytest.raises(ClusterError, match=r"node2 \(lock: no leader is known\)"):
        start_until_ready(replace(stubs, timeout_seconds=1), ["node2"])
    assert mufakat(stubs.home, "start", "node2", "--allow-unready").exit_code == 0


def test_start_without_a_majority_fails_early_and_names_the_other_nodes(stubs, monkeypatch):
    monkeypatch.setattr(waiting, "BLOCKED_SECONDS_MAX", 0)
    stop_nodes(stubs, NODES, is_forced=True)
    mark(stubs, "node1", "unready")

    with pytest.raises(ClusterError, match=r"without a majority\. node2 is stopped; `mufakat start node2` starts it"):
        start_until_ready(stubs, ["node1"])


def test_up_fails_without_waiting_if_all_nodes_are_too_old(surroundings, request_combined):
    for node_id in NODES:
        mark(surroundings, node_id, "too_new")

    with pytest.raises(ClusterError) as raised:
        up(surroundings, request_combined)

    assert str(raised.value) == (
        "node1, node2, node3 run a release that is too old for their data of `lock`, `queue`, `cache`. "
        f"{ADVICE} these nodes."
    )


def test_up_fails_without_waiting_for_a_damaged_node(surroundings, request_combined):
    mark(surroundings, "node2", "damaged")

    with pytest.raises(ClusterError, match=r"^Data is damaged:\n  node2, queue: a checksum is wrong\n.*doctor"):
        up(surroundings, request_combined)
