"""Tests `mufakat up` and the related commands with stub nodes."""

import json
import os
import signal
import socket
import stat
import subprocess
from dataclasses import replace

import pytest

from mufakat_cli.cluster_view import ClusterView
from mufakat_server.services.base.version import VERSION
from mufakat_server.services.tools.launcher import processes
from mufakat_server.services.tools.launcher.backends.backend import NodeProcess
from mufakat_server.services.tools.launcher.backends.containers import DockerBackend, container_process
from mufakat_server.services.tools.launcher.backends.docker_engine import Engine, ImageNotBuilt
from mufakat_server.services.tools.launcher.commands import status
from mufakat_server.services.tools.launcher.commands.nodes import kill_leader, kill_nodes, start_nodes, stop_nodes
from mufakat_server.services.tools.launcher.commands.status import next_steps, status_json, status_text
from mufakat_server.services.tools.launcher.commands.up_and_down import UpOptions, choose_mode, down, up
from mufakat_server.services.tools.launcher.errors import AccessDenied, ClusterError, Conflict, NoCluster, UsageError
from mufakat_server.services.tools.launcher.home import Record
from mufakat_server.services.tools.launcher.inspection import waiting
from mufakat_server.services.tools.launcher.inspection.local_view import cluster_view_of
from mufakat_server.services.tools.launcher.inspection.waiting import wait_ready
from tests.cluster.tools import COMMAND, NODES, ROOT, STUB, cluster_in, mark, running, states, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


def test_up_starts_every_node_and_status_reports_them(surroundings, request_combined):
    """The JSON format is a public interface."""
    backend = up(surroundings, request_combined)

    found, address = cluster_view_of(backend), f"127.0.0.1:{8001 + request_combined.port_offset}"
    told = json.loads(status_json(backend, found))
    first = told["nodes"][0]
    assert {"running"} == {node["state"] for node in told["nodes"]}
    assert 3 == len({node["pid"] for node in told["nodes"]})
    assert ["mode", "topology", "nodes"] == list(told)[:3]
    assert ["id", "groups", "address", "pid", "state", "role", "term", "leader"] == list(first)[:8]
    assert (first["groups"], first["address"]) == (["lock", "queue", "cache"], address)
    assert (first["role"], first["term"], first["leader"]) == ("leader", 1, "node1")
    assert f"node1  lock   {address}" in status_text(backend, found)
    assert f"http://{address}/lock/acquire" in next_steps(backend)


def test_second_up_does_not_restart_killed_nodes(stubs, request_combined, capsys):
    """The exception is a cluster in which all nodes are dead, which indicates that the host was switched off."""
    before = stubs.require_backend().processes()
    assert before == up(stubs, request_combined).processes()
    assert "is already up" in capsys.readouterr().out
    with pytest.raises(Conflict, match=r"combined, local mode.*you asked for separated.*mufakat down"):
        up(stubs, UpOptions("separated", "local"))

    kill_nodes(stubs, ["node2"])
    with pytest.raises(Conflict, match=r"Only some nodes are running.*node2 \(dead\).*mufakat start node2"):
        up(stubs, request_combined)
    assert states(stubs) == {"node1": "running", "node2": "dead", "node3": "running"}

    kill_nodes(stubs, ["node1", "node3"])
    up(stubs, request_combined)
    assert {"running"} == set(states(stubs).values())


def test_port_in_use_is_reported_and_no_node_is_started(surroundings, request_combined, tmp_path):
    port = 8002 + request_combined.port_offset
    with socket.create_server(("127.0.0.1", port)), pytest.raises(Conflict) as raised:
        up(surroundings, request_combined)
    assert f"Port {port} (node2) on 127.0.0.1: taken by another program" in str(raised.value)
    assert "--port-offset" in str(raised.value)

    with cluster_in(tmp_path / "other", serve_command=STUB, detect=surroundings.detect) as other:
        cluster = up(other, request_combined).cluster.id
        with pytest.raises(Conflict, match=f"taken by node1 of the cluster {cluster}"):
            up(surroundings, request_combined)
    assert surroundings.home.record() is None


def test_node_that_exits_during_startup_is_reported_with_its_last_log_lines(surroundings, request_combined):
    mark(surroundings, "node3", "refuse")

    with pytest.raises(ClusterError, match=r"node3 exited during startup(.|\n)*the stub was told to refuse"):
        up(surroundings, request_combined)


def test_readiness_timeout_reports_the_reason_of_the_node(stubs, monkeypatch):
    backend = stubs.require_backend()
    mark(stubs, "node2", "unready")

    with pytest.raises(ClusterError, match=r"Not ready after \d+ s: node2 \(lock: no leader is known\)"):
        wait_ready(backend, backend.topology.nodes, timeout_seconds=0.2)

    # A node that rejects the token ends the wait before its timeout.
    mark(stubs, "node2", "other_token")
    monkeypatch.setattr(waiting, "BLOCKED_SECONDS_MAX", 0)
    with pytest.raises(AccessDenied, match=r"node2 .* admin token.*`mufakat restart`"):
        wait_ready(backend, backend.topology.nodes, timeout_seconds=10)


