"""Tests a single real node: its ports, files, signals and cluster id."""

import http.client
import json
import os
import signal
import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from redis import Redis

from bench.node import Node
from mufakat_server.common.settings.config import PEER_PORT_OFFSET
from tests.cluster import forks
from tests.cluster.tools import COMMAND, call, free_node_port, free_port, reasons, start_node, wait_until

resource = pytest.importorskip("resource")
pytestmark = [pytest.mark.cluster, pytest.mark.long]

SECRET = "only for these tests"
#: A low limit for the number of open files and sockets.
FEW_DESCRIPTORS = 150


def start(folder: Path, prepare: Callable[[], object] | None = None, *, port: int = 0, **settings: str) -> Node:
    """Starts a single node that also has a peer port. Its process calls `prepare` first."""
    # If the host pauses, even a single node steps down. Let requests wait for the next election.
    waits = {"leader_wait_ms": "20000", "request_timeout_ms": "20000"}
    return start_node(
        port or free_node_port(),
        log=folder / "node.log",
        popen=partial(subprocess.Popen, preexec_fn=prepare) if prepare else forks.popen,
        start_seconds_max=60,
        cluster_secret=SECRET,
        data_dir=folder / "data",
        log_format="json",
        **waits | settings,
    )


def connect(node: Node) -> socket.socket:
    return socket.create_connection((node.host, node.port), timeout=10)


def events_of(node: Node) -> list[dict[str, Any]]:
    return [json.loads(line) for line in node.log.read_text().splitlines()]


def exchange(port: int, sent: bytes) -> tuple[str, dict[str, str], Any]:
    """Sends raw bytes. Returns the status line, the headers and the decoded body of the response."""
    with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:
        connection.sendall(sent)
        answer = http.client.HTTPResponse(connection)
        answer.begin()
        body = answer.read()
    version = {10: "HTTP/1.0", 11: "HTTP/1.1"}[answer.version]
    return f"{version} {answer.status}", dict(answer.getheaders()), json.loads(body)


def test_ports_use_our_listener_with_the_configured_limits(tmp_path):
    """This covers the client port and the peer port. tests/common/test_listener.py tests the listener itself."""
    limits = {"connections_max": "3", "header_timeout_ms": "2000", "body_timeout_ms": "400"}
    lock = b"POST /lock/acquire HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    with start(tmp_path, **limits) as node, ExitStack() as connections:
        for port in (node.port, node.port + PEER_PORT_OFFSET):
            first, headers, answer = exchange(port, b"GET /livez HTTP/1.1\r\n\r\n")
            assert (first, answer["ok"], bool(answer["reason"])) == ("HTTP/1.1 400", False, True)
            assert headers["Content-Type"] == "application/json; charset=utf-8"
        assert not any("exception" in event for event in events_of(node))
        first, _, answer = exchange(node.port, lock + b'Content-Length: 900\r\n\r\n{"key": ')
        assert (first, answer["reason"]) == ("HTTP/1.1 408", "too_slow")
        silent = [connections.enter_context(connect(node)) for _ in range(3)]
        first, _, answer = exchange(node.port, lock + b"Content-Length: 0\r\n\r\n")
        assert (first, answer["reason"]) == ("HTTP/1.1 429", "overloaded")
        assert [connection.recv(1) for connection in silent] == [b""] * 3
        assert call(node.port, "/lock/acquire", {"key": "k", "client_id": "c"})[1]["ok"]
        refused = 'http_refused_total{listener="clients",reason="too_slow"} 1.0'
        with urlopen(f"http://127.0.0.1:{node.port}/metrics", timeout=10) as metrics:
            assert refused in metrics.read().decode()


def test_node_stores_its_cluster_id_and_refuses_to_start_with_another(tmp_path):
    port = free_node_port()
    for settings in ({"cluster_id": "c-1"}, {}):
        with start(tmp_path, port=port, **settings) as node:
            status, health = call(node.port, "/status")[1], call(node.port, "/health")[1]
        assert (status["cluster"], health["cluster"]) == ("c-1", "c-1")
        assert status["data_dir"] == str(tmp_path / "data")

    node = start(tmp_path, cluster_id="c-2")
    assert node.process.wait(timeout=30) == 1
    log = node.log.read_text()
    assert "belongs to cluster c-1, but MUFAKAT_CLUSTER_ID is c-2" in log
    assert "set MUFAKAT_CLUSTER_ID to c-1 or unset it" in log
    assert "Traceback" not in log


