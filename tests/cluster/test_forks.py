"""Tests that a forked node behaves like one in a fresh interpreter."""

import os
import signal
from pathlib import Path

import pytest

from tests.cluster.tools import free_node_port, start_node
from tests.tiers import needs_proc

pytestmark = [pytest.mark.cluster, pytest.mark.long, needs_proc]


def parent_of(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def test_each_replica_comes_from_an_interpreter_with_its_own_hash_seed(combined):
    servers = {parent_of(parent_of(each.pid)) for each in combined.backend.processes().values()}

    assert len(servers) == 3
    for pid in servers:
        assert "fork_server.py" in Path(f"/proc/{pid}/cmdline").read_text()
        assert "PYTHONHASHSEED" not in Path(f"/proc/{pid}/environ").read_text()


@pytest.mark.parametrize(("sent", "code"), [(signal.SIGTERM, 0), (signal.SIGKILL, -signal.SIGKILL)])
def test_a_fork_stays_in_our_process_group_and_reports_its_exit_code(tmp_path, sent, code):
    with start_node(free_node_port(), data_dir=tmp_path) as node:
        assert node.process.poll() is None
        assert os.getpgid(node.process.pid) == os.getpgrp()

        node.process.send_signal(sent)

        assert node.process.wait(30) == code


def test_the_wait_for_a_node_that_cannot_start_ends_with_its_output(tmp_path):
    node = start_node(free_node_port(), log=tmp_path / "log", data_dir=tmp_path, heartbeat_ms="never")

    with pytest.raises(ChildProcessError, match=r"(?s)exited with code 2.*MUFAKAT_HEARTBEAT_MS"):
        node.wait_ready()