@pytest.mark.parametrize(
    ("variable", "text", "told"),
    [
        ("MUFAKAT_LOG_LEVLE", "debug", "MUFAKAT_LOG_LEVLE"),
        ("mufakat_auth_tokens", "admin:abcdefgh1", r"^mufakat_auth_tokens: .* you mean MUFAKAT_AUTH_TOKENS\.$"),
        # Without an admin token, the commands could not query the nodes and `up` would time out.
        ("MUFAKAT_AUTH_TOKENS", "client:abcdefgh1", "has no admin token"),
    ],
)
def test_invalid_variable_fails_up_before_any_node_starts(surroundings, request_combined, variable, text, told):
    with pytest.raises(UsageError, match=told):
        up(replace(surroundings, environ={**surroundings.environ, variable: text}), request_combined)

    assert surroundings.home.record() is None


def test_single_nodes_can_be_stopped_and_restarted(stubs, capsys):
    """A stopped or killed node stays down, and the status distinguishes the two cases."""
    os.kill(stubs.require_backend().processes()["node1"].pid or 0, signal.SIGKILL)
    stop_nodes(stubs, ["node2"])
    wait_until(lambda: states(stubs)["node1"] == "dead")
    assert states(stubs) == {"node1": "dead", "node2": "stopped", "node3": "running"}

    before = stubs.require_backend().processes()
    start_nodes(stubs, ["node3"])
    stop_nodes(stubs, ["node2"])
    printed = capsys.readouterr().out
    assert "node3 is already running" in printed and "node2 is not running (stopped)" in printed
    assert before == stubs.require_backend().processes()
    with pytest.raises(UsageError, match=r"'node9'.*node1, node2, node3"):
        stop_nodes(stubs, ["node9"])

    start_nodes(stubs, ["node1", "node2", "node1"])
    assert {"running"} == set(states(stubs).values())


def test_kill_leader_reports_the_new_leader_or_why_there_is_none(stubs, capsys, monkeypatch):
    """The command waits if there is no leader yet, for example right after the previous kill."""
    looks, real = [], ClusterView.leaders

    def none_at_first(*arguments):
        looks.append("look")
        return {} if len(looks) < 3 else real(*arguments)

    monkeypatch.setattr(ClusterView, "leaders", none_at_first)

    kill_leader(stubs, "queue")

    printed = capsys.readouterr().out
    assert states(stubs)["node1"] == "dead"
    assert "was the leader of queue in term 1 and was killed" in printed
    assert "node2 is now the leader of queue in term 2" in printed

    with pytest.raises(ClusterError, match=r"1 of its 3 voters .*`mufakat start node1`.*`mufakat start node2`"):
        kill_leader(stubs, "queue")
    with pytest.raises(UsageError, match=r"'locks'.*lock, queue, cache"):
        kill_leader(stubs, "locks")
    kill_nodes(stubs, NODES)
    with pytest.raises(ClusterError, match=r"'lock' has no leader now\. node1 is dead; `mufakat start node1`"):
        kill_leader(stubs, "lock")


def test_home_directory_is_accessible_only_to_its_owner(stubs):
    """Other users of the host must not be able to impersonate a node."""
    root = stubs.home.root

    modes = [stat.S_IMODE(path.stat().st_mode) for path in (root, root / "cluster_secret", root / "cluster.json")]

    assert modes == [0o700, 0o600, 0o600]
    assert len((root / "cluster_secret").read_text()) > 16


def test_down_keeps_the_data_and_the_options_and_wipe_deletes_them(stubs, request_combined, capsys):
    """Otherwise `up` without options would start different nodes on different ports, without the existing data."""
    kept = mark(stubs, "node1", "anything")

    down(stubs, wipe=False)
    assert (running(stubs.home), stubs.home.record(), kept.exists()) == ([], None, True)
    with pytest.raises(NoCluster, match="home"):
        down(stubs, wipe=False)

    up(replace(stubs, detect=lambda: Engine("20.10", ("docker-compose",))), UpOptions())
    assert stubs.home.record() == Record("local", "combined", request_combined.port_offset)
    assert "Mode: local, as before." in capsys.readouterr().out

    down(stubs, wipe=False)
    down(stubs, wipe=True)
    assert not (stubs.home.root / "combined").exists()
    assert "was already down" in capsys.readouterr().out
    with pytest.raises(NoCluster):
        down(stubs, wipe=True)


def test_concurrent_commands_do_not_start_nodes_twice(surroundings, request_combined):
    with surroundings.home.exclusive(), pytest.raises(Conflict, match="Another mufakat command"):
        up(surroundings, request_combined)


