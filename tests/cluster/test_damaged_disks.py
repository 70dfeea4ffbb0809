"""Tests real nodes with failing or corrupted disks. For full disks, see `tests/node/test_disk_faults.py`."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from mufakat_server.services.launcher.calls import Calls
from mufakat_server.services.launcher.errors import ClusterError
from mufakat_server.services.launcher.nodes import kill_nodes, start_nodes
from mufakat_server.services.launcher.repair import repair_node
from mufakat_server.services.launcher.topology import Node
from mufakat_server.services.launcher.waiting import wait_ready
from tests.cluster.load import missing_lines, missing_messages, writers
from tests.cluster.tools import Cluster, ask, call, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def log_lines(cluster: Cluster, node_id: str) -> list[dict[str, Any]]:
    """Returns the decoded JSON records among the last 200 lines of the node's log."""
    lines = cluster.backend.log_tail(cluster.backend.topology.node(node_id), 200)
    return [json.loads(line) for line in lines if line.startswith("{")]


def data_folder(cluster: Cluster, node_id: str, group: str) -> Path:
    topology = cluster.backend.topology
    return cluster.surroundings.home.node_folder(topology, topology.node(node_id)) / "data" / group


def wait_on_disk(cluster: Cluster, node_id: str, group: str) -> None:
    """Waits until this node has all committed entries on disk. A commit only needs the disks of a majority."""

    def is_on_disk() -> bool:
        standing = call(cluster.port(node_id), "/status")[1]["groups"][group]
        return standing["durable_index"] >= standing["commit_index"]

    wait_until(is_on_disk)


def damage_log(folder: Path) -> None:
    """Flips a bit in an early entry of the oldest segment. Intact entries follow, so this is not a torn write."""
    segment = min(folder.glob("*.wal"))
    content = bytearray(segment.read_bytes())
    at = content.index(b"MR", 150)
    assert content.find(b"MR", at + 2) > 0, "what is damaged at the end would be taken for torn"
    content[at + 30] ^= 1
    segment.write_bytes(content)


def reasons(cluster: Cluster, node_id: str) -> dict[str, str]:
    status, answer = call(cluster.port(node_id), "/readyz")
    return answer["reasons"] if status == 503 else {}


def test_failed_sync_exits_with_a_clear_error_and_restart_recovers(tmp_path):
    """The last log record names the error and the remedy. No acknowledged write is lost."""
    command = (sys.executable, "-m", "tests.cluster.faulty_node")
    environ = {"PYTHONPATH": str(Path(__file__).parents[2])}
    with running_cluster(tmp_path / "home", environ, serve_command=command) as cluster:
        victim = cluster.leader("cache")
        broken = data_folder(cluster, victim, "cache").parents[1] / "broken"
        with writers(cluster.ports()) as done:
            wait_until(lambda: len(done.times) >= 30)
            broken.touch()
            wait_until(lambda: not cluster.backend.processes()[victim].is_running)
            before = len(done.times)
            wait_until(lambda: len(done.times) >= before + 30)
        last = log_lines(cluster, victim)[-1]
        broken.unlink()
        start_nodes(cluster.surroundings, [victim])
        wait_ready(cluster.backend, [cluster.backend.topology.node(victim)])

        assert "Input/output error" in last["error"]
        assert "start the node again" in last["advice"]
        assert missing_lines(cluster.port(victim), done) == []
        assert missing_messages(cluster.port(victim), done) == set()


def test_node_with_a_corrupt_log_stays_out_of_the_group_until_repaired(combined, monkeypatch):
    """Known bug 58: the node may have lost votes or entries, so it must not vote, lead or serve in that group.

    A repair moves the corrupt files aside, and the node catches up from its peers.
    """
    with pytest.raises(ClusterError, match="Nothing is damaged"):
        repair_node(combined.surroundings, "node1")
    with writers(combined.ports()) as done:
        wait_until(lambda: len(done.times) >= 50)
    victim = combined.leader("cache")
    port, folder = combined.port(victim), data_folder(combined, victim, "cache")
    wait_on_disk(combined, victim, "cache")
    kill_nodes(combined.surroundings, [victim])
    damage_log(folder)
    damaged = min(folder.glob("*.wal")).read_bytes()

    start_nodes(combined.surroundings, [victim])
    wait_until(lambda: set(reasons(combined, victim)) == {"cache"})
    reason = reasons(combined, victim)["cache"]
    status, refused = call(port, "/cache/put", {"key": "k", "val": 1})
    critical = [line for line in log_lines(combined, victim) if line["level"] == "critical"]
    assert ".wal: damaged at byte" in reason and f"mufakat repair {victim}" in reason
    assert (status, refused["reason"]) == (503, "storage_failed")
    assert ask(port, "/lock/acquire", {"key": "a", "client_id": "me"})[0] == 200
    assert set(call(port, "/health")[1]["groups"]) == {"lock", "queue"}
    assert ".wal: damaged at byte" in critical[-1]["problem"] and "repair" in critical[-1]["advice"]

    # An interrupted repair can be run again, although the group has already re-added the node.
    real = Calls.ask

    def broken(calls: Calls, node: Node, path: str, *rest: Any) -> Any:
        if path == "/admin/repair":
            raise ClusterError("broken off")
        return real(calls, node, path, *rest)

    with monkeypatch.context() as patch:
        patch.setattr(Calls, "ask", broken)
        with pytest.raises(ClusterError, match="broken off"):
            repair_node(combined.surroundings, victim)
    assert not list(folder.parent.glob("cache.damaged-*"))
    repair_node(combined.surroundings, victim)

    aside = list(folder.parent.glob("cache.damaged-*"))
    assert [min(each.glob("*.wal")).read_bytes() for each in aside] == [damaged]
    assert victim in call(port, "/status")[1]["groups"]["cache"]["voters"]
    assert missing_lines(port, done) == []
    assert len(set(hashes_at_one_index(combined, "cache"))) == 1


def test_repair_is_rejected_without_a_majority_of_healthy_voters(combined):
    """The damaged node may have the only copy of some entries. Only an operator may decide to discard them."""
    assert ask(combined.port("node1"), "/lock/acquire", {"key": "a", "client_id": "me"})[1]["ok"] is True
    wait_on_disk(combined, "node1", "lock")
    kill_nodes(combined.surroundings, ["node1", "node2"])
    damage_log(data_folder(combined, "node1", "lock"))
    wait_until(lambda: "lock" in reasons(combined, "node3"))

    with pytest.raises(ClusterError, match=r"Only 0 of the 3 voters of lock .* and 2 are needed"):
        repair_node(combined.surroundings, "node1")

    assert list(data_folder(combined, "node1", "lock").glob("*.wal"))


def hashes_at_one_index(cluster: Cluster, group: str) -> list[str]:
    """Waits until all nodes have the same applied index, and returns their state hashes."""

    def told() -> list[str]:
        answers = [ask(port, f"/admin/hash?group={group}")[1] for port in cluster.ports()]
        is_one_index = len({answer["applied_index"] for answer in answers}) == 1
        return [answer["hash"] for answer in answers] if is_one_index else []

    return wait_until(told)
