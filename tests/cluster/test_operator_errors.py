"""Tests that operator mistakes and accidents are harmless or produce a short error message.

The commands must find every running node of their cluster, and must never act on a node of another cluster. All
tests except the last two use stub nodes. A command that a test interrupts runs in a subprocess.
"""

import errno
import os
import shutil
import signal
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from mufakat_server.raft.storage.cluster import save_cluster_id
from mufakat_server.services.server.process_file import probe_lock
from mufakat_server.services.tools.launcher import access, home
from mufakat_server.services.tools.launcher.commands.configuring import set_settings
from mufakat_server.services.tools.launcher.commands.members import Target, add_member
from mufakat_server.services.tools.launcher.commands.nodes import kill_leader, kill_nodes, start_nodes, stop_nodes
from mufakat_server.services.tools.launcher.commands.status import status_text
from mufakat_server.services.tools.launcher.commands.up_and_down import UpOptions, down, up
from mufakat_server.services.tools.launcher.errors import ClusterError, Conflict, UsageError, format_os_error
from mufakat_server.services.tools.launcher.home import STARTING, UP, Home, Record, new_cluster
from mufakat_server.services.tools.launcher.inspection import waiting
from mufakat_server.services.tools.launcher.inspection.local_view import cluster_view_of
from mufakat_server.services.tools.launcher.processes import is_port_free
from mufakat_server.services.tools.launcher.topology import Node
from tests.cluster.tools import (
    NODES,
    STUB,
    ask,
    call,
    cluster_in,
    free_port_offset,
    mark,
    mufakat,
    node_folder,
    running,
    states,
    wait_until,
)

#: A script that runs `up` with stub nodes and sends a signal to itself. Arguments: the home directory, the port
#: offset, the number of nodes to start before the signal, the signal number, and the path of the stub.
CUT_OFF = """
import os, sys
from pathlib import Path
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext, UpOptions, up
from mufakat_server.services.tools.launcher.backends.local import LocalBackend

home, offset, after, number, stub = Path(sys.argv[1]), *map(int, sys.argv[2:5]), sys.argv[5]
real, started = LocalBackend.start, []

def start(self, node):
    real(self, node)
    started.append(node)
    if len(started) == after:
        os.kill(os.getpid(), number)

LocalBackend.start = start
environ = {"PATH": "/usr/bin:/bin"}
command = (sys.executable, stub)
surroundings = LauncherContext(Home(home), environ, detect=lambda: "test", serve_command=command)
up(surroundings, UpOptions("combined", "local", offset))
"""

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def cut_off(surroundings, request: UpOptions, after: int, number: signal.Signals) -> None:
    """Runs an `up` that is ended by a signal when it has started `after` nodes."""
    arguments = (surroundings.home.root, request.port_offset, after, number.value, STUB[1])
    command = [sys.executable, "-c", CUT_OFF, *map(str, arguments)]
    assert subprocess.run(command, stderr=subprocess.DEVNULL, check=False).returncode != 0


# Interrupted commands and lost cluster records


@pytest.mark.nightly
@pytest.mark.parametrize(("after", "number"), [(1, signal.SIGKILL), (2, signal.SIGINT), (3, signal.SIGKILL)])
def test_down_stops_the_nodes_of_an_interrupted_up(surroundings, request_combined, after, number):
    for node_id in NODES:
        mark(surroundings, node_id, "late")
    cut_off(surroundings, request_combined, after, number)

    down(surroundings, wipe=False)

    assert running(surroundings.home) == []


def test_up_completes_an_interrupted_up(surroundings, request_combined, capsys):
    cut_off(surroundings, request_combined, 2, signal.SIGKILL)
    shown = ["running", "running", "stopped"]
    wait_until(lambda: [*states(surroundings).values()] == shown)
    assert surroundings.home.require_cluster().state == STARTING

    up(surroundings, request_combined)

    assert {"running"} == set(states(surroundings).values())
    assert "did not finish" in capsys.readouterr().out


