"""Tests that each end of a node leaves a reason in its log and in `mufakat status`
(services/tools/launcher/logs/exits.py)."""

import json
import os
import signal
from collections.abc import Iterator

import pytest

from mufakat_server.common.system.start_mark import start_mark
from mufakat_server.services.server import last_run
from mufakat_server.services.server.last_run import LAST_RUN_NAME, REASON_LENGTH_MAX, Run, load_run, save_run
from mufakat_server.services.server.process_file import LockState
from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes, start_nodes
from mufakat_server.services.tools.launcher.logs.exits import Exit, container_exit, process_exit
from tests.cluster.forks import ENDING
from tests.cluster.load import Clients
from tests.cluster.tools import NODES, Cluster, mark, mufakat, running, running_cluster, wait_until

NO_REASON = "it recorded no reason; possible causes are SIGKILL or a crash of the interpreter"
ABORTED = "Fatal Python error: Aborted"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with running_cluster(tmp_path_factory.mktemp("exits"), serve_command=ENDING) as made:
        yield made


def exits(cluster: Cluster) -> list[tuple[str, int | None, str]]:
    """Waits until all nodes have ended. Returns the state, exit code and reason of each, as `status` shows them."""
    home = cluster.surroundings.home
    wait_until(lambda: not running(home))
    rows, text = json.loads(mufakat(home, "status", "--json").stdout)["nodes"], mufakat(home, "status").stdout
    assert all(f"\n{row['id']} {Exit(**row['exit'])}\n" in text for row in rows), text
    return [(row["state"], row["exit"]["code"], row["exit"]["reason"]) for row in rows]


def previous_run(cluster: Cluster, node_id: str) -> dict:
    return [each for each in cluster.log_records(node_id) if each["event"].startswith("the previous run")][-1]


def send(cluster: Cluster, *numbers: int) -> None:
    for process, number in zip(cluster.backend.processes().values(), numbers, strict=True):
        os.kill(process.pid, number)


@pytest.mark.cluster
@pytest.mark.long
def test_a_failed_sync_ends_a_node_with_advice_and_loses_no_acknowledged_write(nodes):
    nodes.start(*NODES)
    victim = nodes.leader("cache")
    with Clients(nodes.ports()) as clients:
        clients.wait_for(30)
        mark(nodes.surroundings, victim, "broken disk")
        wait_until(lambda: victim not in running(nodes.surroundings.home))
        clients.wait_for(30)
    last = nodes.log_records(victim)[-1]
    nodes.start(victim)

    assert "Input/output error" in last["error"]
    assert "start the node again" in last["advice"]
    assert clients.missing(nodes.port(victim)) == []


@pytest.mark.nightly
@pytest.mark.cluster
def test_an_end_by_a_signal_leaves_a_reason(nodes):
    """SIGPIPE and SIGHUP do not end a node."""
    nodes.start(*NODES)
    send(nodes, signal.SIGPIPE, signal.SIGHUP, signal.SIGPIPE)
    send(nodes, signal.SIGUSR1, signal.SIGSEGV, signal.SIGKILL)

    caught, crashed, killed = exits(nodes)

    assert caught == ("dead", 128 + signal.SIGUSR1, "it received SIGUSR1")
    assert nodes.log_records("node1")[-1]["reason"] == "it received SIGUSR1"
    assert crashed == ("dead", 139, "the interpreter crashed (Segmentation fault); the log has its stack")
    assert killed[:2] == ("dead", None) and killed[2].startswith(NO_REASON)
    start_nodes(nodes.surroundings, NODES)
    assert previous_run(nodes, "node3")["reason"].startswith(NO_REASON)


@pytest.mark.cluster
@pytest.mark.long
def test_an_end_by_an_error_leaves_a_reason_even_if_the_log_is_full(nodes):
    start_nodes(nodes.surroundings, NODES)
    for node_id, fault in zip(NODES, ("sys.exit", "thread", "full log"), strict=True):
        mark(nodes.surroundings, node_id, fault)

    found = exits(nodes)

    errors = ["SystemExit(0)", "ZeroDivisionError('division by zero')", "/a/file: Input/output error"]
    assert [(*each[:2], each[2].partition(";")[0]) for each in found] == [("dead", 1, error) for error in errors]
    assert [nodes.log_records(node_id)[-1]["error"] for node_id in NODES[:2]] == errors[:2]
    start_nodes(nodes.surroundings, NODES)
    assert previous_run(nodes, "node3")["reason"].startswith(errors[2])


