"""Tests how long the commands wait for nodes, with scripted nodes and a fake clock."""

import asyncio
import os
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from mufakat_cli.cluster_view import ClusterView
from mufakat_cli.reports import GroupReport, NodeReport
from mufakat_server.raft.storage.files import RealFile
from mufakat_server.services.cli.main import main
from mufakat_server.services.server.reading_progress import READING, log_reading
from mufakat_server.services.tools.launcher import printing
from mufakat_server.services.tools.launcher.backends.backend import NodeProcess
from mufakat_server.services.tools.launcher.errors import ClusterError
from mufakat_server.services.tools.launcher.inspection import waiting
from mufakat_server.services.tools.launcher.inspection.local_view import LocalNode
from mufakat_server.services.tools.launcher.topology import Node

NODE = Node("node1", ("cache",), 8001)
READY_S = 1000


class Scripted:
    """A backend with one learner, which is a ready voter after `READY_S`. It does not listen if `reason` is None."""

    topology = SimpleNamespace(nodes=(NODE,))
    client = Mock()

    def __init__(self) -> None:
        self.now_s = self.response_s = 0.0
        self.reason = lambda now_s: None
        self.log = lambda now_s: ""
        self.snapshot_index = lambda now_s: 0

    def monotonic(self) -> float:
        return self.now_s

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds

    def log_tail(self, node: Node, lines: int) -> list[str]:
        return [self.log(int(self.now_s))]

    def view(self, timeout_seconds: float) -> ClusterView:
        self.sleep(min(timeout_seconds, self.response_s))
        reason = self.reason(int(self.now_s)) if self.now_s < READY_S else ""
        groups = {"cache": GroupReport(snapshot_index=self.snapshot_index(int(self.now_s)))}
        report = NodeReport(NODE.id, groups=groups, not_ready={"cache": reason} if reason else {})
        status = "does not answer" if reason is None or timeout_seconds < self.response_s else report
        memberships = {"cache": "voter" if reason == "" else "learner"}
        return ClusterView((LocalNode(NODE.id, status, memberships, NODE, NodeProcess(1, "running")),))


@pytest.fixture
def backend(monkeypatch):
    backend = Scripted()
    monkeypatch.setattr(waiting, "time", backend)
    monkeypatch.setattr(printing, "time", backend)
    monkeypatch.setattr(waiting, "cluster_view_of", Scripted.view)
    return backend


def replaying(now_s: int) -> str:
    return f"the log is being replayed: {now_s // 10}%"


@pytest.mark.long
@pytest.mark.parametrize("reason", [replaying, lambda now_s: f"{5000 - now_s // 10} entries behind"])
def test_wait_continues_and_shows_the_progress_while_a_node_loads(backend, reason, capsys):
    backend.reason = reason

    assert waiting.wait_ready(backend, [NODE])[0] == pytest.approx(READY_S, abs=2)
    assert f"waiting for node1 (cache: {reason(600)})" in capsys.readouterr().out


@pytest.mark.parametrize(("timeout_seconds", "seconds"), [(3, 3), (600, waiting.STOP_GRACE_SECONDS)])
def test_timeout_shortens_the_wait_for_a_node_that_may_be_stopping(backend, timeout_seconds, seconds):
    backend.processes = lambda: {NODE.id: NodeProcess(1, "running")}
    backend.client = lambda node: Mock(probe=lambda path: (waiting.NO_RESPONSE, {}))

    assert [NODE] == waiting.wait_for_shutdown(backend, [NODE], timeout_seconds=timeout_seconds)
    assert backend.now_s == pytest.approx(seconds, abs=0.2)


@pytest.mark.long
def test_learner_may_need_a_second_snapshot(backend):
    backend.reason = lambda now_s: f"the leader's snapshot is being received: {now_s % 100}%"
    backend.snapshot_index = lambda now_s: now_s // 100

    assert waiting.wait_votes(backend, NODE.id, ["cache"], timeout_seconds=None) == pytest.approx(READY_S, abs=2)


@pytest.mark.long
@pytest.mark.parametrize("line", ['{{"read_bytes": {1}, "event": "{0}"}}', "12:00 [warning] {0}  read_bytes={1}"])
def test_log_shows_the_progress_of_a_node_that_does_not_listen_yet(backend, line, capsys):
    backend.log = lambda now_s: line.format("any text", (now_s // 10 or 5000) << 20)

    waiting.wait_live(backend, [NODE], timeout_seconds=None)

    assert f"node1 ({READING}: 60.0 MiB so far)" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("reason", "stuck_at_s"),
    [
        (lambda now_s: replaying(min(now_s, 600)), 600),
        (lambda now_s: f"{5000 + now_s} entries behind", 0),
        (lambda now_s: (None, "no leader is known")[now_s % 2], 1),
        (lambda now_s: None, 0),
    ],
    ids=["stops loading", "falls behind", "alternates", "silent"],
)
def test_wait_fails_90_s_after_the_last_progress(backend, reason, stuck_at_s):
    backend.reason, backend.log = reason, lambda now_s: f"another message {now_s}"

    with pytest.raises(ClusterError, match=r"^Not ready after \d+ s: node1 \(.+\)\. The last progress was 9[01] s"):
        waiting.wait_ready(backend, [NODE])
    assert backend.now_s == pytest.approx(stuck_at_s + 90, abs=3)


@pytest.mark.parametrize("reason", [replaying, lambda now_s: None])
def test_timeout_applies_with_and_without_progress(backend, reason):
    backend.reason = reason

    with pytest.raises(ClusterError, match=r"^Not ready after 30[01] s"):
        waiting.wait_ready(backend, [NODE], timeout_seconds=300)


def test_node_that_needs_ten_seconds_for_each_response_is_found_ready(backend):
    backend.reason, backend.response_s = lambda now_s: "", 10

    assert waiting.wait_ready(backend, [NODE])[0] < 45


@pytest.mark.parametrize("command", ["up", "start node1", "repair node1", "scale 4", "member add node4"])
@pytest.mark.parametrize("seconds", ["0", "-1", "nan", "inf", "soon"])
def test_invalid_timeout_is_a_usage_error(command, seconds, tmp_path):
    result = CliRunner().invoke(main, [*command.split(), "--timeout", seconds], env={"MUFAKAT_HOME": str(tmp_path)})

    assert result.exit_code == 2 and "Invalid value for '--timeout'" in result.output


async def test_node_logs_only_the_intervals_in_which_it_has_read_data(tmp_path, monkeypatch):
    logged = []
    monkeypatch.setattr(RealFile, "read_bytes", 0)
    (tmp_path / "data").write_bytes(bytes(100))
    task = asyncio.create_task(log_reading(lambda _, **each: logged.append(each), 0))

    with closing(RealFile(tmp_path / "data", os.O_RDONLY)) as file:
        for size in (0, 0, 60, 0, 0, 40, 0):
            file.read(0, size)
            await asyncio.sleep(0)
    task.cancel()

    assert logged == [{"read_bytes": 60}, {"read_bytes": 100}]