def test_sighup_reopens_the_log_file(tmp_path):
    """`logrotate` renames the file and then sends SIGHUP."""
    log, renamed = tmp_path / "log", tmp_path / "renamed"
    with start(tmp_path, log_file=str(log)) as node:
        log.rename(renamed)
        node.process.send_signal(signal.SIGHUP)
        wait_until(lambda: log.exists() and "log file reopened" in log.read_text())
        before = renamed.read_text()

        node.process.send_signal(signal.SIGTERM)

        assert node.process.wait(timeout=30) == 0
        assert ("stopping" in log.read_text(), renamed.read_text()) == (True, before)


def test_sighup_stops_a_node_only_if_its_terminal_was_closed(tmp_path):
    ours, its = os.openpty()
    with start(tmp_path, lambda: os.dup2(its, 0)) as node:
        os.close(its)
        node.process.send_signal(signal.SIGHUP)
        wait_until(lambda: "log file reopened" in node.log.read_text())

        os.close(ours)
        node.process.send_signal(signal.SIGHUP)

        assert node.process.wait(timeout=30) == 0
        assert "stopping" in node.log.read_text()


def put(connection: http.client.HTTPConnection, key: str, value: str) -> int:
    """Writes a cache key over an existing connection and returns the HTTP status."""
    body = json.dumps({"key": key, "val": value})
    connection.request("POST", "/cache/put", body, {"Content-Type": "application/json"})
    answer = connection.getresponse()
    answer.read()
    return answer.status


def has_spoken(connection: socket.socket) -> bool:
    """Returns True if the peer has sent data or closed the connection."""
    connection.setblocking(False)
    try:
        connection.recv(1)
    except BlockingIOError:
        return False
    except OSError:
        pass
    return True


@pytest.mark.nightly
def test_node_reserves_file_descriptors_for_its_own_use(tmp_path):
    """Regression: 146 idle connections at `ulimit -n 150` stopped a leader with advice about its disk.

    The node must reject extra clients, log the reason, and still respond to health checks.
    """
    few = (FEW_DESCRIPTORS, FEW_DESCRIPTORS)
    node = start(tmp_path, lambda: resource.setrlimit(resource.RLIMIT_NOFILE, few), wal_segment_bytes="65536")
    writer = http.client.HTTPConnection("127.0.0.1", node.port, timeout=30)
    with node, closing(writer), ExitStack() as connections:
        assert put(writer, "key", "x") == 200
        silent = [connections.enter_context(connect(node)) for _ in range(2 * FEW_DESCRIPTORS)]
        wait_until(lambda: sum(map(has_spoken, silent)) > FEW_DESCRIPTORS)

        # Every few writes need a new log segment.
        written = [put(writer, f"key{number}", "x" * 20_000) for number in range(20)]
        status, _ = call(node.port, "/livez")
        descriptors = len(os.listdir(f"/proc/{node.process.pid}/fd"))
        text = "\n".join(event["event"] for event in events_of(node))

        assert written == [200] * 20
        assert status == 200
        assert descriptors <= FEW_DESCRIPTORS - 40
        assert "the limit of open files is low: fewer connections are allowed than configured" in text
        assert 1 <= text.count("connections are rejected") < 10
        node.process.send_signal(signal.SIGTERM)
        assert node.process.wait(timeout=30) == 0


@pytest.mark.nightly
def test_node_with_a_changed_id_names_the_id_of_its_data(tmp_path):
    with start(tmp_path) as node:
        port = node.port
    waits = {"leader_wait_ms": "0", "request_timeout_ms": "1000"}

    renamed = start(tmp_path, port=port, node_id="first", cluster=f"first=127.0.0.1:{port}", **waits)
    try:
        expected = "its data belongs to node1, but this node is first; correct MUFAKAT_NODE_ID"
        wait_until(lambda: expected in renamed.log.read_text(), timeout_seconds=60)
        wait_until(lambda: reasons(port) == dict.fromkeys(("lock", "queue", "cache"), expected))
        doctor = subprocess.run([*COMMAND, "doctor", "--node", f"http://127.0.0.1:{port}"], capture_output=True)
        assert expected in doctor.stdout.decode(), doctor.stdout
    finally:
        renamed.kill()


def test_sentinel_names_the_container_to_a_client_inside_its_network(tmp_path):
    """A connection to the loopback interface of a container comes from inside."""
    port, redis_port = free_node_port(), free_port()
    sites = {"site_internal": f"cache=127.0.0.1:{port}", "redis_site": "node1=192.0.2.5:7000"}

    with start(tmp_path, port=port, redis_port=str(redis_port), **sites), Redis(port=redis_port) as client:
        master = client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mufakat")

    assert master == [b"127.0.0.1", b"%d" % redis_port]
