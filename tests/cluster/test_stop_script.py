"""Tests the script that stops local nodes without the package (services/tools/launcher/backends/stop_script.py)."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from mufakat_server.services.tools.launcher.backends.stop_script import ensure_stop_script
from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import down
from mufakat_server.services.tools.launcher.home import Home
from tests.cluster.tools import NODES, node_folder, running, states

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: A node that is slow to exit. Its main thread ends on SIGTERM, and another thread keeps its files open.
EXITS_SLOWLY = """
import ctypes, os, signal, sys, threading

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
with open(sys.argv[1], "w") as file:
    print(f'{{"pid": {os.getpid()}}}', file=file, flush=True)
    print("ready", flush=True)
    signal.sigwait([signal.SIGTERM])
    threading.Timer(1.5, os._exit, [0]).start()
    ctypes.CDLL(None).pthread_exit(None)
"""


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


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux hides the files of an exiting process")
def test_the_script_waits_until_the_last_thread_of_a_node_has_exited(tmp_path):
    data = tmp_path / "combined" / "node1" / "data"
    data.mkdir(parents=True)
    ensure_stop_script(Home(tmp_path))

    with subprocess.Popen([sys.executable, "-c", EXITS_SLOWLY, data / "PROCESS"], stdout=subprocess.PIPE) as node:
        assert node.stdout.readline() == b"ready\n"
        printed, exit_code = run_script(tmp_path), node.poll()

    assert (exit_code, printed.count("is being stopped")) == (0, 1)
