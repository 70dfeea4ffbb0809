"""Tests membership changes and lost disks on real nodes, through the CLI and over HTTP."""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from mufakat_server.raft.storage.cluster import load_cluster_id
from mufakat_server.services.server.process_file import probe_lock
from mufakat_server.services.tools.launcher.access import call as ask_once
from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes, stop_nodes
from mufakat_server.services.tools.launcher.commands.status import state_of
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext, UpOptions, down, up
from mufakat_server.services.tools.launcher.inspection import waiting
from mufakat_server.services.tools.launcher.inspection.local_view import LocalNode, cluster_view_of
from tests.cluster.tools import GROUPS, Cluster, ask, call, mufakat, reasons, start_node, wait_until

pytestmark = pytest.mark.cluster


def members(port: int) -> dict[str, str]:
    """Returns the role of each member of the lock group, by node id."""
    _, answer = call(port, "/admin/members?group=lock")
    return {member["id"]: member["role"] for member in answer["groups"]["lock"]["members"]}


def change(port: int, **body: dict[str, str]) -> tuple[int, Any]:
    return ask(port, "/admin/members", body, timeout_seconds=30)


def is_bound(port: int, node_id: str) -> bool:
    """Returns True if every group knows the node's data directory. Until then, a wipe is not detected."""
    _, answer = call(port, "/admin/members")
    listed = [member for group in answer["groups"].values() for member in group["members"]]
    return all(member["bound"] for member in listed if member["id"] == node_id)


def wait_says(port: int, text: str) -> None:
    """Waits until the node gives `text` as a reason why it is not ready."""
    wait_until(lambda: text in " ".join(reasons(port).values()), what=text)


@contextmanager
def newcomer(cluster: Cluster, port: int) -> Iterator[None]:
    """Runs a fourth node in the way an operator would: `mufakat serve` with MUFAKAT_JOIN."""
    home = cluster.surroundings.home
    nodes = {node.id: node.client_port for node in cluster.backend.topology.nodes} | {"node4": port}
    listed = ",".join(f"{id}=127.0.0.1:{number}" for id, number in nodes.items())
    secret, folder = home.cluster_secret({}), home.root / "node4"
    node = start_node(port, node_id="node4", join="true", cluster=listed, cluster_secret=secret, data_dir=folder)
    try:
        wait_until(lambda: ask_once(("127.0.0.1", port), "/livez")[0] == 200)
        yield
    finally:
        node.kill()


@pytest.mark.long
def test_wiped_node_stays_inactive_until_it_is_removed_and_added_again(combined, monkeypatch):
    """`/readyz` names the command that the operator must run (known bug 63)."""
    leader, home = combined.leader("lock"), combined.surroundings.home
    wiped = next(node.id for node in combined.backend.topology.nodes if node.id != leader)
    port = combined.port(wiped)
    wait_until(lambda: is_bound(combined.port(leader), wiped))
    # Invalid requests change nothing.
    assert [400, 400] == [
        change(port, add={"id": "node4", "address": "here"})[0],
        change(port, remove={"id": "a;b"})[0],
    ]
    status, answer = change(port, add={"id": wiped, "address": f"127.0.0.1:{combined.port(leader)}"})
    assert (status, answer["reason"]) == (409, "membership_refused")
    assert mufakat(home, "member", "remove", "node9").exit_code == 1
    kill_nodes(combined.surroundings, [wiped])
    shutil.rmtree(home.root / "combined" / wiped / "data")
    monkeypatch.setattr(waiting, "BLOCKED_SECONDS_MAX", 0)
    assert mufakat(home, "start", "--allow-unready", wiped).exit_code == 0
    wait_says(port, f"`mufakat member remove {wiped}`")

    started = mufakat(home, "start", wiped)
    assert (started.exit_code, f"{wiped} is not ready: its data directory is not" in started.stderr) == (1, True)
    assert "--allow-unready" in started.stderr
    health = call(port, "/health")[1]
    assert {each["term"] for each in health["groups"].values()} == {0}

    assert mufakat(home, "member", "remove", wiped).exit_code == 0
    wait_says(port, "not a member of the group")
    assert mufakat(home, "start", wiped).exit_code == 1
    assert mufakat(home, "member", "add", wiped, f"127.0.0.1:{port}").exit_code == 0

    wait_until(lambda: not reasons(port))
    assert mufakat(home, "start", wiped).exit_code == 0
    wait_until(lambda: all(members(each).get(wiped) == "voter" for each in combined.ports()))
    assert mufakat(home, "member", "list", "--group", "lock").output.count("voter") == 3


@pytest.mark.nightly
def test_added_node_is_managed_like_the_original_nodes(combined, capsys):
    """`member add` starts the node, `down` stops it and `up` restarts it. `up` does not wait for a removed node."""
    surroundings, home = combined.surroundings, combined.surroundings.home
    request = UpOptions("combined", "local", combined.port_offset)

    told = mufakat(home, "member", "add", "node4")
    assert told.exit_code == 0, told.output
    port = max(combined.ports()) + 1
    everywhere = {group: "voter" for group in GROUPS}
    wait_until(lambda: seat(surroundings, "node4").memberships == everywhere)
    kill_nodes(surroundings, ["node1"])
    assert mufakat(home, "member", "remove", "node1").exit_code == 0
    assert state_of(seat(surroundings, "node4")) == "running"

    down(surroundings, wipe=False)
    assert not any(probe_lock(folder).is_held for folder in home.data_folders())
    up(surroundings, request)

    assert seat(surroundings, "node1").is_removed
    assert "All 3 nodes are ready" in capsys.readouterr().out
    stop_nodes(surroundings, ["node1"])
    up(surroundings, request)
    told = capsys.readouterr().out
    assert "The cluster is already up" in told
    assert "All 3 nodes are ready" in told
    assert seat(surroundings, "node4").memberships == everywhere
    assert ask(port, "/lock/acquire", {"key": "A", "client_id": "ana"})[1]["ok"] is True
    assert "was removed and stopped" in mufakat(home, "member", "remove", "node4").output
    assert home.require_cluster().added_here() == ()


@pytest.mark.nightly
def test_manually_started_member_is_found_and_stopped(combined):
    """The operator chose the node's data directory, so the commands must discover it."""
    surroundings, port = combined.surroundings, max(combined.ports()) + 1
    home = surroundings.home
    with newcomer(combined, port):
        wait_says(port, "not a member of the group")
        mistaken = mufakat(home, "member", "add", "node5", f"127.0.0.1:{port}").output
        assert f"responds at 127.0.0.1:{port} instead of node5." in mistaken
        assert mufakat(home, "member", "remove", "node5").exit_code == 0
        assert mufakat(home, "member", "add", "node4", f"127.0.0.1:{port}").exit_code == 0
        wait_until(lambda: set(seat(surroundings, "node4").memberships.values()) == {"voter"})
        # The node learns the cluster id from its leader and stores it.
        cluster, data_dir = home.require_cluster(), home.root / "node4"
        wait_until(lambda: load_cluster_id(data_dir) == cluster.id)
        assert [node.data_dir for node in cluster.added_here()] == [str(data_dir)]
        assert seat(surroundings, "node4").process.pid == probe_lock(data_dir).record.pid

        down(surroundings, wipe=False)

        assert not probe_lock(data_dir).is_held


def seat(surroundings: LauncherContext, node_id: str) -> LocalNode:
    found = cluster_view_of(surroundings.require_backend()).find(node_id)
    assert found is not None
    return found
