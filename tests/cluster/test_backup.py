"""Tests the commands that back up a running cluster and restore the backup into a new cluster."""

import re
import shutil
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from mufakat_server.services.launcher.backups import take_backup
from mufakat_server.services.launcher.errors import ClusterError, Conflict, UsageError
from mufakat_server.services.launcher.home import UP
from mufakat_server.services.launcher.lifecycle import Request, down, up
from mufakat_server.services.launcher.processes import is_port_free
from mufakat_server.services.launcher.restoring import restore_cluster, restore_node
from tests.cluster.load import Acknowledged, missing_messages, writers
from tests.cluster.tools import Cluster, ask, call, cluster_in, free_port_offset, wait_until
from tests.services.backups import backup_in

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def written(cluster: Cluster) -> Acknowledged:
    with writers(cluster.ports()) as done:
        wait_until(lambda: len(done.times) >= 50)
    return done


def test_lost_group_is_restored_from_its_backup(combined, tmp_path):
    """All writes acknowledged before the backup are restored, and no fencing token is issued twice."""
    done = written(combined)
    _, before = ask(combined.ports()[0], "/lock/acquire", {"key": "a", "client_id": "me"})
    for group in ("queue", "lock"):
        take_backup(combined.surroundings, group, tmp_path / f"{group}.backup")
    _, after = ask(combined.ports()[0], "/lock/acquire", {"key": "b", "client_id": "me"})
    check_refusals(combined, tmp_path / "lock.backup")

    with cluster_in(tmp_path / "other") as surroundings:
        for group in ("queue", "lock"):
            restore_cluster(surroundings.home, tmp_path / f"{group}.backup", "combined")
        request = Request("combined", "local", free_port_offset("combined"))
        cluster = Cluster(surroundings, up(surroundings, request), request.port_offset)
        _, kept = ask(cluster.ports()[1], "/lock/status?key=a")
        _, anew = ask(cluster.ports()[2], "/lock/acquire", {"key": "b", "client_id": "you"})
        missing = missing_messages(cluster.ports()[0], done)
        down(surroundings, wipe=False)
        up(surroundings, request)
        _, still = ask(cluster.ports()[1], "/lock/status?key=a")

    assert kept["holders"][0]["token"] == before["token"] == still["holders"][0]["token"]
    assert anew["token"] > after["token"]
    assert missing == set()


def check_refusals(cluster: Cluster, file: Path) -> None:
    """Checks that a failed backup keeps the old file, and that a restore never overwrites existing data."""
    before = file.read_bytes()
    with pytest.raises(UsageError, match="hosts the group 'locks'"):
        take_backup(cluster.surroundings, "locks", file)
    with pytest.raises(ClusterError, match="answered 400"):
        take_backup(cluster.surroundings, "locks", file, address=f"127.0.0.1:{cluster.ports()[0]}")
    with socket.socket() as silent, pytest.raises(ClusterError, match="No backup was written"):
        silent.bind(("127.0.0.1", 0))
        take_backup(cluster.surroundings, "lock", file, address=f"127.0.0.1:{silent.getsockname()[1]}")
    with pytest.raises(Conflict, match="A cluster is up"):
        restore_cluster(cluster.surroundings.home, file, "combined")
    down(cluster.surroundings, wipe=False)
    with pytest.raises(Conflict, match="into an empty cluster only"):
        restore_cluster(cluster.surroundings.home, file, "combined")
    assert file.read_bytes() == before


