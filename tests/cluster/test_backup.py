"""Tests the commands that back up a running cluster and restore the backup into a new cluster."""

import re
import shutil
import socket
from pathlib import Path

import pytest

from mufakat_server.services.tools.launcher.commands.nodes import start_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import UpOptions, down, up
from mufakat_server.services.tools.launcher.errors import ClusterError, Conflict, UsageError
from mufakat_server.services.tools.launcher.recovery.backups import take_backup
from mufakat_server.services.tools.launcher.recovery.restoring import restore_cluster, restore_node
from tests.cluster.load import Clients
from tests.cluster.tools import GROUPS, NODES, Cluster, ask, call, cluster_in, replicas_agree, wait_until
from tests.services.backups import backup_in


def back_up(cluster: Cluster, folder: Path) -> list[Path]:
    files = [folder / f"{group}.backup" for group in GROUPS]
    for file in files:
        take_backup(cluster.surroundings, file.stem, file)
    return files


def restore(cluster: Cluster, files: list[Path]) -> None:
    for file in files:
        restore_cluster(cluster.surroundings.home, file, "combined")


@pytest.mark.cluster
@pytest.mark.long
def test_lost_group_is_restored_from_its_backup(combined, tmp_path):
    """All writes acknowledged before the backup are restored, and no fencing token is issued twice."""
    with Clients(combined.ports()) as clients:
        clients.wait_for(50)
    _, before = ask(combined.ports()[0], "/lock/acquire", {"key": "a", "client_id": "me"})
    files = back_up(combined, tmp_path)
    _, after = ask(combined.ports()[0], "/lock/acquire", {"key": "b", "client_id": "me"})
    check_refusals(combined, tmp_path / "lock.backup")

    with cluster_in(tmp_path / "other") as other:
        for file in files:
            restore_cluster(other.home, file, "combined")
        up(other, UpOptions("combined", "local", combined.port_offset))
        _, kept = ask(combined.ports()[1], "/lock/status?key=a")
        _, anew = ask(combined.ports()[2], "/lock/acquire", {"key": "b", "client_id": "you"})
        assert clients.missing(combined.ports()[0]) == []
        down(other, wipe=False)
        up(other, UpOptions())
        _, still = ask(combined.ports()[1], "/lock/status?key=a")

    assert kept["holders"][0]["token"] == before["token"] == still["holders"][0]["token"]
    assert anew["token"] > after["token"]


def check_refusals(cluster: Cluster, file: Path) -> None:
    """Checks that a failed backup keeps the old file, and that a restore never overwrites existing data."""
    before = file.read_bytes()
    with pytest.raises(UsageError, match="hosts the group 'locks'"):
        take_backup(cluster.surroundings, "locks", file)
    with pytest.raises(ClusterError, match="returned 400"):
        take_backup(cluster.surroundings, "locks", file, address=f"127.0.0.1:{cluster.ports()[0]}")
    with socket.socket() as silent, pytest.raises(ClusterError, match="No backup was written"):
        silent.bind(("127.0.0.1", 0))
        take_backup(cluster.surroundings, "lock", file, address=f"127.0.0.1:{silent.getsockname()[1]}")
    with pytest.raises(Conflict, match="A cluster is up"):
        restore_cluster(cluster.surroundings.home, file, "combined")
    down(cluster.surroundings, wipe=False)
    with pytest.raises(Conflict, match="only be restored into an empty cluster"):
        restore_cluster(cluster.surroundings.home, file, "combined")
    assert file.read_bytes() == before


@pytest.mark.cluster
@pytest.mark.nightly
def test_disk_of_an_earlier_restore_of_the_same_backup_is_rejected(combined, tmp_path):
    """The node reports only the affected group, and the other nodes keep serving it."""
    surroundings, files = combined.surroundings, back_up(combined, tmp_path)
    disk, old_disk = combined.data_dir("node3") / "queue", tmp_path / "old"
    down(surroundings, wipe=True)
    restore(combined, files)
    up(surroundings, UpOptions("combined", "local", combined.port_offset))
    assert ask(combined.port("node3"), "/queue/enq", {"value": 1})[1]["ok"]
    down(surroundings, wipe=False)
    shutil.move(disk, old_disk)
    shutil.rmtree(surroundings.home.root / "combined")

    restore(combined, files)
    shutil.rmtree(disk)
    shutil.move(old_disk, disk)
    start_nodes(surroundings, NODES)

    assert ask(combined.port("node1"), "/queue/enq", {"value": 2})[1]["ok"]
    refused = wait_until(lambda: not_ready(combined, "node3"))
    wait_until(lambda: replicas_agree(combined.ports(without="node3"), "queue"))
    assert list(refused) == ["queue"]
    assert refused["queue"].startswith("its data has a different group identity (r")
    assert "stop node3, move its folder of the group queue away and restart it" in refused["queue"]


def not_ready(cluster: Cluster, node: str) -> dict[str, str] | None:
    """Returns the node's reasons by group if `/readyz` and `/status` both report a wrong group identity."""
    (status, readiness), (_, told) = call(cluster.port(node), "/readyz"), call(cluster.port(node), "/status")
    same = status == 503 and readiness["reasons"] == told["not_ready"]
    return told["not_ready"] if same and "different group identity" in told["not_ready"].get("queue", "") else None


def test_single_node_can_be_restored_into_a_directory(tmp_path, capsys):
    file, cluster = backup_in(tmp_path, "lock"), "n1=127.0.0.1:8001,n2=127.0.0.1:8002"

    restore_node(file, tmp_path / "n1", cluster)
    told = re.search(r"with `--life (\S+)`", capsys.readouterr().out)
    with pytest.raises(Conflict, match=f"If no node has started since that restore, .* `--life {told[1]}`"):
        restore_node(file, tmp_path / "n1", cluster)
    with pytest.raises(UsageError, match="--cluster"):
        restore_node(file, tmp_path / "n2", "n1")
    restore_node(file, tmp_path / "n2", cluster, group_id=told[1])
    with pytest.raises(ClusterError, match="not the `--life` value of a restore of this backup"):
        restore_node(file, tmp_path / "n3", cluster, group_id="l1")

    snapshots = [path.read_bytes() for name in ("n1", "n2") for path in (tmp_path / name / "lock").glob("*.snapshot")]
    assert len(snapshots) == 2
    assert len(set(snapshots)) == 1
    (tmp_path / "n1" / "lock" / "INCARNATION").touch()
    with pytest.raises(Conflict, match=r"delete it first\.$"):
        restore_node(file, tmp_path / "n1", cluster)
