"""Tests a rolling upgrade of real nodes, and that a downgrade is rejected (services/base/replicated/versions.py)."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.base.version import VERSION
from mufakat_server.services.tools.launcher.commands.nodes import start_nodes, stop_nodes
from mufakat_server.services.tools.launcher.commands.status import status_text
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.inspection.local_view import cluster_view_of
from mufakat_server.services.tools.launcher.recovery.repair import repair_node
from tests.cluster.tools import NODES, Cluster, ask, call, mark, node_folder, patched_cluster, reasons, wait_until
from tests.services.releases import NEXT

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A combined cluster that runs the current release."""
    with patched_cluster(tmp_path / "home", "next_release_node") as running:
        yield running


def upgrade(cluster: Cluster, node_id: str) -> None:
    stop_nodes(cluster.surroundings, [node_id])
    mark(cluster.surroundings, node_id, "next")
    cluster.start(node_id)


def versions(cluster: Cluster) -> set[int]:
    """Returns the active log versions of all groups on all nodes."""
    return {each["version"] for port in cluster.ports() for each in call(port, "/status")[1]["groups"].values()}


@pytest.mark.nightly
def test_new_operation_works_after_all_nodes_upgrade_and_downgrade_is_rejected(cluster):
    wait_until(lambda: versions(cluster) == {KNOWN})
    for node_id in NODES[:2]:
        upgrade(cluster, node_id)
        for each in NODES:
            assert ask(cluster.port(each), "/lock/acquire", {"key": f"{node_id} {each}", "client_id": "me"})[0] == 200
    assert versions(cluster) == {KNOWN}
    assert {call(port, "/status")[1]["groups"]["lock"]["known"] for port in cluster.ports()} == {KNOWN, NEXT}
    status, refused = call(cluster.port("node1"), "/lock/take", {"key": "k"})
    assert (status, refused["reason"]) == (503, "not_ready")
    assert refused["detail"] == "Some nodes of the group do not support this request yet; upgrade all of them first."
    shown = status_text(cluster.backend, cluster_view_of(cluster.backend))
    assert f"lock: the log stays at version {KNOWN} until all members support version {NEXT}; node3 " in shown

    upgrade(cluster, "node3")
    wait_until(lambda: versions(cluster) == {NEXT})
    assert [ask(cluster.port(node_id), "/lock/take", {"key": node_id})[0] for node_id in NODES] == [200] * 3

    stop_nodes(cluster.surroundings, ["node2"])
    (node_folder(cluster.surroundings, "node2") / "next").unlink()
    start_nodes(cluster.surroundings, ["node2"])
    downgraded = f"version {NEXT} of the group's log, and this release knows version {KNOWN}"
    wait_until(lambda: downgraded in reasons(cluster.port("node2")).get("lock", ""))
    refusal = "Nothing was changed. node2 runs a release that is too old for its data of `lock`"
    with pytest.raises(ClusterError, match=f"{refusal}.* Install release {re.escape(VERSION)} or a newer one"):
        repair_node(cluster.surroundings, "node2")
    assert not list(cluster.data_dir("node2").glob("*.damaged-*"))
    assert cluster_view_of(cluster.backend).find("node2").memberships["lock"] == "voter"
    assert ask(cluster.port("node1"), "/lock/take", {"key": "another"})[0] == 200

    upgrade(cluster, "node2")
    assert ask(cluster.port("node2"), "/lock/status?key=another")[1]["held"]