@pytest.mark.cluster
@pytest.mark.long
def test_a_stop_and_an_end_during_the_next_start_leave_their_own_reasons(nodes):
    start_nodes(nodes.surroundings, NODES)
    os.kill(nodes.backend.processes()["node1"].pid, signal.SIGTERM)
    kill_nodes(nodes.surroundings, ["node2"], is_forced=True)
    mark(nodes.surroundings, "node3", "os._exit")

    stopped, killed, vanished = exits(nodes)

    assert stopped == ("stopped", 0, "it received SIGTERM")
    assert nodes.log_records("node1")[-1]["reason"] == "it received SIGTERM"
    assert killed == ("dead", 137, "the command `kill` or `kill-leader` sent SIGKILL")
    assert vanished[2].startswith(NO_REASON)

    for node_id, fault in (("node1", "import error"), ("node2", "early hangup")):
        mark(nodes.surroundings, node_id, fault)
        nodes.backend.start(nodes.backend.topology.node(node_id))

    assert [reason for _, _, reason in exits(nodes)[:2]] == [
        "it did not finish starting; its log ends with `ImportError: a package is missing`",
        "it did not finish starting; its log ends with `ended while starting: it received SIGHUP`",
    ]


@pytest.mark.skipif(not os.path.isdir("/proc/self"), reason="only Linux reports its boot and its OOM killer")
def test_a_run_without_a_reason_gets_the_evidence_of_the_host(monkeypatch):
    monkeypatch.setattr(last_run, "oom_kills", lambda: 5)
    here = start_mark(os.getpid())

    assert "has killed a process for lack of memory" in Run(started=here, oom_kills=4).likely_reason()
    assert "has not killed any process" in Run(started=here, oom_kills=5).likely_reason()
    assert "its host was restarted" in Run(started="another boot/1", oom_kills=4).likely_reason()


def test_a_record_that_is_stale_or_unreadable_is_ignored(tmp_path):
    """A run of an older release leaves the record as it is."""
    save_run(tmp_path, Run(started="first").ended(1, "\0\udc80" * 5_000))
    assert len(load_run(tmp_path).reason) == REASON_LENGTH_MAX
    assert process_exit(tmp_path, LockState(False, None, started="second"), []) is None

    for content in (b"", b"\xff", b'{"started": 3}', b'{"started": "a", "ended_s": 1000000000000000000}'):
        (tmp_path / LAST_RUN_NAME).write_bytes(content)
        assert load_run(tmp_path) is None


def logged(**fields: object) -> str:
    return json.dumps({"timestamp": "2026-11-27T23:11:02Z", **fields})


@pytest.mark.parametrize(
    ("state", "log", "reason"),
    [
        ({"ExitCode": 137, "OOMKilled": True}, [], "the kernel killed it for lack of memory"),
        ({"ExitCode": 137}, [logged(event="serving")], "it received SIGKILL"),
        ({"ExitCode": 0}, [logged(reason="it received SIGTERM", exit_code=0)], "it received SIGTERM"),
        ({"ExitCode": 1}, [logged(error="a: b", advice="do c", exit_code=1)], "a: b; do c"),
        ({"ExitCode": 1}, [logged(), "Traceback", "ImportError: x"], "its log ends with `ImportError: x`"),
        ({"ExitCode": 134}, [ABORTED, "  File"], "the interpreter crashed (Aborted)"),
        ({"ExitCode": 3}, [ABORTED, logged(event="serving")], "its log does not show a reason"),
        ({"ExitCode": 137}, [ABORTED, logged(previous_run="a start mark")], "it received SIGKILL"),
        # Other threads log while the interpreter reports the crash.
        ({"ExitCode": 134}, [ABORTED, logged(), "  File", logged()], "the interpreter crashed (Aborted)"),
        ({"ExitCode": 134}, [f"Fatal Python error: {logged()}", "Aborted"], "the interpreter crashed (Aborted)"),
        ({"ExitCode": 134}, [ABORTED + logged(), "", "  File"], "the interpreter crashed (Aborted)"),
        ({"ExitCode": 3}, [logged(key=f"\n{ABORTED}")], "its log does not show a reason"),
    ],
)
def test_the_end_of_a_container_is_explained(state, log, reason):
    ended = container_exit({"FinishedAt": "2026-11-27T23:11:02.123456789Z", **state}, log)

    assert str(ended).startswith(f"ended at 2026-11-27 23:11:02 UTC with exit code {state['ExitCode']}: {reason}")