def test_second_restore_reuses_no_numbers_and_rejects_an_old_disk(combined, tmp_path):
    """Tokens, message ids and versions differ between restores. A node with data of the first restore reports it."""
    surroundings = combined.surroundings
    files = {group: tmp_path / f"{group}.backup" for group in ("lock", "queue", "cache")}
    for group, file in files.items():
        take_backup(surroundings, group, file)
    request = Request("combined", "local", combined.port_offset)
    home = surroundings.home.root / "combined"
    numbers, old_disk = [], tmp_path / "old"
    down(surroundings, wipe=True)
    for life in (1, 2):
        for file in files.values():
            restore_cluster(surroundings.home, file, "combined")
        if life == 2:
            shutil.rmtree(home / "node3" / "data" / "queue")
            shutil.move(old_disk, home / "node3" / "data" / "queue")
            break
        up(surroundings, request)
        numbers.append(numbers_given(combined))
        down(surroundings, wipe=False)
        shutil.move(home / "node3" / "data" / "queue", old_disk)
        shutil.rmtree(home)

    # Avoid `up`, because it waits until all nodes are ready.
    surroundings.home.keep(replace(surroundings.home.cluster(), state=UP))
    surroundings.require_backend().start_all()
    numbers.append(numbers_given(combined))
    refused = wait_until(lambda: not_ready(combined, "node3"))
    sound = combined.ports(without="node3")
    wait_until(lambda: are_alike(sound, "queue"))

    for kind in numbers[0]:
        assert numbers[1][kind] > numbers[0][kind] + 100_000, kind
    assert list(refused) == ["queue"]
    assert refused["queue"].startswith("its data has a different group identity (r")
    assert "stop node3, move its folder of the group queue away and restart it" in refused["queue"]


def are_alike(ports: list[int], group: str) -> bool:
    """Returns True if all nodes have the same applied index and the same state hash."""
    states = [ask(port, f"/admin/hash?group={group}")[1] for port in ports]
    return len({(state["applied_index"], state["hash"]) for state in states}) == 1


def not_ready(cluster: Cluster, node: str) -> dict[str, str] | None:
    """Returns the node's reasons by group if `/readyz` and `/status` both report a wrong group identity."""
    try:
        (status, readiness), (_, told) = call(cluster.port(node), "/readyz"), call(cluster.port(node), "/status")
    except OSError:
        return None
    same = status == 503 and readiness["reasons"] == told["not_ready"]
    return told["not_ready"] if same and "different group identity" in told["not_ready"].get("queue", "") else None


def numbers_given(cluster: Cluster) -> dict[str, int]:
    """Waits for the first node, then returns a new token, message id, receipt and cache version."""
    port = cluster.ports()[0]
    wait_until(lambda: not is_port_free("127.0.0.1", port))
    _, locked = ask(port, "/lock/acquire", {"key": "twice", "client_id": "me"})
    _, sent = ask(port, "/queue/enq", {"key": "k", "value": 1, "queue": "twice"})
    _, received = ask(port, "/queue/deq", {"queue": "twice", "wait": 5})
    _, put = ask(port, "/cache/put", {"key": "twice", "val": 1})
    return {
        "token": locked["token"],
        "msg_id": int(sent["msg_id"]),
        "receipt": int(received["receipt"]),
        "version": put["version"],
    }


def test_single_node_can_be_restored_into_a_directory(tmp_path, capsys):
    file, cluster = backup_in(tmp_path, "lock"), "n1=127.0.0.1:8001,n2=127.0.0.1:8002"

    restore_node(file, tmp_path / "n1", cluster)
    with pytest.raises(Conflict):
        restore_node(file, tmp_path / "n1", cluster)
    with pytest.raises(UsageError, match="--cluster"):
        restore_node(file, tmp_path / "n2", "n1")
    told = re.search(r"with `--life (\S+)`", capsys.readouterr().out)
    restore_node(file, tmp_path / "n2", cluster, life=told[1])
    with pytest.raises(ClusterError, match="not the `--life` value of a restore of this backup"):
        restore_node(file, tmp_path / "n3", cluster, life="l1")

    snapshots = [path.read_bytes() for name in ("n1", "n2") for path in (tmp_path / name / "lock").glob("*.snapshot")]
    assert len(snapshots) == 2
    assert len(set(snapshots)) == 1
