"""Tests that commands find the processes of nodes and never act on other processes. Uses stub nodes."""

import json
import os
import shutil
import signal
import subprocess
import sys

import pytest

from mufakat_server.common.system.start_mark import mark_from_ps, start_mark
from mufakat_server.raft.storage.errors import DataDirectoryInUse
from mufakat_server.services.server import process_file
from mufakat_server.services.server.process_file import PROCESS_NAME, probe_lock, reserve, take_process
from mufakat_server.services.tools.launcher.backends.backend import NodeProcess
from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes, stop_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import down
from mufakat_server.services.tools.launcher.errors import Conflict
from mufakat_server.services.tools.launcher.home import Home
from mufakat_server.services.tools.launcher.processes import _lock_holders, holder
from tests.cluster.tools import mufakat, node_folder, running, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.mark.parametrize("arguments", [["up", "--mode", "local"], ["serve"]])
def test_platform_without_fcntl_recommends_docker_compose(arguments, tmp_path, monkeypatch):
    """Windows does not have these file locks."""
    monkeypatch.setattr(process_file, "fcntl", None)

    said = mufakat(Home(tmp_path), *arguments)

    assert (1, 1) == (said.exit_code, len(said.stderr.splitlines())) and "docker compose up" in said.stderr


@pytest.mark.parametrize("note", ["no note", '{{"node": "node1", "pid": {pid}, "started": "of another"}}'])
def test_node_with_a_corrupt_process_file_is_found_by_its_lock(stubs, monkeypatch, note):
    """A process that only reads the file, or that has the recorded pid, must not be killed as the node."""
    monkeypatch.setattr("mufakat_server.services.tools.launcher.processes.NAME_SECONDS_MAX", 1.0)
    path = node_folder(stubs, "node1") / "data" / PROCESS_NAME
    pid = stubs.require_backend().processes()["node1"].pid
    with subprocess.Popen(["sleep", "60"], stdin=os.open(path, os.O_RDONLY)) as reader:
        path.write_text(note.format(pid=reader.pid))

        shown = json.loads(mufakat(stubs.home, "status", "--json").output)["nodes"][0]
        found, locking = holder(path.parent), _lock_holders(path)
        down(stubs, wipe=False)

        assert (shown["pid"], shown["state"], found.pid, locking) == (pid, "running", pid, {pid})
        assert (running(stubs.home), reader.poll()) == ([], None)
        reader.kill()


def test_only_the_file_lock_shows_that_a_node_runs(stubs):
    """node1 runs. The pid of node2 was reused. node3 has exited before it wrote its process file."""
    backend = stubs.require_backend()
    kill_nodes(stubs, ["node2"])
    reused = {"node": "node2", "pid": os.getpid(), "started": "another boot/1"}
    (node_folder(stubs, "node2") / "data" / PROCESS_NAME).write_text(json.dumps(reused))
    stop_nodes(stubs, ["node3"])
    reserve(node_folder(stubs, "node3") / "data").close()

    with pytest.raises(Conflict, match="node1 is already running"):
        backend.start(backend.topology.node("node1"))
    backend.kill(backend.topology.node("node2"))

    assert backend.processes()["node2"].state == "dead"
    assert backend.processes()["node3"] == NodeProcess(None, "dead")


def test_start_mark_is_stable_and_exists_only_for_a_live_process(monkeypatch):
    """A zombie has no mark. Without /proc, the mark comes from `ps` and must not depend on time zone or locale."""
    child = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    mark = start_mark(child.pid)
    assert mark and start_mark(child.pid) == mark
    child.kill()
    wait_until(lambda: start_mark(child.pid) is None)
    child.communicate()
    assert start_mark(child.pid) is None

    marks = set()
    for zone, language in (("UTC", "C"), ("America/New_York", "C"), ("Asia/Tokyo", "de_DE.UTF-8")):
        monkeypatch.setenv("TZ", zone)
        monkeypatch.setenv("LC_ALL", language)
        marks.add(mark_from_ps(os.getpid()))
    assert len(marks) == 1 and None not in marks


def test_interrupt_during_imports_shows_no_traceback():
    """This happens if the user presses Ctrl-C right after Enter."""
    program = (
        "import builtins, os, signal\n"
        "real = builtins.__import__\n"
        "def imported(name, *rest, **more):\n"
        "    if name == 'click': os.kill(os.getpid(), signal.SIGINT)\n"
        "    return real(name, *rest, **more)\n"
        "builtins.__import__ = imported\n"
        "from mufakat_server.services.cli.entry import main\n"
        "main()\n"
    )

    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr) == (-signal.SIGINT, "")


# The lock on the process file


def test_process_file_is_exclusive_and_keeps_the_record_after_a_crash(tmp_path):
    first = take_process(str(tmp_path))
    first.note("node1")
    with pytest.raises(DataDirectoryInUse):
        reserve(tmp_path)
    assert probe_lock(tmp_path).record.pid == os.getpid()

    first.close()
    ended = probe_lock(tmp_path)
    again = reserve(tmp_path)
    taken = take_process(str(tmp_path), str(again.descriptor))

    assert (ended.is_held, ended.record.node) == (False, "node1")
    assert (probe_lock(tmp_path).is_held, probe_lock(tmp_path).record) == (True, None)
    assert taken.descriptor == again.descriptor
    again.close()


@pytest.mark.parametrize("inherited", ["", "no number", "0", "9999"])
def test_invalid_inherited_descriptor_is_ignored(tmp_path, inherited):
    """The environment variable may be left over from another process."""
    taken = take_process(str(tmp_path), inherited)

    assert probe_lock(tmp_path).is_held
    taken.close()


def test_deleted_data_directory_is_detected(tmp_path):
    taken = take_process(str(tmp_path / "data"))
    assert taken.is_in_place()

    shutil.rmtree(tmp_path / "data")
    gone = taken.is_in_place()
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / PROCESS_NAME).touch()

    assert (gone, taken.is_in_place()) == (False, False)
    taken.close()
