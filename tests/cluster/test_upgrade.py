"""Tests a rolling upgrade of real nodes, and that a downgrade is rejected (services/replicated/versions.py)."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mufakat_server.services.launcher.cluster_view import cluster_view_of
from mufakat_server.services.launcher.nodes import start_nodes, stop_nodes
from mufakat_server.services.launcher.status import status_text
from mufakat_server.services.launcher.waiting import wait_ready
from mufakat_server.services.replicated.versions import KNOWN
from tests.cluster.tools import Cluster, ask, call, running_cluster, wait_until
from tests.services.releases import NEXT

pytestmark = [pytest.mark.cluster, pytest.mark.long]

NODES = ("node1", "node2", "node3")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A combined cluster that runs the current release."""
    command = (sys.executable, "-m", "tests.cluster.next_release_node")
    environ = {"PYTHONPATH": str(Path(__file__).parents[2])}
    with running_cluster(tmp_path / "home", environ, serve_command=command) as running:
        yield running


def install(cluster: Cluster, node_id: str, *, next: bool) -> None:
    """Restarts a node with the next release or with the current release."""
    topology = cluster.backend.topology
    marker = cluster.surroundings.home.node_folder(topology, topology.node(node_id)) / "next"
    stop_nodes(cluster.surroundings, [node_id])
    marker.touch() if next else marker.unlink()
    start_nodes(cluster.surroundings, [node_id])


def upgrade(cluster: Cluster, node_id: str) -> None:
    install(cluster, node_id, next=True)
    wait_ready(cluster.backend, [cluster.backend.topology.node(node_id)])


def lock(cluster: Cluster, node_id: str) -> dict[str, Any]:
    return call(cluster.port(node_id), "/status")[1]["groups"]["lock"]


def versions(cluster: Cluster) -> set[int]:
    """Returns the active log versions of all groups on all nodes."""
    answers = [call(cluster.port(node_id), "/status")[1] for node_id in NODES]
    return {standing["version"] for answer in answers for standing in answer["groups"].values()}


def test_new_operation_works_after_all_nodes_upgrade_and_downgrade_is_rejected(cluster):
    wait_until(lambda: versions(cluster) == {KNOWN})
    for node_id in NODES[:2]:
        upgrade(cluster, node_id)
        for each in NODES:
            assert ask(cluster.port(each), "/lock/acquire", {"key": f"{node_id} {each}", "client_id": "me"})[0] == 200
    mixed = versions(cluster), {lock(cluster, node_id)["known"] for node_id in NODES}
    refused = call(cluster.port("node1"), "/lock/take", {"key": "k"})
    shown = status_text(cluster.backend, cluster_view_of(cluster.backend))

    upgrade(cluster, "node3")
    wait_until(lambda: versions(cluster) == {NEXT})
    taken = [ask(cluster.port(node_id), "/lock/take", {"key": node_id}) for node_id in NODES]
    install(cluster, "node2", next=False)

    def reason() -> str:
        return call(cluster.port("node2"), "/readyz")[1].get("reasons", {}).get("lock", "")

    downgraded = wait_until(lambda: found if "this release knows" in (found := reason()) else "")
    others = ask(cluster.port("node1"), "/lock/take", {"key": "another"})
    upgrade(cluster, "node2")

    assert mixed == ({KNOWN}, {KNOWN, NEXT})
    assert (refused[0], refused[1]["reason"]) == (503, "not_ready")
    assert refused[1]["detail"] == "Not every node of the group knows this yet; upgrade all of them first."
    assert f"lock: the log stays at version {KNOWN} until all members know version {NEXT}; node3 " in shown
    assert [status for status, _ in taken] == [200] * 3
    assert f"version {NEXT} of the group's log, and this release knows version {KNOWN}" in downgraded
    assert others[0] == 200
    assert ask(cluster.port("node2"), "/lock/status?key=another")[1]["held"]
