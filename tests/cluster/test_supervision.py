"""What `mufakat up` and its kin do, with stand-ins for the nodes."""

import json
import os
import signal
import socket
import stat
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from mufakat_server.services.launcher import processes, status
from mufakat_server.services.launcher.backend import NodeProcess
from mufakat_server.services.launcher.cluster_view import Roster, roster
from mufakat_server.services.launcher.containers import DockerBackend, container_process
from mufakat_server.services.launcher.engine import Engine, ImageNotBuilt
from mufakat_server.services.launcher.errors import ClusterError, InTheWay, NoCluster, UsageError
from mufakat_server.services.launcher.home import Record
from mufakat_server.services.launcher.lifecycle import Request, choose_mode, down, up
from mufakat_server.services.launcher.nodes import kill_leader, kill_nodes, start_nodes, stop_nodes
from mufakat_server.services.launcher.status import next_steps, status_json, status_text
from mufakat_server.services.launcher.waiting import wait_ready
from mufakat_server.services.version import VERSION
from tests.cluster.tools import STUB, cluster_in, running, states, wait_until

pytestmark = pytest.mark.cluster

NODES = ["node1", "node2", "node3"]


def make_file(surroundings, node_id: str, name: str) -> Path:
    """Put one of the files that the stand-in obeys where it looks for them."""
    folder = surroundings.home.root / "combined" / node_id
    folder.mkdir(parents=True, exist_ok=True)
    (folder / name).touch()
    return folder / name


def test_up_starts_every_node_and_tells_how_they_are(surroundings, request_combined):
    """The format of the JSON is a contract."""
    backend = up(surroundings, request_combined)

    found, address = roster(backend), f"127.0.0.1:{8001 + request_combined.port_offset}"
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


def test_a_further_up_starts_nothing_that_somebody_has_ended(stubs, request_combined, capsys):
    """But all of them: then the machine was switched off."""
    before = stubs.require_backend().processes()
    assert before == up(stubs, request_combined).processes()
    assert "is up already" in capsys.readouterr().out
    with pytest.raises(InTheWay, match=r"combined, local mode.*you asked for separated.*mufakat down"):
        up(stubs, Request("separated", "local"))

    kill_nodes(stubs, ["node2"])
    with pytest.raises(InTheWay, match=r"half up.*node2 \(dead\).*mufakat start node2"):
        up(stubs, request_combined)
    assert states(stubs) == {"node1": "running", "node2": "dead", "node3": "running"}

    kill_nodes(stubs, ["node1", "node3"])
    up(stubs, request_combined)
    assert {"running"} == set(states(stubs).values())


def test_a_taken_port_is_named_and_nothing_is_started(surroundings, request_combined, tmp_path):
    port = 8002 + request_combined.port_offset
    with socket.create_server(("127.0.0.1", port)), pytest.raises(InTheWay) as raised:
        up(surroundings, request_combined)
    assert f"Port {port} (node2) on 127.0.0.1: taken by another program" in str(raised.value)
    assert "--port-offset" in str(raised.value)

    with cluster_in(tmp_path / "other", serve_command=STUB, detect=surroundings.detect) as other:
        cluster = up(other, request_combined).cluster.id
        with pytest.raises(InTheWay, match=f"taken by node1 of the cluster {cluster}"):
            up(surroundings, request_combined)
    assert surroundings.home.record() is None


def test_a_node_that_ends_while_starting_is_told_with_its_last_lines(surroundings, request_combined):
    make_file(surroundings, "node3", "refuse")

    with pytest.raises(ClusterError, match=r"node3 ended while starting(.|\n)*the stub was told to refuse"):
        up(surroundings, request_combined)


def test_a_wait_for_nodes_that_never_get_ready_ends_with_their_reason(stubs):
    backend = stubs.require_backend()
    make_file(stubs, "node2", "unready")

    with pytest.raises(ClusterError, match=r"Not ready after 0 s: node2 \(lock: no leader is known\)"):
        wait_ready(backend, backend.topology.nodes, timeout_seconds=0.2)


