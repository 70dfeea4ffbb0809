"""Tests the recovery of real nodes from one disk after a majority of the disks is permanently lost."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from mufakat_server.services.cli.main import main
from mufakat_server.services.launcher.nodes import kill_nodes, start_nodes
from mufakat_server.services.launcher.waiting import wait_ready
from tests.cluster.load import missing_lines, missing_messages, writers
from tests.cluster.test_damaged_disks import data_folder, hashes_at_one_index, reasons, wait_on_disk
from tests.cluster.tools import Cluster, ask, call, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

GROUPS = ("lock", "queue", "cache")
NODES = ("node1", "node2", "node3")


def command(cluster: Cluster, *arguments: str) -> str:
    """Runs a `mufakat` command on the cluster, checks that it succeeds, and returns its output."""
    environ = {"MUFAKAT_HOME": str(cluster.surroundings.home.root)}
    result = CliRunner().invoke(main, arguments, env=environ, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def data_of(cluster: Cluster, node_id: str) -> Path:
    return data_folder(cluster, node_id, "lock").parent


def take_in(cluster: Cluster, node_id: str) -> None:
    """Starts a node with an empty disk, adds it as a member, and waits until it is ready."""
    start_nodes(cluster.surroundings, [node_id])
    command(cluster, "member", "add", node_id, f"127.0.0.1:{cluster.port(node_id)}")
    wait_ready(cluster.backend, [cluster.backend.topology.node(node_id)])


def test_cluster_recovers_all_data_from_the_last_of_three_disks(combined, tmp_path):
    """The survivor serves alone, accepts nodes with empty disks, and rejects a node that has its old data."""
    _, before = ask(combined.port("node1"), "/lock/acquire", {"key": "a", "client_id": "me"})
    with writers(combined.ports()) as done:
        wait_until(lambda: len(done.times) >= 50)
    for group in GROUPS:
        wait_on_disk(combined, "node1", group)
    kill_nodes(combined.surroundings, NODES)
    shutil.rmtree(data_of(combined, "node2"))
    shutil.move(data_of(combined, "node3"), tmp_path / "old")

    output = command(combined, "recover", str(data_of(combined, "node1")), "--yes")
    start_nodes(combined.surroundings, ["node1"])
    wait_ready(combined.backend, [combined.backend.topology.node("node1")])
    alone = combined.port("node1")
    _, kept = ask(alone, "/lock/status?key=a")
    _, after = ask(alone, "/lock/acquire", {"key": "b", "client_id": "you"})
    missing = missing_lines(alone, done), missing_messages(alone, done)

    take_in(combined, "node2")
    shutil.move(tmp_path / "old", data_of(combined, "node3"))
    start_nodes(combined.surroundings, ["node3"])
    refused = wait_until(
        lambda: {g: why for g, why in reasons(combined, "node3").items() if "different group identity" in why} or None
    )
    kill_nodes(combined.surroundings, ["node3"])
    shutil.rmtree(data_of(combined, "node3"))
    take_in(combined, "node3")
    alike = {group: len(set(hashes_at_one_index(combined, group))) for group in GROUPS}
    wait_until(lambda: all(call(alone, "/status")[1]["groups"][group]["voters"] == list(NODES) for group in GROUPS))

    assert "Next: start node1 alone" in output
    assert f"mufakat member add node2 127.0.0.1:{combined.port('node2')}\n" in output
    assert kept["holders"][0]["token"] == before["token"] < after["token"]
    assert missing == ([], set())
    assert set(refused) <= set(GROUPS)
    assert all("stop node3, move its folder" in why for why in refused.values())
    assert alike == dict.fromkeys(GROUPS, 1)
