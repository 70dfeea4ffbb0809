"""Tests `mufakat.testing.cluster`, which starts real nodes for application tests and must always clean up."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

import mufakat
import mufakat.sync
import mufakat.testing
from mufakat.testing import ClusterFailed
from tests.cluster.tools import call, wait_until
from tests.helpers import code_blocks, eventually
from tests.tiers import needs_proc

pytestmark = pytest.mark.cluster

#: A test run that is killed while its cluster is running.
KILLED_RUN = """
import os, signal, sys, mufakat.testing
with mufakat.testing.cluster(nodes=1) as nodes:
    print(nodes.addresses[0], flush=True)
    sys.stdin.readline()
    nodes.freeze("node1")
    os.kill(os.getpid(), signal.SIGKILL)
"""
#: A test run that is killed just before it removes the folder.
RUN_KILLED_IN_CLEANUP = """
import os, shutil, signal, mufakat.testing
with mufakat.testing.cluster(nodes=1):
    shutil.rmtree = lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)
"""
#: A killed test run in which a shell replaces the node. The shell creates files without a pause.
RUN_WITH_BUSY_NODE = """
import os, pathlib, signal, subprocess, sys, mufakat
script = pathlib.Path(mufakat.__file__).parent / "_testing/guard.py"
guard = subprocess.Popen([sys.executable, "-I", script, str(os.getpid()), sys.argv[1]], process_group=0)
writing = 'mkdir "$0"; echo; i=0; while [ $i -lt 1000000 ]; do i=$((i + 1)); true > "$0/$((i % 2000))"; done'
node = subprocess.Popen(["sh", "-c", writing, sys.argv[1]], stdout=subprocess.PIPE, process_group=guard.pid)
node.stdout.readline()
os.kill(os.getpid(), signal.SIGKILL)
"""


def status(address: str) -> Any:
    return call(urlsplit(address).port or 0, "/status")[1]


def processes_of(folder: Path) -> list[int]:
    """Returns the ids of the nodes and the guard process that use this folder."""
    found = []
    for each in Path("/proc").glob("[0-9]*"):
        try:
            told = (each / "environ").read_bytes() + (each / "cmdline").read_bytes()
        except OSError:
            continue
        if os.fsencode(folder) in told:
            found.append(int(each.name))
    return found


@pytest.mark.nightly
async def test_event_loop_keeps_running_during_kill_leader():
    """Application tests need to observe their own code during the failover."""
    async with mufakat.testing.cluster() as nodes, mufakat.connect(nodes.addresses) as mk:
        replacing = asyncio.create_task(nodes.kill_leader("lock"))

        async with mk.lock("A") as held:
            failover = await replacing
            held.ensure_held()

        await nodes.start(failover.old)


@pytest.mark.nightly
def test_impossible_requests_fail_without_waiting():
    with mufakat.testing.cluster(nodes=1) as nodes, mufakat.sync.connect(nodes.addresses) as mk:
        mk.queue("mail").send("hello")
        with pytest.raises(ValueError, match="The groups are: lock, queue, cache"):
            nodes.kill_leader("mail")
        for do in (nodes.kill, nodes.stop, nodes.start, nodes.freeze, nodes.thaw):
            with pytest.raises(ValueError, match="The nodes are: node1"):
                do("nonsense")

        with pytest.raises(ClusterFailed, match="0 of 1 nodes are running"):
            nodes.kill_leader("queue")

        nodes.start("node1")
        assert mk.queue("mail").stats()["ready"] == 1


@needs_proc
@pytest.mark.long
def test_killed_test_run_leaves_no_process():
    """This includes a frozen node, which only SIGKILL can end."""
    run = subprocess.Popen([sys.executable, "-c", KILLED_RUN], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    folder = Path(status(run.stdout.readline().decode().strip())["data_dir"]).parent
    assert len(processes_of(folder)) == 2

    run.communicate(b"\n")

    assert run.returncode == -signal.SIGKILL
    wait_until(lambda: not processes_of(folder) and not folder.exists())


@needs_proc
@pytest.mark.long
def test_guard_completes_an_interrupted_cleanup(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))

    run = subprocess.run([sys.executable, "-c", RUN_KILLED_IN_CLEANUP], timeout=60)

    assert run.returncode == -signal.SIGKILL
    wait_until(lambda: not processes_of(tmp_path) and not any(tmp_path.iterdir()))


@needs_proc
@pytest.mark.long
def test_guard_removes_the_files_that_a_node_writes_until_its_end(tmp_path):
    folder = tmp_path / "nodes"

    run = subprocess.run([sys.executable, "-c", RUN_WITH_BUSY_NODE, folder], timeout=60)

    assert run.returncode == -signal.SIGKILL
    wait_until(lambda: not processes_of(folder) and not folder.exists())


@needs_proc
async def test_cancelled_start_leaves_no_process(monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    starting = asyncio.create_task(mufakat.testing.cluster().__aenter__())
    await eventually(lambda: len(processes_of(tmp_path)) > 1)

    starting.cancel()
    await asyncio.wait({starting})

    assert starting.cancelled()
    await eventually(lambda: not processes_of(tmp_path))


@pytest.mark.long
def test_node_that_exits_at_startup_reports_the_reason(monkeypatch):
    monkeypatch.setattr(mufakat.testing, "token_hex", lambda _: "short")

    with pytest.raises(ClusterFailed, match="MUFAKAT_CLUSTER_SECRET"), mufakat.testing.cluster(nodes=1):
        pass


def test_missing_server_package_error_shows_the_install_command(monkeypatch):
    monkeypatch.setattr(mufakat.testing, "SERVER", "mufakat-nowhere")

    with pytest.raises(ClusterFailed, match=r"mufakat-nowhere.*-m pip install \."), mufakat.testing.cluster():
        pass


@pytest.mark.nightly
def test_testing_examples_in_the_docs_pass(tmp_path):
    for example in code_blocks("guides/python-testing.md", "python"):
        name = example.partition("\n")[0].removeprefix("# ") if example.startswith("# ") else "test_cluster.py"
        (tmp_path / name).write_text(example)

    command = (sys.executable, "-m", "pytest", "-q", tmp_path)
    run = subprocess.run(command, capture_output=True, text=True, check=False)

    assert run.returncode == 0, run.stdout
    assert "3 passed" in run.stdout