@pytest.mark.parametrize(
    ("variable", "text", "told"),
    [
        ("MUFAKAT_LOG_LEVLE", "debug", "MUFAKAT_LOG_LEVLE"),
        # The commands could not ask the nodes anything, and `up` would wait in vain.
        ("MUFAKAT_AUTH_TOKENS", "client:abcdefgh1", "one must be admin:token"),
    ],
)
def test_a_wrong_variable_stops_up_before_anything_starts(surroundings, request_combined, variable, text, told):
    with pytest.raises(UsageError, match=told):
        up(replace(surroundings, environ={**surroundings.environ, variable: text}), request_combined)

    assert surroundings.home.record() is None


def test_single_nodes_are_ended_and_started_again(stubs, capsys):
    """Whoever killed one, and however: it stays down, and the status tells the two apart."""
    os.kill(stubs.require_backend().processes()["node1"].pid or 0, signal.SIGKILL)
    stop_nodes(stubs, ["node2"])
    wait_until(lambda: states(stubs)["node1"] == "dead")
    assert states(stubs) == {"node1": "dead", "node2": "stopped", "node3": "running"}

    before = stubs.require_backend().processes()
    start_nodes(stubs, ["node3"])
    stop_nodes(stubs, ["node2"])
    printed = capsys.readouterr().out
    assert "node3 runs already" in printed and "node2 does not run (stopped)" in printed
    assert before == stubs.require_backend().processes()
    with pytest.raises(UsageError, match=r"'node9'.*node1, node2, node3"):
        stop_nodes(stubs, ["node9"])

    start_nodes(stubs, ["node1", "node2", "node1"])
    assert {"running"} == set(states(stubs).values())


def test_kill_leader_kills_it_and_names_the_next(stubs, capsys, monkeypatch):
    """Right after the last leader was killed there may be none for a moment; that is waited for."""
    looks, real = [], Roster.leaders

    def none_at_first(*arguments):
        looks.append("look")
        return {} if len(looks) < 3 else real(*arguments)

    monkeypatch.setattr(Roster, "leaders", none_at_first)

    kill_leader(stubs, "queue")

    printed = capsys.readouterr().out
    assert states(stubs)["node1"] == "dead"
    assert "led queue at term 1 and was killed" in printed
    assert "node2 leads queue now at term 2" in printed


def test_kill_leader_is_refused_where_there_can_be_none(stubs):
    with pytest.raises(UsageError, match=r"'locks'.*lock, queue, cache"):
        kill_leader(stubs, "locks")
    kill_nodes(stubs, NODES)

    with pytest.raises(ClusterError, match=r"'lock' has no leader now\. `mufakat status` shows why"):
        kill_leader(stubs, "lock")


def test_what_is_kept_is_for_its_owner_alone(stubs):
    """Other users of the machine must not be able to speak to the nodes as a node."""
    root = stubs.home.root

    modes = [stat.S_IMODE(path.stat().st_mode) for path in (root, root / "cluster_secret", root / "cluster.json")]

    assert modes == [0o700, 0o600, 0o600]
    assert len((root / "cluster_secret").read_text()) > 16


def test_down_keeps_what_the_nodes_stored_and_a_wipe_does_not(stubs, capsys):
    kept = make_file(stubs, "node1", "anything")

    down(stubs, wipe=False)
    assert (running(stubs.home), stubs.home.record(), kept.exists()) == ([], None, True)
    with pytest.raises(NoCluster, match="home"):
        down(stubs, wipe=False)

    down(stubs, wipe=True)
    assert not (stubs.home.root / "combined").exists()
    assert "was down already" in capsys.readouterr().out
    with pytest.raises(NoCluster):
        down(stubs, wipe=True)


def test_two_commands_at_once_do_not_start_nodes_twice(surroundings, request_combined):
    with surroundings.home.exclusive(), pytest.raises(InTheWay, match="Another mufakat command"):
        up(surroundings, request_combined)


