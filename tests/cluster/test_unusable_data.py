"""Tests the commands with nodes whose data is too new or damaged. `test_upgrade.py` uses real nodes."""

import pytest

from mufakat_server.services.tools.launcher.commands.nodes import start_nodes, stop_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import up
from mufakat_server.services.tools.launcher.errors import ClusterError
from tests.cluster.tools import NODES, mark, mufakat

pytestmark = [pytest.mark.cluster, pytest.mark.long]

ADVICE = "The data needs no repair. Install a release that supports log version 9, then restart"


def test_start_status_and_repair_name_the_release_for_a_node_of_34a1b20(stubs, capsys):
    """That release reports the data as damaged, and would move it aside if the command asked for it."""
    stop_nodes(stubs, ["node2"])
    mark(stubs, "node2", "too_new")
    start_nodes(stubs, ["node2"])

    status, repair = mufakat(stubs.home, "status"), mufakat(stubs.home, "repair", "node2")

    told = (
        f"node2 runs a release that is too old for its data of `lock`, `queue`, `cache`. {ADVICE} the node. "
        "The other nodes run stub.\n"
    )
    assert (repair.exit_code, repair.output) == (1, f"Nothing was changed. {told}")
    assert told in capsys.readouterr().out
    assert told in status.output and "does not serve the group" not in status.output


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