def test_up_restarts_the_nodes_left_by_an_interrupted_down(stubs, request_combined, capsys):
    before = stubs.require_backend().processes()["node1"].pid
    stubs.home.mark_down()

    after = up(stubs, request_combined).processes()["node1"].pid

    assert before != after
    assert "node1 was still running and was stopped" in capsys.readouterr().out


@pytest.mark.nightly
@pytest.mark.parametrize("command", ["up", "start"])
def test_nodes_that_are_shutting_down_are_restarted(stubs, request_combined, command):
    """Regression: such nodes were reported as already running, and exited a moment later."""
    backend = stubs.require_backend()
    before = backend.processes()
    for node_id, process in before.items():
        mark(stubs, node_id, "late")
        os.kill(process.pid, signal.SIGTERM)
    wait_until(lambda: all(is_port_free(backend.host, node.client_port) for node in backend.topology.nodes))

    up(stubs, request_combined) if command == "up" else start_nodes(stubs, [*before])

    assert {"running"} == set(states(stubs).values())
    assert before.keys() == {node_id for node_id, each in backend.processes().items() if each != before[node_id]}


def test_starting_a_hung_node_advises_to_kill_it_first(stubs, monkeypatch, capsys):
    """Regression: `doctor` advised starting the node, but `start` only reported that it was running."""
    monkeypatch.setattr(waiting, "STOP_GRACE_SECONDS", 0.1)
    # SIGSTOP stands for a hang, which the state of the process does not show.
    monkeypatch.setattr("mufakat_server.services.tools.launcher.backends.local.is_frozen", lambda _: False)
    pid = stubs.require_backend().processes()["node2"].pid
    os.kill(pid, signal.SIGSTOP)
    try:
        start_nodes(stubs, ["node1", "node2"])
    finally:
        os.kill(pid, signal.SIGCONT)

    first, second = capsys.readouterr().out.splitlines()[-2:]
    assert "node1 is already running" in first
    assert "if it hangs, stop it with `mufakat kill node2`." in second


@pytest.mark.parametrize("record", [None, b"\xff{"])
def test_down_finds_nodes_without_a_readable_cluster_record(stubs, record):
    if record is None:
        stubs.home.cluster_path.unlink()
        assert "but nodes are running there (combined/node1, " in mufakat(stubs.home, "status").stderr
    else:
        stubs.home.cluster_path.write_bytes(record)

    told = mufakat(stubs.home, "down")

    assert running(stubs.home) == []
    assert "combined/node1 was still running and was stopped" in told.output
    # The advice must not be to run `down` again.
    assert record is None or ("cannot be read" in told.stderr and "Delete it" in told.stderr)
    assert told.exit_code == (0 if record is None else 1)


@pytest.mark.parametrize(
    "content",
    [
        b'{"format": 2, "id": "a", "home": "", "settings": {}, "record": null, "added": {"combined": [{"id": 7}]}}',
        b'{"mode": "local", "topology": "of the future"}',
        b"[" * 100_000,
        b'{"format": 2}',
        b"\xff",
    ],
)
def test_corrupt_cluster_record_gives_a_short_error(surroundings, content):
    surroundings.home.create()
    surroundings.home.cluster_path.write_bytes(content)

    result = mufakat(surroundings.home, "status")

    assert f"{surroundings.home.cluster_path} cannot be read" in result.output
    assert result.exit_code == 1


def test_up_without_a_cluster_record_takes_the_cluster_id_from_the_data(stubs, request_combined):
    """The nodes would refuse to start with a new cluster id."""
    before = stubs.home.require_cluster()
    down(stubs, wipe=False)
    data = node_folder(stubs, "node1") / "data"
    save_cluster_id(data, before.id)
    (data / "lock").mkdir()
    (data / "lock" / "1.wal").touch()
    stubs.home.cluster_path.unlink()

    after = up(stubs, replace(request_combined, topology=None)).cluster

    assert (before.id, before.record) == (after.id, after.record)


