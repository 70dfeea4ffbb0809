"""Tests real nodes with corrupted or lost disks. For full disks, see `tests/raft/node/test_disk_faults.py`."""

import json
import shutil
from typing import Any

import pytest

from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes, start_nodes
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.node_client import NodeClient
from mufakat_server.services.tools.launcher.recovery.repair import repair_node
from tests.cluster.load import Clients
from tests.cluster.tools import (
    GROUPS,
    NODES,
    Cluster,
    ask,
    call,
    mufakat,
    reasons,
    replicas_agree,
    running_cluster,
    wait_until,
)
from tests.services.disks import damage_log
from tests.services.payload_disks import damage_payload, payload, sent, stored_in
from tests.services.tools.commands import restore

pytestmark = pytest.mark.cluster


def wait_on_disk(cluster: Cluster, node_id: str, group: str) -> None:
    """Waits until this node has all committed entries on disk. A commit only needs the disks of a majority."""

    def is_on_disk() -> bool:
        admission = call(cluster.port(node_id), "/status")[1]["groups"][group]
        return admission["durable_index"] >= admission["commit_index"]

    wait_until(is_on_disk)


@pytest.mark.long
def test_node_with_a_corrupt_log_stays_out_of_the_group_until_repaired(combined, monkeypatch):
    """Known bug 58: the node may have lost votes or entries, so it must not vote, lead or serve in that group.

    A repair moves the corrupt files aside, and the node catches up from its peers.
    """
    with pytest.raises(ClusterError, match="Nothing is damaged"):
        repair_node(combined.surroundings, "node1")
    with Clients(combined.ports()) as clients:
        clients.wait_for(50)
    victim = combined.leader("cache")
    port, folder = combined.port(victim), combined.data_dir(victim) / "cache"
    wait_on_disk(combined, victim, "cache")
    kill_nodes(combined.surroundings, [victim])
    damaged = damage_log(folder).read_bytes()

    started = mufakat(combined.surroundings.home, "start", victim)
    assert (started.exit_code, f"Data is damaged:\n  {victim}, cache:" in started.stderr) == (1, True)
    wait_until(lambda: set(reasons(port)) == {"cache"})
    reason = reasons(port)["cache"]
    status, refused = call(port, "/cache/put", {"key": "k", "val": 1})
    critical = [line for line in combined.log_records(victim) if line["level"] == "critical"]
    assert ".wal: damaged at byte" in reason and f"mufakat repair {victim}" in reason
    assert (status, refused["reason"]) == (503, "storage_failed")
    renewal = {"key": "k", "lease": 1, "lease_ttl": 5}
    for path, body in (("get", {"key": "k"}), ("mget", {"keys": ["k"]}), ("renew", renewal)):
        assert call(port, f"/cache/{path}", body)[1]["reason"] == "storage_failed"
    assert ask(port, "/lock/acquire", {"key": "a", "client_id": "me"})[0] == 200
    assert set(call(port, "/health")[1]["groups"]) == {"lock", "queue"}
    assert ".wal: damaged at byte" in critical[-1]["problem"] and "repair" in critical[-1]["advice"]

    # An interrupted repair can be run again, although the group has already re-added the node.
    real = NodeClient.ask

    def broken(client: NodeClient, path: str, *rest: Any, **options: Any) -> Any:
        if path == "/admin/repair":
            raise ClusterError("broken off")
        return real(client, path, *rest, **options)

    with monkeypatch.context() as patch:
        patch.setattr(NodeClient, "ask", broken)
        with pytest.raises(ClusterError, match="broken off"):
            repair_node(combined.surroundings, victim)
    assert not list(folder.parent.glob("cache.damaged-*"))
    repair_node(combined.surroundings, victim)

    aside = list(folder.parent.glob("cache.damaged-*"))
    assert [min(each.glob("*.wal")).read_bytes() for each in aside] == [damaged]
    assert victim in call(port, "/status")[1]["groups"]["cache"]["voters"]
    assert clients.missing(port) == []
    assert replicas_agree(combined.ports(), "cache")


