"""Tests the current commands on a cluster that release fc3f489 started (services/compat/pid_files.py).

The tests build the home directory in the layout of that release and use stub nodes (`stub_node.py`).
"""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from bench.node import is_ready
from mufakat_cli import connection as asking
from mufakat_server.common.system.start_mark import start_mark
from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes, start_nodes, stop_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext, UpOptions, down, up
from mufakat_server.services.tools.launcher.errors import Conflict
from mufakat_server.services.tools.launcher.processes import holder
from mufakat_server.services.tools.launcher.topology import COMBINED, Node
from tests.cluster.tools import NODES, STUB, call, free_port_offset, mufakat, running, states, wait_until

pytestmark = pytest.mark.long

SECRET = "the secret of fc3f489"


def start(home: Path, node: Node, settings: Mapping[str, str]) -> int:
    """Starts a node in the same way as release fc3f489, and returns its process id."""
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
def offset(surroundings: LauncherContext) -> int:
    """Starts a cluster in the layout of fc3f489 and returns its port offset."""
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


def test_read_only_commands_do_not_change_the_old_cluster_file(surroundings, offset):
    """Like the commands of fc3f489, they take the access token from the environment."""
    home = surroundings.home
    before = home.cluster_path.read_bytes()

    told = json.loads(mufakat(home, "status", "--json").output)
    logs = mufakat(home, "logs", "node2").output
    with_token = replace(surroundings, environ={"MUFAKAT_AUTH_TOKENS": "admin:one-of-its-tokens"})

    assert ["running"] * 3 == [node["state"] for node in told["nodes"]]
    assert [holder(folder).pid for folder in home.data_folders()] == [node["pid"] for node in told["nodes"]]
    assert (None, offset) == (told["cluster"], told["port_offset"])
    assert "node2 serves" in logs
    assert "one-of-its-tokens" == with_token.require_backend().client(COMBINED.nodes[0]).access.token
    assert before == home.cluster_path.read_bytes()


def test_commands_that_need_streams_report_that_old_nodes_lack_them(surroundings, offset):
    program = Path(sys.executable).with_name("mufakat")
    environ = {"MUFAKAT_HOME": str(surroundings.home.root)}

    told = subprocess.run((program, "doctor"), env=environ, capture_output=True, text=True, check=False)

    assert (4, "") == (told.returncode, told.stdout)
    assert "No node can be queried" in told.stderr and "an older release without WebSocket support" in told.stderr


def test_down_stops_the_old_cluster_and_up_resumes_it(surroundings, offset, capsys):
    """Ports, topology and data are kept. fc3f489 stored no settings, so the first new `up` stores them."""
    home = surroundings.home
    down(surroundings, wipe=False)
    assert f"The cluster is down (combined, local mode, ports moved by {offset})." in capsys.readouterr().out
    # The operating system reuses process ids.
    note = home.root / "combined" / "node1" / "pid.json"
    note.write_text(json.dumps({"pid": os.getpid(), "started": "of another process"}))
    assert running(home) == []

    environ = {**surroundings.environ, "MUFAKAT_SNAPSHOT_ENTRIES": "700"}
    after = up(replace(surroundings, environ=environ), UpOptions())

    assert str(after.cluster.record) == f"combined, local mode, ports moved by {offset}"
    assert home.stored_secret() == SECRET
    assert (home.root / "combined" / "node1" / "data" / "lock" / "0000000000000001.wal").exists()
    assert {"MUFAKAT_SNAPSHOT_ENTRIES": "700"} == home.require_cluster().settings
    with pytest.raises(Conflict, match="MUFAKAT_SNAPSHOT_ENTRIES is 800"):
        up(replace(surroundings, environ={"MUFAKAT_SNAPSHOT_ENTRIES": "800"}), UpOptions())


def test_old_cluster_can_be_upgraded_node_by_node(surroundings, offset):
    for node_id in NODES:
        stop_nodes(surroundings, [node_id])
        assert states(surroundings) == {**dict.fromkeys(NODES, "running"), node_id: "stopped"}
        start_nodes(surroundings, [node_id])
        assert states(surroundings) == dict.fromkeys(NODES, "running")

    told = {call(node.client_port, "/status")[1]["cluster"] for node in COMBINED.shifted(offset).nodes}
    assert told == {surroundings.home.require_cluster().id}
    assert not list(surroundings.home.root.glob("*/*/pid.json"))


def test_up_starts_all_nodes_of_the_old_cluster_after_a_reboot(surroundings, offset):
    """The pid files still exist, but their processes have exited."""
    kill_nodes(surroundings, ["node1"])
    assert states(surroundings)["node1"] == "dead"
    kill_nodes(surroundings, ["node2", "node3"])

    up(surroundings, UpOptions())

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
def test_ok_field_is_derived_for_responses_of_old_nodes(answer, is_there, monkeypatch):
    """`mufakat cache get` and `queue receive` need the field `ok`, which these fc3f489 responses lack."""
    monkeypatch.setattr(asking.Cluster, "run", lambda *_: answer)

    assert {"ok": is_there, **answer} == asking.Cluster((), None).ask("cache.get")
