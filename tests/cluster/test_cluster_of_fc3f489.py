"""The release fc3f489 has started a cluster, and today's commands are there since (services/version0/pid_files.py).

Its folder is made here as that release leaves it, and its nodes are stand-ins (`stub_node.py`).
"""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from mufakat_cli import asking
from mufakat_server.common.start_mark import start_mark
from mufakat_server.services.launcher.calls import Calls
from mufakat_server.services.launcher.errors import InTheWay
from mufakat_server.services.launcher.lifecycle import Request, Surroundings, down, up
from mufakat_server.services.launcher.nodes import kill_nodes, start_nodes, stop_nodes
from mufakat_server.services.launcher.processes import holder
from mufakat_server.services.launcher.topology import COMBINED, Node
from tests.cluster.tools import STUB, call, free_port_offset, is_ready, mufakat, running, states, wait_until

pytestmark = pytest.mark.long

SECRET = "the secret of fc3f489"
NODES = ("node1", "node2", "node3")


def start(home: Path, node: Node, settings: Mapping[str, str]) -> int:
    """A node as that release starts it; returns its process id."""
    folder = home / "combined" / node.id
    (folder / "data" / "lock").mkdir(parents=True)
    (folder / "data" / "lock" / "0000000000000001.wal").touch()
    environ = {
        **settings,
        "MUFAKAT_NODE_ID": node.id,
        "MUFAKAT_GROUPS": ",".join(node.groups),
        "MUFAKAT_DATA_DIR": str(folder / "data"),
        "MUFAKAT_CLUSTER_SECRET": SECRET,
    }
    with open(folder / "node.log", "ab") as log:
        process = subprocess.Popen(STUB, env=environ, stdout=log, stderr=log, start_new_session=True)
    process.returncode = 0
    noted = {"pid": process.pid, "started": start_mark(process.pid)}
    (folder / "pid.json").write_text(json.dumps(noted) + "\n")
    return process.pid


@pytest.fixture
def offset(surroundings: Surroundings) -> int:
    """How far the ports of that cluster are moved. It runs, and is ended after the test."""
    offset, home = free_port_offset("combined"), surroundings.home.root
    nodes = COMBINED.shifted(offset).nodes
    home.mkdir(mode=0o700)
    (home / "cluster_secret").write_text(SECRET + "\n")
    (home / "cluster.json").write_text(json.dumps({"mode": "local", "topology": "combined", "port_offset": offset}))
    cluster = ",".join(f"{node.id}=127.0.0.1:{node.client_port}" for node in nodes)
    for node in nodes:
        start(home, node, {"PYTHONPATH": str(Path(__file__).parents[2]), "MUFAKAT_CLUSTER": cluster})
    for node in nodes:
        wait_until(lambda port=node.client_port: is_ready(port))
    return offset


def test_commands_that_only_look_leave_its_files_as_they_are(surroundings, offset):
    """They ask its nodes with the token of the environment, as the commands of that release."""
    home = surroundings.home
    before = home.cluster_path.read_bytes()

    told = json.loads(mufakat(home, "status", "--json").output)
    logs = mufakat(home, "logs", "node2").output
    with_token = replace(surroundings, environ={"MUFAKAT_AUTH_TOKENS": "admin:one-of-its-tokens"})

    assert ["running"] * 3 == [node["state"] for node in told["nodes"]]
    assert [holder(folder).pid for folder in home.data_folders()] == [node["pid"] for node in told["nodes"]]
    assert (None, offset) == (told["cluster"], told["port_offset"])
    assert "node2 serves" in logs
    assert "one-of-its-tokens" == Calls(with_token.require_backend()).access.token
    assert before == home.cluster_path.read_bytes()


def test_commands_that_need_streams_say_that_its_nodes_have_none(surroundings, offset):
    program = Path(sys.executable).with_name("mufakat")
    environ = {"MUFAKAT_HOME": str(surroundings.home.root)}

    told = subprocess.run((program, "doctor"), env=environ, capture_output=True, text=True, check=False)

    assert (4, "") == (told.returncode, told.stdout)
    assert "No node can be asked" in told.stderr and "it is of an earlier release that has no streams" in told.stderr


def test_down_ends_it_and_up_goes_on_with_it(surroundings, offset, capsys):
    """With its ports, its topology and what it stored. Its settings came from the environment of each command; those
    of the first `up` of today's program are kept."""
    home = surroundings.home
    down(surroundings, wipe=False)
    assert f"The cluster is down (combined, local mode, ports moved by {offset})." in capsys.readouterr().out
    # The system uses ids again.
    note = home.root / "combined" / "node1" / "pid.json"
    note.write_text(json.dumps({"pid": os.getpid(), "started": "of another process"}))
    assert running(home) == []

    after = up(replace(surroundings, environ={**surroundings.environ, "MUFAKAT_SNAPSHOT_ENTRIES": "700"}), Request())

    assert str(after.cluster.record) == f"combined, local mode, ports moved by {offset}"
    assert home.kept_secret() == SECRET
    assert (home.root / "combined" / "node1" / "data" / "lock" / "0000000000000001.wal").exists()
    assert {"MUFAKAT_SNAPSHOT_ENTRIES": "700"} == home.require_cluster().settings
    with pytest.raises(InTheWay, match="MUFAKAT_SNAPSHOT_ENTRIES is 800"):
        up(replace(surroundings, environ={"MUFAKAT_SNAPSHOT_ENTRIES": "800"}), Request())


def test_it_is_upgraded_node_by_node(surroundings, offset):
    """Nodes of both releases are one cluster meanwhile."""
    for node_id in NODES:
        stop_nodes(surroundings, [node_id])
        assert states(surroundings) == {**dict.fromkeys(NODES, "running"), node_id: "stopped"}
        start_nodes(surroundings, [node_id])
        assert states(surroundings) == dict.fromkeys(NODES, "running")

    told = {call(node.client_port, "/status")[1]["cluster"] for node in COMBINED.shifted(offset).nodes}
    assert told == {surroundings.home.require_cluster().id}
    assert not list(surroundings.home.root.glob("*/*/pid.json"))


def test_up_starts_all_its_nodes_after_a_reboot(surroundings, offset):
    """Their notes are still there, and name processes that are gone."""
    kill_nodes(surroundings, ["node1"])
    assert states(surroundings)["node1"] == "dead"
    kill_nodes(surroundings, ["node2", "node3"])

    up(surroundings, Request())

    assert states(surroundings) == dict.fromkeys(NODES, "running")


@pytest.mark.parametrize(
    ("answer", "is_there"),
    [
        ({"hit": True, "val": 1, "state": "S"}, True),
        ({"hit": False, "val": None, "state": "I"}, False),
        ({"msg_id": "2", "payload": 1, "receipt": "2"}, True),
        ({"msg_id": None, "payload": None}, False),
    ],
)
def test_an_answer_of_its_nodes_says_whether_there_is_anything(answer, is_there, monkeypatch):
    """`mufakat cache get` and `queue receive` look at `ok`, which these answers do not have."""
    monkeypatch.setattr(asking.Cluster, "run", lambda *_: answer)

    assert {"ok": is_there, **answer} == asking.Cluster((), None).ask("cache.get")
