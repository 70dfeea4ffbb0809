"""Tests the question before a command takes the majority from a group."""

import os
import subprocess

import pytest

from mufakat_cli.cluster_view import ClusterView
from mufakat_cli.reports import GroupReport, NodeReport
from mufakat_server.services.tools.launcher.backends.backend import NodeProcess
from mufakat_server.services.tools.launcher.commands.nodes import stop_nodes
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.inspection.local_view import LocalNode
from mufakat_server.services.tools.launcher.topology import Node
from tests.cluster.tools import COMMAND, mufakat, running

pytestmark = pytest.mark.long

WARNING = (
    "Warning: `lock`, `queue`, `cache` will reject all requests: without node2, only 1 of 3 voters would be "
    "available (node1 is stopped).\n"
)


def at_a_terminal(cluster: LauncherContext, typed: str, *arguments: str) -> tuple[int, str]:
    """Runs a command whose input and errors are a terminal. Returns the exit code and the terminal's content."""
    ours, its = os.openpty()
    try:
        os.write(ours, typed.encode())
        command = (*COMMAND, *arguments)
        environ = {"PATH": os.environ["PATH"], "MUFAKAT_HOME": str(cluster.home.root)}
        code = subprocess.run(command, env=environ, stdin=its, stderr=its, timeout=60, check=False).returncode
        os.write(its, b"END")
        shown = b""
        while not shown.endswith(b"END"):
            shown += os.read(ours, 4096)
        return code, shown.decode().replace("\r", "")
    finally:
        os.close(ours)
        os.close(its)


@pytest.mark.cluster
def test_a_person_must_confirm_the_loss_of_a_majority(stubs):
    stop_nodes(stubs, ["node1"])

    for typed, command in (("\n", ("stop", "node2")), ("n\n", ("kill", "node2")), ("\x04", ("kill-leader",))):
        code, shown = at_a_terminal(stubs, typed, *command)
        assert (code, running(stubs.home)) == (1, ["node2", "node3"])
        assert f"{WARNING}Continue? [y/N]" in shown and "Nothing was changed" in shown

    assert (at_a_terminal(stubs, "y\n", "stop", "node2")[0], running(stubs.home)) == (0, ["node3"])


@pytest.mark.cluster
@pytest.mark.parametrize(("flags", "warning"), [((), WARNING), (("--force",), "")], ids=["plain", "forced"])
def test_a_script_is_warned_but_not_stopped(stubs, flags, warning):
    """Scripts for earlier releases stop a majority without `--force`."""
    first, second = (mufakat(stubs.home, "stop", *flags, node_id) for node_id in ("node1", "node2"))

    assert (first.exit_code, first.stderr, second.exit_code, second.stderr) == (0, "", 0, warning)
    assert running(stubs.home) == ["node3"]


def member(id: str, state: str) -> LocalNode:
    groups = {} if state == "damaged" else {"lock": GroupReport(ready=state != "unready")}
    status = "does not run" if state == "dead" else NodeReport(id, groups=groups)
    process = NodeProcess(None, "dead" if state == "dead" else "running")
    membership = state if state in ("learner", "none") else "voter"
    return LocalNode(id, status, {"lock": membership}, Node(id, ("lock",), 8_000), process)


@pytest.mark.parametrize(
    ("states", "ended", "is_warned"),
    [
        ("ready ready ready", "a", False),
        ("ready ready ready", "ab", True),
        ("ready ready ready ready dead", "a", False),
        ("ready ready ready dead", "a", True),
        ("ready ready unready", "a", True),
        ("ready ready unready", "c", False),
        ("ready ready damaged", "a", True),
        ("ready ready damaged", "c", False),
        ("ready unready dead", "b", True),
        ("unready unready unready", "a", False),
        ("ready ready dead learner none", "a", True),
        ("ready ready dead learner none", "cde", False),
        # The group has no majority to lose.
        ("unready dead dead", "a", False),
    ],
)
def test_only_working_voters_count_for_the_majority(states, ended, is_warned):
    view = ClusterView(tuple(member(id, state) for id, state in zip("abcde", states.split(), strict=False)))

    assert bool(view.outages(list(ended))) == is_warned


def test_voters_that_were_not_asked_count_for_the_majority():
    groups = {"lock": GroupReport(ready=True, voters=tuple("abcde"), learners=("f",))}

    view = ClusterView.of({id: NodeReport(id, groups=groups) for id in "abcf"})

    assert (view.majority("lock"), [each.id for each in view.ready_voters("lock", without="a")]) == (3, ["b", "c"])
    assert view.lost_to_partitions(["a", "f"]) == {"lock": ["a"]}