def test_corrupt_secret_gives_a_short_error(surroundings):
    surroundings.home.create()
    (surroundings.home.root / "cluster_secret").write_bytes(b"\xff\xff")

    result = mufakat(surroundings.home, "config", "show")

    assert "cluster_secret is damaged" in result.output
    assert result.exit_code == 1


def test_lost_secret_is_not_replaced_while_nodes_run(stubs, request_combined):
    """A node with a new secret could not connect to its peers."""
    stop_nodes(stubs, ["node1"])
    (stubs.home.root / "cluster_secret").unlink()

    with pytest.raises(ClusterError, match="Restore `cluster_secret`"):
        start_nodes(stubs, ["node1"])

    down(stubs, wipe=False)
    up(stubs, request_combined)


def test_single_node_can_be_started_while_the_cluster_is_down(stubs):
    """An operator does this after recovering the node's disk."""
    down(stubs, wipe=False)

    start_nodes(stubs, ["node2"])

    assert running(stubs.home) == ["node2"]
    assert [*states(stubs).values()] == ["stopped", "running", "stopped"]


# Full or missing disks


def test_down_works_on_a_full_disk(stubs, monkeypatch):
    """`down` needs no writes, and tolerates a failed update of a node's process file."""
    kill_nodes(stubs, ["node1"])

    def full(*_: object, **__: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(home, "write_file", full)
    monkeypatch.setattr("mufakat_server.services.tools.launcher.backends.local.reserve", full)

    down(stubs, wipe=False)

    assert (running(stubs.home), stubs.home.record()) == ([], None)


def test_write_error_names_the_file(stubs, monkeypatch):
    before = stubs.home.cluster()

    def full(_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(home.os, "fsync", full)
    with pytest.raises(OSError) as raised:
        set_settings(stubs, ["SNAPSHOT_ENTRIES=700"])

    words = format_os_error(raised.value)
    assert words == f"{stubs.home.cluster_path}: No space left on device. Free some space, then try again."
    assert stubs.home.cluster() == before
    assert not list(stubs.home.root.glob("*.new"))


def test_unreadable_data_directory_does_not_affect_other_nodes(stubs):
    """The other nodes are shown and stopped, and the error names the directory (a dead mount, for example)."""
    backend, data = stubs.require_backend(), node_folder(stubs, "node1") / "data"
    kill_nodes(stubs, ["node1"])
    shutil.rmtree(data)
    data.symlink_to("data")

    shown = status_text(backend, cluster_view_of(backend))
    with pytest.raises(ClusterError, match=r"all others are stopped.*node1/data.*Too many levels of symbolic links"):
        down(stubs, wipe=False)

    assert backend.process_of(backend.topology.node("node1")).state == "unknown"
    assert "Too many levels of symbolic links" in shown
    assert not any(probe_lock(node_folder(stubs, id) / "data").is_held for id in ("node2", "node3"))
    # The fixture's cleanup visits every data directory.
    data.unlink()


# Wiping


def test_wipe_follows_only_links_to_topology_and_data_directories(surroundings, request_combined, tmp_path):
    """Operators use such links to keep data on another disk. The wipe deletes that data and the settings."""
    big, bigger, precious = tmp_path / "big", tmp_path / "bigger", tmp_path / "precious"
    for folder in (big / "node2", bigger, precious):
        folder.mkdir(parents=True)
    (precious / "thesis.txt").touch()
    surroundings.home.create()
    (surroundings.home.root / "combined").symlink_to(big)
    (big / "node2" / "data").symlink_to(bigger)
    up(surroundings, request_combined)
    assert list(bigger.iterdir())
    for folder in (big / "node1", bigger):
        (folder / "notes").symlink_to(precious)

    down(surroundings, wipe=True)

    assert [str(path.relative_to(big)) for path in sorted(big.rglob("*"))] == ["node2", "node2/data"]
    assert list(bigger.iterdir()) == []
    assert (precious / "thesis.txt").exists()
    assert surroundings.home.cluster() is None
    up(surroundings, request_combined)


def test_incomplete_wipe_reports_the_remaining_file(stubs, monkeypatch):
    stays = node_folder(stubs, "node1") / "data" / "stays"
    stays.touch()
    real = os.unlink

    def unlink(path: str | Path, **options: int) -> None:
        if Path(path) == stays:
            raise PermissionError(1, "Operation not permitted", str(path))
        real(path, **options)

    monkeypatch.setattr("mufakat_server.services.tools.launcher.backends.wiping.os.unlink", unlink)

    with pytest.raises(ClusterError, match=r"Not everything could be deleted.*stays: Operation not permitted"):
        down(stubs, wipe=True)

    assert running(stubs.home) == []
    assert stays.exists()


def test_wipe_deletes_settings_even_if_no_cluster_was_started(surroundings):
    set_settings(surroundings, ["SNAPSHOT_ENTRIES=700"])

    down(surroundings, wipe=True)

    assert surroundings.home.cluster() is None


# Copied home directories and other clusters


def test_copied_home_does_not_affect_the_nodes_of_the_original(stubs, tmp_path):
    """No process holds a lock in the copy. Data directories outside the home still belong to the original."""
    elsewhere = Node("node4", ("lock",), 20_000, data_dir=str(tmp_path / "node4"))
    stubs.home.keep(stubs.home.require_cluster().with_added_here((elsewhere,)))
    shutil.copytree(stubs.home.root, tmp_path / "copy")
    copy = replace(stubs, home=Home(tmp_path / "copy"))

    assert stubs.home.require_cluster().added_here() == (elsewhere,)
    assert states(copy) == dict.fromkeys(NODES, "dead")
    with pytest.raises(ClusterError, match="has no leader"):
        kill_leader(copy, "lock")
    down(copy, wipe=True)

    assert len(running(stubs.home)) == 3
    assert not (tmp_path / "copy" / "combined").exists()


def test_copy_on_the_same_ports_is_not_mistaken_for_the_original_node(stubs, request_combined, tmp_path, monkeypatch):
    """The copy responds on the same port with the same ids."""
    down(stubs, wipe=False)
    shutil.copytree(stubs.home.root, tmp_path / "home2")
    with cluster_in(tmp_path / "home2", serve_command=STUB) as copy:
        up(copy, request_combined)
        backend = stubs.backend(stubs.home.cluster())
        monkeypatch.setattr(backend, "processes", copy.require_backend().processes)

        assert "is a copy of node1 that uses" in str(cluster_view_of(backend).find("node1").status)


def test_other_cluster_on_the_same_ports_is_detected_and_gets_no_token(
    stubs, request_combined, tmp_path, monkeypatch
):
    """Nodes report their cluster id. If tokens are configured, commands first request the id without a token."""
    asked: list[tuple[str, bool]] = []
    real = access.Access.headers.fget
    monkeypatch.setattr(access.Access, "headers", property(lambda self: asked.append(self.token) or real(self)))
    with cluster_in(tmp_path / "ours", serve_command=STUB, detect=stubs.detect) as ours:
        cluster = up(ours, UpOptions("combined", "local", free_port_offset("combined"))).cluster
        record = replace(cluster.record, port_offset=request_combined.port_offset)
        theirs = stubs.home.require_cluster().id
        for settings in ({}, {"MUFAKAT_AUTH_TOKENS": "admin:abcdefgh1"}):
            ours.home.keep(replace(cluster, record=record, settings=settings))
            told = cluster_view_of(ours.require_backend()).find("node1").status
            assert f"is node1 of the cluster {theirs}, not node1 of this cluster ({cluster.id})" in str(told)

        monkeypatch.setattr(waiting, "ELECTION_SECONDS_MAX", 0.2)
        with pytest.raises(ClusterError, match="has no leader"):
            kill_leader(ours, "lock")
        assert len(running(ours.home)) == len(running(stubs.home)) == 3
    assert set(asked) == {None}


def test_home_path_may_contain_parent_references(tmp_path, request_combined):
    """With `MUFAKAT_HOME=../cluster`, the nodes report the same directory under its normalized path."""
    (tmp_path / "here").mkdir()
    with cluster_in(tmp_path / "here" / ".." / "home", serve_command=STUB) as surroundings:
        found = cluster_view_of(up(surroundings, request_combined))

    assert ["node1", "node2", "node3"] == [seat.report.id for seat in found.nodes if seat.report]


# Members


def test_invalid_member_id_or_address_is_rejected_before_any_write(stubs):
    for member in ("../evil", "node 4", ""):
        told = mufakat(stubs.home, "member", "add", member)
        assert "is not a node id" in told.output and told.exit_code == 2
    for address in ("127.0.0..1:8000", "x" * 70 + ":8000", "a..b:1"):
        for arguments in (["member", "add", "node4", address], ["member", "list", "--node", address]):
            told = mufakat(stubs.home, *arguments)
            assert "is not a valid address" in told.output and told.exit_code == 2

    assert stubs.home.require_cluster().added_here() == ()


def test_node_cannot_be_added_to_a_group_that_it_does_not_host(surroundings):
    surroundings.home.keep(replace(new_cluster(), record=Record("local", "separated"), state=UP))

    with pytest.raises(UsageError, match="queue1 hosts queue, not 'lock'"):
        add_member(surroundings, Target(group="lock"), "queue1", "127.0.0.1:9000")


def test_added_nodes_follow_the_port_offset_and_belong_to_one_topology():
    cluster = replace(new_cluster(), record=Record("local", "combined", 1_000))
    cluster = cluster.with_added_here((Node("node4", ("lock", "queue", "cache"), 8_010),))

    assert cluster.nodes().node("node4").client_port == 9_010
    assert len(replace(cluster, record=Record("local", "separated")).nodes().nodes) == 9
    assert replace(cluster, record=Record("local", "combined", 2_000)).nodes().node("node4").client_port == 10_010


# With real nodes


def test_nodes_with_empty_disks_do_not_bootstrap_an_existing_group(combined):
    """Two empty nodes are a majority of three, so they would overwrite the data of the third node."""
    surroundings, home = combined.surroundings, combined.surroundings.home
    assert ask(combined.ports()[0], "/lock/acquire", {"key": "A", "client_id": "ana"})[1]["ok"] is True
    down(surroundings, wipe=False)
    for node_id in ("node2", "node3"):
        shutil.rmtree(home.root / "combined" / node_id / "data")

    backend = surroundings.backend(home.cluster())
    start_nodes(surroundings, ["node2", "node3"])
    # The waiting nodes now have empty logs, which are no data.
    joins = {node.id: backend.node_environ(node).get("MUFAKAT_JOIN") for node in backend.topology.nodes}

    assert joins == {"node1": None, "node2": "true", "node3": "true"}
    _, answer = call(combined.port("node2"), "/readyz")
    assert answer["ok"] is False
    with pytest.raises(Conflict, match="Only some nodes are running"):
        up(surroundings, UpOptions())


def test_home_remembers_the_members_until_each_has_replied_that_it_is_empty(combined):
    """The disk of node1 could be only unmounted."""
    surroundings, folder = combined.surroundings, combined.surroundings.home.root / "combined"
    listed = folder / "cluster-id.lock"
    wait_until(lambda: listed.exists() and "node1" in listed.read_text())
    down(surroundings, wipe=False)
    for data in folder.glob("*/data"):
        shutil.rmtree(data)

    start_nodes(surroundings, ["node2", "node3"])
    wait_until(lambda: "may still exist on node1" in str(call(combined.port("node2"), "/readyz")))
    start_nodes(surroundings, ["node1"])

    wait_until(lambda: call(combined.port("node2"), "/readyz")[1]["ok"])
