"""The processes of nodes: how commands find them, and take no other for them. With stand-ins for the nodes."""

import json
import os
import shutil
import signal
import subprocess
import sys

import pytest

from mufakat_server.common.start_mark import mark_from_ps, start_mark
from mufakat_server.raft.storage.errors import DataDirectoryInUse
from mufakat_server.services import process_file
from mufakat_server.services.launcher.backend import NodeProcess
from mufakat_server.services.launcher.errors import InTheWay
from mufakat_server.services.launcher.home import Home
from mufakat_server.services.launcher.lifecycle import down
from mufakat_server.services.launcher.nodes import kill_nodes, stop_nodes
from mufakat_server.services.launcher.processes import _who_has_locked, holder
from mufakat_server.services.process_file import PROCESS_NAME, look, reserve, take_process
from tests.cluster.tools import mufakat, running, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def data_of(surroundings, node_id):
    return surroundings.home.root / "combined" / node_id / "data"


@pytest.mark.parametrize("arguments", [["up", "--mode", "local"], ["serve"]])
def test_a_system_that_runs_no_node_as_a_process_says_what_does(arguments, tmp_path, monkeypatch):
    """Windows has no such locks."""
    monkeypatch.setattr(process_file, "fcntl", None)

    said = mufakat(Home(tmp_path), *arguments)

    assert (1, 1) == (said.exit_code, len(said.stderr.splitlines())) and "docker compose up" in said.stderr


def test_a_start_beside_a_running_node_is_refused_by_its_lock(stubs):
    backend = stubs.require_backend()

    with pytest.raises(InTheWay, match="node1 runs already"):
        backend.start(backend.topology.node("node1"))


@pytest.mark.parametrize("note", ["no note", '{{"node": "node1", "pid": {pid}, "started": "of another"}}'])
def test_a_process_is_found_by_the_file_that_it_holds_where_its_note_is_damaged(stubs, monkeypatch, note):
    """Who only reads the file, or has the id of the note, is not taken for the node: it would be killed."""
    monkeypatch.setattr("mufakat_server.services.launcher.processes.NAME_SECONDS_MAX", 1.0)
    path = data_of(stubs, "node1") / PROCESS_NAME
    pid = stubs.require_backend().processes()["node1"].pid
    with subprocess.Popen(["sleep", "60"], stdin=os.open(path, os.O_RDONLY)) as reader:
        path.write_text(note.format(pid=reader.pid))

        shown = json.loads(mufakat(stubs.home, "status", "--json").output)["nodes"][0]
        found, locking = holder(path.parent), _who_has_locked(path)
        down(stubs, wipe=False)

        assert (shown["pid"], shown["state"], found.pid, locking) == (pid, "running", pid, {pid})
        assert (running(stubs.home), reader.poll()) == ([], None)
        reader.kill()


def test_a_process_id_that_was_used_again_is_not_taken_for_the_node(stubs):
    """`kill` must never hit a stranger."""
    backend = stubs.require_backend()
    kill_nodes(stubs, ["node1"])
    path = data_of(stubs, "node1") / PROCESS_NAME
    path.write_text(json.dumps({"node": "node1", "pid": os.getpid(), "started": "another boot/1"}))

    backend.kill(backend.topology.node("node1"))

    assert backend.processes()["node1"].state == "dead"


def test_a_node_that_never_came_to_its_first_line_is_dead_not_stopped(stubs):
    stop_nodes(stubs, ["node1"])

    reserve(data_of(stubs, "node1")).close()

    assert stubs.require_backend().processes()["node1"] == NodeProcess(None, "dead")


def test_a_start_mark_is_that_of_a_living_process_and_stays(monkeypatch):
    """One that has ended has none, reaped or not. Without /proc, `ps` tells the time, in the zone of whoever asks."""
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


def test_an_interrupt_while_a_command_is_being_imported_shows_no_traceback():
    """Ctrl-C right after Enter: what is being imported then is nobody's business."""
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


# The lock


def test_a_process_file_is_held_by_one_and_tells_who_ended_without_a_word(tmp_path):
    first = take_process(str(tmp_path))
    first.note("node1")
    with pytest.raises(DataDirectoryInUse):
        reserve(tmp_path)
    assert look(tmp_path).record.pid == os.getpid()

    first.close()
    ended = look(tmp_path)
    again = reserve(tmp_path)
    taken = take_process(str(tmp_path), str(again.descriptor))

    assert (ended.is_held, ended.record.node) == (False, "node1")
    assert (look(tmp_path).is_held, look(tmp_path).record) == (True, None)
    assert taken.descriptor == again.descriptor
    again.close()


@pytest.mark.parametrize("inherited", ["", "no number", "0", "9999"])
def test_a_number_that_is_not_that_lock_is_no_lock(tmp_path, inherited):
    """The variable may have been left over from another process."""
    taken = take_process(str(tmp_path), inherited)

    assert look(tmp_path).is_held
    taken.close()


def test_a_deleted_directory_is_noticed(tmp_path):
    taken = take_process(str(tmp_path / "data"))
    assert taken.is_in_place()

    shutil.rmtree(tmp_path / "data")
    gone = taken.is_in_place()
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / PROCESS_NAME).touch()

    assert (gone, taken.is_in_place()) == (False, False)
    taken.close()