def test_nodes_that_do_not_stop_are_waited_for_all_at_once(surroundings, request_combined, monkeypatch, capsys):
    """Three that hang take as long as one."""
    graces: list[float] = []
    real = processes.Process.wait_end
    monkeypatch.setattr(
        processes.Process, "wait_end", lambda self, seconds: graces.append(seconds) or real(self, min(seconds, 0.3))
    )
    for node_id in NODES:
        make_file(surroundings, node_id, "hang")
    up(surroundings, request_combined)

    down(surroundings, wipe=False)

    assert running(surroundings.home) == []
    assert sorted(graces[:3], reverse=True) == graces[:3]
    assert "node2 did not stop within" in capsys.readouterr().out


def test_status_names_the_versions_of_the_program_where_they_differ(stubs, monkeypatch):
    def shown() -> str:
        backend = stubs.require_backend()
        return status_text(backend, roster(backend))

    one = shown()
    assert ", version stub, " in one.splitlines()[0]
    # As after `git pull`: the nodes go on with what they were started with.
    assert f"This program is {VERSION}. A node has that from its next start on." in one
    monkeypatch.setattr(status, "VERSION", "stub")
    assert 1 == shown().count("stub")

    upgraded = replace(stubs, serve_command=("/usr/bin/env", "MUFAKAT_VERSION=7.1", *STUB))
    stop_nodes(upgraded, ["node2"])
    start_nodes(upgraded, ["node2"])
    several = shown()
    assert "version" not in several.splitlines()[0]
    assert "The nodes have different releases: 7.1 on node2; stub on node1, node3." in several


# Logs


def following(surroundings) -> "subprocess.Popen[str]":
    """`mufakat logs --follow` of that cluster."""
    return subprocess.Popen(
        [sys.executable, "-m", "mufakat_server.services.cli", "logs", "--follow"],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        cwd=Path(__file__).parents[2], env={**surroundings.environ, "MUFAKAT_HOME": str(surroundings.home.root)},
    )  # fmt: skip


def test_followed_logs_go_on_over_a_roll_over_and_end_quietly_when_interrupted(stubs):
    """Ctrl-C is how one leaves; it is no accident."""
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


def test_logs_end_quietly_when_nobody_reads_them_any_more(stubs):
    """`mufakat logs | head`."""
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


# Processes or containers


def test_the_mode_is_what_was_asked_for_or_what_is_possible(surroundings, capsys):
    with pytest.raises(ClusterError, match=r"this is a test.*--mode local"):
        choose_mode(surroundings, "docker")

    assert choose_mode(surroundings, None) == "local"
    assert "Mode: local, because this is a test." in capsys.readouterr().out


def test_an_image_that_cannot_be_built_leads_to_local_mode(surroundings, request_combined, capsys, monkeypatch):
    """The first command of the README works on a machine with an engine and no way to the image. But who says docker
    means it."""

    def prepare(self: DockerBackend) -> None:
        raise ImageNotBuilt("The image could not be built.")

    monkeypatch.setattr(DockerBackend, "prepare", prepare)
    with_engine = replace(surroundings, detect=lambda: Engine("20.10", ("docker-compose",)))
    with pytest.raises(ImageNotBuilt):
        up(with_engine, replace(request_combined, mode="docker"))
    assert surroundings.home.record() is None

    up(with_engine, replace(request_combined, mode=None))

    assert surroundings.home.record() == Record("local", "combined", request_combined.port_offset)
    assert "Mode: local after all" in capsys.readouterr().out


def test_an_up_that_says_nothing_is_as_the_last_one(stubs, request_combined, capsys):
    """Else it would start other nodes, on other ports, without the data of these."""
    down(stubs, wipe=False)

    up(replace(stubs, detect=lambda: Engine("20.10", ("docker-compose",))), Request())

    assert stubs.home.record() == Record("local", "combined", request_combined.port_offset)
    assert "Mode: local, as before." in capsys.readouterr().out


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
def test_a_containers_state_tells_stopped_from_dead(running, status, exit_code, expected):
    """137 is SIGKILL, from whomever; 143 and 0 are what a request to stop leaves behind."""
    state = {"Running": running, "Status": status, "ExitCode": exit_code, "Pid": 4711 if running else 0}

    assert container_process({"State": state}) == NodeProcess(4711 if running else None, expected)