@pytest.mark.nightly
def test_damaged_payloads_are_repaired_in_place_and_a_backup_restores_them(tmp_path):
    with running_cluster(tmp_path / "home", {"MUFAKAT_SNAPSHOT_BYTES": "100000"}) as cluster:
        home, port, folder = cluster.surroundings.home, cluster.port("node2"), cluster.data_dir("node2") / "queue"
        wait_until(lambda: call(port, "/status")[1]["groups"]["queue"]["version"] >= 14)
        messages = [{"payload": json.loads(payload(each, 10_000))} for each in range(1, 21)]
        assert ask(port, "/queue/enq_batch", {"queue": "q", "messages": messages})[0] == 200
        wait_until(lambda: "20 payloads" in mufakat(home, "wal", "verify", str(folder)).output)
        damage_payload(folder, 7)

        before = mufakat(home, "wal", "verify", str(folder))
        repaired = mufakat(home, "repair", "node2")
        after = mufakat(home, "wal", "verify", str(folder))
        taken = mufakat(home, "backup", "--group", "queue", str(tmp_path / "a.backup"))

    assert [each.exit_code for each in (before, repaired, after, taken)] == [1, 0, 0, 0]
    assert "node2 has restored 1 damaged payload from the other nodes" in repaired.output
    assert not list(folder.parent.glob("queue.*"))
    restored = restore(tmp_path / "a.backup", tmp_path / "new")
    assert stored_in(restored) == sent(range(1, 21), 10_000)


@pytest.mark.nightly
def test_repair_is_rejected_without_a_majority_of_healthy_voters(combined):
    """The damaged node may have the only copy of some entries. Only an operator may decide to discard them."""
    assert ask(combined.port("node1"), "/lock/acquire", {"key": "a", "client_id": "me"})[1]["ok"] is True
    wait_on_disk(combined, "node1", "lock")
    kill_nodes(combined.surroundings, ["node1", "node2"])
    damage_log(combined.data_dir("node1") / "lock")
    wait_until(lambda: "lock" in reasons(combined.port("node3")))

    with pytest.raises(ClusterError, match=r"Only 0 of the 3 voters of lock .* The repair needs 2,"):
        repair_node(combined.surroundings, "node1")

    assert list(combined.data_dir("node1").glob("lock/*.wal"))


def add_empty_node(cluster: Cluster, node_id: str) -> None:
    """Starts a node with an empty disk, adds it as a member, and waits until it is ready."""
    assert mufakat(cluster.surroundings.home, "start", "--allow-unready", node_id).exit_code == 0
    added = mufakat(cluster.surroundings.home, "member", "add", node_id, f"127.0.0.1:{cluster.port(node_id)}")
    assert added.exit_code == 0, added.output
    cluster.start(node_id)


@pytest.mark.nightly
def test_cluster_recovers_all_data_from_the_last_of_three_disks(combined, tmp_path):
    """The survivor serves alone, accepts nodes with empty disks, and rejects a node that has its old data."""
    alone, second, third = combined.ports()
    _, before = ask(alone, "/lock/acquire", {"key": "a", "client_id": "me"})
    with Clients(combined.ports()) as clients:
        clients.wait_for(50)
    for group in GROUPS:
        wait_on_disk(combined, "node1", group)
    kill_nodes(combined.surroundings, NODES)
    shutil.rmtree(combined.data_dir("node2"))
    shutil.move(combined.data_dir("node3"), tmp_path / "old")

    told = mufakat(combined.surroundings.home, "recover", str(combined.data_dir("node1")), "--yes")
    assert told.exit_code == 0 and "Next: start node1 alone" in told.output
    assert f"mufakat member add node2 127.0.0.1:{second}\n" in told.output
    combined.start("node1")
    _, kept = ask(alone, "/lock/status?key=a")
    _, after = ask(alone, "/lock/acquire", {"key": "b", "client_id": "you"})
    assert kept["holders"][0]["token"] == before["token"] < after["token"]
    assert clients.missing(alone) == []

    add_empty_node(combined, "node2")
    shutil.move(tmp_path / "old", combined.data_dir("node3"))
    start_nodes(combined.surroundings, ["node3"])
    refused = wait_until(lambda: [why for why in reasons(third).values() if "different group identity" in why])
    assert all("stop node3, move its folder" in why for why in refused)

    kill_nodes(combined.surroundings, ["node3"])
    shutil.rmtree(combined.data_dir("node3"))
    add_empty_node(combined, "node3")
    assert all(replicas_agree(combined.ports(), group) for group in GROUPS)
    wait_until(lambda: all(call(alone, "/status")[1]["groups"][group]["voters"] == list(NODES) for group in GROUPS))
