"""Runs a few rounds of the random operator (tests/chaos/operator) with fixed seeds, and tests its checker."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.chaos.operator import checker, healing
from tests.chaos.operator.__main__ import run
from tests.chaos.operator.checker import check_command, check_logs, check_world
from tests.chaos.operator.world import Command, Fault, World
from tests.cluster.tools import wait_until

#: Pairs of seed and number of rounds. In under a minute, they cover data deleted under a running node, a lost
#: cluster.json, and another cluster on the same ports.
SEEDS = ((11, 1), (12, 2))


@pytest.mark.cluster
@pytest.mark.nightly
@pytest.mark.parametrize(("seed", "rounds"), SEEDS)
def test_command_output_is_true_and_no_acknowledged_write_is_lost(seed, rounds, tmp_path):
    """A round consists of a disaster, some commands and a healing step. The run has no time limit."""
    world = run(seed, tmp_path, rounds_max=rounds)

    assert world.counts["healings"] == rounds + 1
    assert all(world.clients.acknowledged().values()), "no client wrote anything"


@pytest.fixture
def stray(tmp_path: Path) -> Iterator[World]:
    """A home directory with a process that looks like node1 but was not started by a command."""
    world = World(tmp_path, 1, check_command)
    environ = {"MUFAKAT_DATA_DIR": str(world.data_dir("node1"))}
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE, env=environ) as process:
        wait_until(lambda: world.pids("node1"), timeout_seconds=10, what="the process is found")
        yield world
        process.kill()


@pytest.mark.nightly
@pytest.mark.parametrize(
    "said",
    [
        "node1 was stopped. node1 stays down until `mufakat start node1`.",
        "node1 was killed. node1 stays down until `mufakat start node1`.",
        "node1 is not running (stopped).",
        "node1 is already running (pid 1).",
        "node1 is running (pid 1) on 127.0.0.1:8001.",
        "The cluster is down (combined, local mode). Its data is kept.",
        "/nowhere/lock.backup: group lock at index 12, 14 bytes",
        "Restored on node1, node2, node3. Start the cluster.",
        "All 3 nodes are ready (1.0 s).",
    ],
)
def test_checker_detects_false_command_output(stray, said, monkeypatch):
    """Tests rule 3. Only the stray process is running."""
    monkeypatch.setattr(checker, "STILL_READY_SECONDS_MAX", 0.1)

    with pytest.raises(Fault, match="rule 3"):
        check_command(stray, Command(("test",), 0, said + "\n", ""))


@pytest.mark.nightly
def test_checker_detects_a_node_missing_from_status(stray, monkeypatch):
    monkeypatch.setattr(checker, "SEEN_SECONDS_MAX", 0.5)

    with pytest.raises(Fault, match="rule 2: no cluster is up by `status`"):
        check_world(stray)


@pytest.mark.parametrize(
    ("code", "err", "rule"),
    [(1, "Traceback (most recent", "rule 4"), (1, "", "rule 3"), (5, "No.", "rule 3"), (-9, "", "rule 3")],
)
def test_checker_detects_an_invalid_exit_of_a_command(tmp_path, code, err, rule):
    with pytest.raises(Fault, match=rule):
        check_command(World(tmp_path, 1, check_command), Command(("stop",), code, "", err))


def test_checker_reports_a_traceback_in_a_node_log_once(tmp_path):
    world = World(tmp_path, 1, check_command)
    log = world.data_dir("node1").with_name("node.log")
    log.parent.mkdir(parents=True)
    log.write_text('{"event": "x", "exception": "Traceback ..."}\n')

    with pytest.raises(Fault, match="rule 4"):
        check_logs(world)
    check_logs(world)


@pytest.mark.parametrize(("indexes", "told"), [((7, 7, 8), "at the same index"), ((6, 7, 8), "no two nodes reach")])
def test_checker_detects_replicas_that_differ_or_cannot_be_compared(tmp_path, monkeypatch, indexes, told):
    world = World(tmp_path, 1, check_command)
    applied = dict(zip(map(world.port, world.founders), indexes, strict=True))
    monkeypatch.setattr(healing, "look", lambda port, _: {"applied_index": applied[port], "hash": str(port)})
    monkeypatch.setattr(healing, "ALIKE_SECONDS_MAX", 0.0)

    with pytest.raises(Fault, match=told):
        healing.check_replicas_agree(world)
