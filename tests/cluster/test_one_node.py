"""One real node with its settings: its ports, its files, and whose it is."""

import http.client
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from tests.cluster.tools import call, free_node_port, is_ready, wait_until

resource = pytest.importorskip("resource")
pytestmark = [pytest.mark.cluster, pytest.mark.long]

SECRET = "only for these tests"
#: Files and sockets of the node that has few.
FEW_DESCRIPTORS = 150


class Node:
    """A node of one, with a port for peers."""

    def __init__(
        self, folder: Path, prepare: Callable[[], object] | None = None, *, port: int = 0, **settings: str
    ) -> None:
        self.port = port or free_node_port()
        self.peer_port = self.port + 10_000
        self.log = folder / "node.log"
        environ = {
            "PATH": os.environ["PATH"],
            "MUFAKAT_CLUSTER": f"node1=127.0.0.1:{self.port}",
            "MUFAKAT_CLUSTER_SECRET": SECRET,
            "MUFAKAT_DATA_DIR": str(folder / "data"),
            "MUFAKAT_LOG_FORMAT": "json",
            # A machine that stands still costs a lone node its office for an election; its clients wait for that.
            "MUFAKAT_LEADER_WAIT_MS": "20000",
            "MUFAKAT_REQUEST_TIMEOUT_MS": "20000",
            **{f"MUFAKAT_{name.upper()}": value for name, value in settings.items()},
        }
        with self.log.open("wb") as stderr:
            command = [sys.executable, "-m", "mufakat_server.services.cli", "serve"]
            self.process = subprocess.Popen(command, env=environ, stderr=stderr, preexec_fn=prepare)

    def wait_ready(self) -> None:
        wait_until(lambda: self.process.poll() is not None or is_ready(self.port), timeout_seconds=60)
        assert self.process.poll() is None, self.log.read_text()

    def events(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.log.read_text().splitlines()]


def exchange(port: int, sent: bytes) -> tuple[str, dict[str, str], Any]:
    """Send these bytes; the first line, the headers and the decoded body of what is answered."""
    with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:
        connection.sendall(sent)
        answer = http.client.HTTPResponse(connection)
        answer.begin()
        body = answer.read()
    version = {10: "HTTP/1.0", 11: "HTTP/1.1"}[answer.version]
    return f"{version} {answer.status}", dict(answer.getheaders()), json.loads(body)


def test_the_ports_are_behind_our_listener_and_its_bounds_are_those_of_the_settings(tmp_path):
    """For clients and for peers. (What the listener does is shown in tests/common/test_listener.py.)"""
    node = Node(tmp_path, connections_max="3", header_timeout_ms="5000", body_timeout_ms="400")
    lock = b"POST /lock/acquire HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    silent: list[socket.socket] = []
    try:
        node.wait_ready()
        for port in (node.port, node.peer_port):
            first, headers, answer = exchange(port, b"GET /livez HTTP/1.1\r\n\r\n")
            assert (first, answer["ok"], bool(answer["reason"])) == ("HTTP/1.1 400", False, True)
            assert headers["Content-Type"] == "application/json; charset=utf-8"
        assert not any("exception" in event for event in node.events())
        first, _, answer = exchange(node.port, lock + b'Content-Length: 900\r\n\r\n{"key": ')
        assert (first, answer["reason"]) == ("HTTP/1.1 408", "too_slow")
        silent += [socket.create_connection(("127.0.0.1", node.port), timeout=10) for _ in range(3)]
        first, _, answer = exchange(node.port, lock + b"Content-Length: 0\r\n\r\n")
        assert (first, answer["reason"]) == ("HTTP/1.1 429", "overloaded")
        assert [connection.recv(1) for connection in silent] == [b""] * 3
        assert call(node.port, "/lock/acquire", {"key": "k", "client_id": "c"})[1]["ok"]
        refused = 'http_refused_total{listener="clients",reason="too_slow"} 1.0'
        with urlopen(f"http://127.0.0.1:{node.port}/metrics", timeout=10) as metrics:
            assert refused in metrics.read().decode()
    finally:
        for connection in silent:
            connection.close()
        node.process.kill()
        node.process.wait()


