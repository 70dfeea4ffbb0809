"""Tests the script that stops local nodes without the package (services/tools/launcher/backends/stop_script.py)."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import down
from tests.cluster.tools import NODES, node_folder, running, states

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def run_script(home: Path) -> str:
    command = ("sh", str(home / "stop-nodes.sh"))
    return subprocess.run(command, env={"PATH": "/usr/bin:/bin"}, capture_output=True, text=True, check=True).stdout


def test_the_script_stops_the_nodes_of_its_folder_and_no_other_process(stubs, tmp_path):
    """A copy of the folder has the pids of the original's nodes, and a dead node's pid may be reused."""
    copy = shutil.copytree(stubs.home.root, tmp_path / "a copy")
    assert (run_script(copy), running(stubs.home)) == (f"No node is running in {copy}.\n", list(NODES))

    kill_nodes(stubs, ["node1"])
    with subprocess.Popen(["sleep", "60"]) as other:
        record = {"node": "node1", "pid": other.pid, "started": "earlier"}
        (node_folder(stubs, "node1") / "data" / "PROCESS").write_text(json.dumps(record))
        printed, ended = run_script(stubs.home.root), other.poll()
        other.kill()

    assert (ended, printed.count("is being stopped")) == (None, 2)
    assert states(stubs) == {"node1": "dead", "node2": "stopped", "node3": "stopped"}
    down(stubs, wipe=True)
    assert not stubs.home.stop_script_path.exists()