def test_hung_nodes_share_one_grace_period(surroundings, request_combined, monkeypatch, capsys):
    graces: list[float] = []
    real = processes.Process.wait_end
    monkeypatch.setattr(
        processes.Process, "wait_end", lambda self, seconds: graces.append(seconds) or real(self, min(seconds, 0.3))
    )
    for node_id in NODES:
        mark(surroundings, node_id, "hang")
    up(surroundings, request_combined)

    down(surroundings, wipe=False)

    assert running(surroundings.home) == []
    assert sorted(graces[:3], reverse=True) == graces[:3]
    assert "node2 did not stop within" in capsys.readouterr().out


def test_status_lists_the_program_versions_if_they_differ(stubs, monkeypatch):
    def shown() -> str:
        backend = stubs.require_backend()
        return status_text(backend, cluster_view_of(backend))

    one = shown()
    assert ", version stub, " in one.splitlines()[0]
    # After `git pull`, for example, the nodes still run the version with which they started.
    assert f"This program has version {VERSION}. Each node will run this version after its next start." in one
    monkeypatch.setattr(status, "VERSION", "stub")
    assert 1 == shown().count("stub")

    upgraded = replace(stubs, serve_command=("/usr/bin/env", "MUFAKAT_VERSION=7.1", *STUB))
    stop_nodes(upgraded, ["node2"])
    start_nodes(upgraded, ["node2"])
    several = shown()
    assert "version" not in several.splitlines()[0]
    assert "The nodes have different releases: 7.1 on node2; stub on node1, node3." in several


# Logs


def following(surroundings) -> subprocess.Popen[str]:
    """Starts `mufakat logs --follow` for the cluster."""
    return subprocess.Popen(
        [*COMMAND, "logs", "--follow"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=ROOT,
        env={**surroundings.environ, "MUFAKAT_HOME": str(surroundings.home.root)},
    )


def test_logs_follow_survives_rotation_and_exits_quietly_on_interrupt(stubs):
    log = stubs.home.root / "combined" / "node2" / "node.log"

    with following(stubs) as process:
        begun = [process.stdout.readline() for _ in NODES]
        log.rename(log.with_name("node.log.1"))
        log.write_text("after the roll-over\n")
        after = process.stdout.readline()
        process.send_signal(signal.SIGINT)
        code, complaints = process.wait(10), process.stderr.read()

    assert all("serves" in line for line in begun)
    assert after.endswith("node2  after the roll-over\n")
    assert (code, complaints) == (130, "")


def test_logs_exits_quietly_on_a_closed_pipe(stubs):
    """An example is `mufakat logs | head`."""
    log = stubs.home.root / "combined" / "node2" / "node.log"

    with following(stubs) as process:
        process.stdout.readline()
        process.stdout.close()

        def ended() -> bool:
            with open(log, "a") as file:
                file.write("another line\n")
            return process.poll() is not None

        wait_until(ended)
        complaints = process.stderr.read()

    assert (process.returncode, complaints) == (0, "")


# Choosing between processes and containers


def test_explicit_mode_is_required_and_default_mode_is_detected(surroundings, capsys):
    with pytest.raises(ClusterError, match=r"this is a test.*--mode local"):
        choose_mode(surroundings, "docker")

    assert choose_mode(surroundings, None) == "local"
    assert "Mode: local, because this is a test." in capsys.readouterr().out


def test_failed_image_build_falls_back_to_local_mode(surroundings, request_combined, capsys, monkeypatch):
    """The README's first command must work without the image. An explicit request for Docker has no fallback."""

    def prepare(self: DockerBackend) -> None:
        raise ImageNotBuilt("The image could not be built.")

    monkeypatch.setattr(DockerBackend, "prepare", prepare)
    with_engine = replace(surroundings, detect=lambda: Engine("20.10", ("docker-compose",)))
    with pytest.raises(ImageNotBuilt):
        up(with_engine, replace(request_combined, mode="docker"))
    assert surroundings.home.record() is None

    up(with_engine, replace(request_combined, mode=None))

    assert surroundings.home.record() == Record("local", "combined", request_combined.port_offset)
    assert "Mode: falling back to local" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("running", "status", "exit_code", "expected"),
    [
        (True, "running", 0, "running"),
        (False, "created", 0, "stopped"),
        (False, "exited", 0, "stopped"),
        (False, "exited", 143, "stopped"),
        (False, "exited", 137, "dead"),
        (False, "exited", 1, "dead"),
    ],
)
def test_container_exit_code_distinguishes_stopped_from_dead(running, status, exit_code, expected):
    """Exit code 137 means SIGKILL. A graceful stop gives 143 or 0."""
    state = {"Running": running, "Status": status, "ExitCode": exit_code, "Pid": 4711 if running else 0}

    assert container_process({"State": state}) == NodeProcess(4711 if running else None, expected)