def test_a_node_keeps_its_clusters_id_and_does_not_start_with_another(tmp_path):
    """The data of one cluster is never served as another's."""
    port = 0
    for settings in ({"cluster_id": "c-1"}, {}):
        node = Node(tmp_path, port=port, **settings)
        port = node.port
        try:
            node.wait_ready()
            status, health = call(node.port, "/status")[1], call(node.port, "/health")[1]
        finally:
            node.process.kill()
            node.process.wait()
        assert (status["cluster"], health["cluster"]) == ("c-1", "c-1")
        assert status["data_dir"] == str(tmp_path / "data")

    node = Node(tmp_path, cluster_id="c-2")
    assert node.process.wait(timeout=30) == 1
    log = node.log.read_text()
    assert "is of the cluster c-1, and MUFAKAT_CLUSTER_ID says c-2" in log
    assert "set MUFAKAT_CLUSTER_ID to c-1 or leave it out" in log
    assert "Traceback" not in log


def test_sighup_lets_a_node_begin_its_log_anew(tmp_path):
    """`logrotate` renames it, and then sends the signal."""
    log, renamed = tmp_path / "log", tmp_path / "renamed"
    node = Node(tmp_path, log_file=str(log))
    try:
        node.wait_ready()
        log.rename(renamed)
        node.process.send_signal(signal.SIGHUP)
        wait_until(lambda: log.exists() and "log file opened anew" in log.read_text())
        before = renamed.read_text()

        node.process.terminate()

        assert node.process.wait(timeout=30) == 0
        assert ("stopping" in log.read_text(), renamed.read_text()) == (True, before)
    finally:
        node.process.kill()
        node.process.wait()


def test_sighup_ends_a_node_whose_terminal_is_gone_and_no_other(tmp_path):
    """Who closes a window leaves no node behind."""
    ours, its = os.openpty()
    node = Node(tmp_path, lambda: os.dup2(its, 0))
    os.close(its)
    try:
        node.wait_ready()
        node.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "no log file that SIGHUP" in node.log.read_text())

        os.close(ours)
        node.process.send_signal(signal.SIGHUP)

        assert node.process.wait(timeout=30) == 0
        assert "stopping" in node.log.read_text()
    finally:
        node.process.kill()
        node.process.wait()


def put(connection: http.client.HTTPConnection, key: str, value: str) -> int:
    """The status of a write on a connection that is there already."""
    body = json.dumps({"key": key, "val": value})
    connection.request("POST", "/cache/put", body, {"Content-Type": "application/json"})
    answer = connection.getresponse()
    answer.read()
    return answer.status


def has_spoken(connection: socket.socket) -> bool:
    """Whether the other side has sent something or closed."""
    connection.setblocking(False)
    try:
        connection.recv(1)
    except BlockingIOError:
        return False
    except OSError:
        pass
    return True


def test_a_node_keeps_descriptors_for_itself(tmp_path):
    """Goal: 146 silent connections at `ulimit -n 150` ended a leader, with advice about its disk. It turns clients
    away, says why, and answers who asks how it is."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    few = (FEW_DESCRIPTORS, FEW_DESCRIPTORS)
    node = Node(tmp_path, lambda: resource.setrlimit(resource.RLIMIT_NOFILE, few), wal_segment_bytes="65536")
    silent = []
    writer = http.client.HTTPConnection("127.0.0.1", node.port, timeout=30)
    try:
        node.wait_ready()
        assert put(writer, "key", "x") == 200
        for _ in range(2 * FEW_DESCRIPTORS):
            silent.append(socket.create_connection(("127.0.0.1", node.port), timeout=10))
        wait_until(lambda: sum(map(has_spoken, silent)) > FEW_DESCRIPTORS)

        # Every few of these need a new file.
        written = [put(writer, f"key{number}", "x" * 20_000) for number in range(20)]
        status, _ = call(node.port, "/livez")
        descriptors = len(os.listdir(f"/proc/{node.process.pid}/fd"))
        text = "\n".join(event["event"] for event in node.events())

        assert written == [200] * 20
        assert status == 200
        assert descriptors <= FEW_DESCRIPTORS - 40
        assert "the limit of open files is low: fewer clients are served than are set" in text
        assert 1 <= text.count("connections are turned away") < 10
        node.process.send_signal(signal.SIGTERM)
        assert node.process.wait(timeout=30) == 0
    finally:
        node.process.kill()
        node.process.wait()
        for connection in (writer, *silent):
            connection.close()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == before
