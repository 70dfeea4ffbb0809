"""Helpers for cluster tests: clusters with their own directory and ports, and HTTP calls to them.

The host may pause at any time, and a leader that was paused for an election timeout is replaced. So a test must not
assume that the leader stays the same, or that a request finds a leader. Use `ask`, which retries like a client. Use
`call` to test the error responses themselves.
"""

import http.client
import json
import os
import random
import signal
import socket
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from click.testing import CliRunner, Result

from bench.node import START_SECONDS_MAX, Node
from mufakat_server.services.cli.main import main
from mufakat_server.services.tools.launcher.backends.backend import Backend
from mufakat_server.services.tools.launcher.commands.nodes import start_nodes
from mufakat_server.services.tools.launcher.commands.status import state_of
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext, UpOptions, up
from mufakat_server.services.tools.launcher.home import Home, Record, new_cluster
from mufakat_server.services.tools.launcher.inspection.local_view import cluster_view_of
from mufakat_server.services.tools.launcher.inspection.waiting import wait_ready
from mufakat_server.services.tools.launcher.processes import holder, is_port_free, kill_all
from mufakat_server.services.tools.launcher.redis_ports import redis_port
from tests.cluster import forks
from tests.cluster.forks import COMMAND as COMMAND
from tests.cluster.forks import NO_PUBLIC_CAS
from tests.cluster.forks import STUB as STUB
from tests.helpers import WITHIN_SECONDS

ROOT = Path(__file__).parents[2]
GROUPS = ("lock", "queue", "cache")
#: The nodes of the combined topology.
NODES = ("node1", "node2", "node3")

#: Keeps the ports of test clusters below the range of ephemeral ports.
PORT_OFFSET_MAX = 14_000
#: Names the pytest-xdist worker (gw0, gw1, ...). It is unset without xdist.
WORKER_VARIABLE = "PYTEST_XDIST_WORKER"

#: Time limit for retries. An election takes one or two seconds, and a slow host may need several elections.
ASK_SECONDS_MAX = 20.0

#: Pause between retries.
ASK_AGAIN_SECONDS = 0.05


def free_port_offset(topology: str) -> int:
    """Returns an offset at which all ports of the topology are free. Up to ten xdist workers get disjoint ports."""
    worker = int(os.environ.get(WORKER_VARIABLE, "gw0").removeprefix("gw")) % 10
    for _ in range(100):
        # The ports of one cluster differ by less than ten, or by 100 to 400 more than a multiple of 500.
        offset = random.randrange(1_000 + 10 * worker, PORT_OFFSET_MAX, 500)
        cluster = replace(new_cluster(), record=Record("local", topology, offset))
        ports = [
            port
            for node in cluster.nodes().nodes
            for port in (node.client_port, cluster.nodes().peer_port(node), redis_port(cluster, node))
        ]
        if all(is_port_free("127.0.0.1", port) for port in ports if port):
            return offset
    raise AssertionError("no free range of ports was found")


def free_node_port() -> int:
    """Returns a client port for a single node that does not conflict with the nodes of other tests."""
    return 8_001 + free_port_offset("combined")


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def wait_until(condition: Callable[[], Any], *, timeout_seconds: float = WITHIN_SECONDS, what: str = "") -> Any:
    """Polls `condition` and returns its first true result. Fails after the timeout."""
    until = time.monotonic() + timeout_seconds
    while True:
        value = condition()
        if value:
            return value
        assert time.monotonic() < until, f"not within {timeout_seconds} s: {what or condition}"
        time.sleep(0.02)


@contextmanager
def cluster_in(folder: Path, environ: Mapping[str, str] | None = None, **options: Any) -> Iterator[LauncherContext]:
    """Yields the surroundings for a cluster in `folder`, with `PATH` and `environ`. Kills all its nodes on exit."""
    variables = {"PATH": "/usr/bin:/bin", **NO_PUBLIC_CAS, **(environ or {})}
    surroundings = LauncherContext(Home(folder), variables, **options)
    try:
        yield surroundings
    finally:
        kill_nodes_of(surroundings.home)


def kill_nodes_of(home: Home) -> None:
    """Sends SIGKILL to every node that uses a data directory of this home."""
    kill_all([process for folder in home.data_folders() if (process := holder(folder)) is not None])


@dataclass(frozen=True, slots=True)
class Cluster:
    """A cluster of real nodes that belongs to one test."""

    surroundings: LauncherContext
    backend: Backend
    port_offset: int

    def port(self, node_id: str) -> int:
        return self.backend.topology.node(node_id).client_port

    def ports(self, *, without: str = "") -> list[int]:
        return [node.client_port for node in self.backend.topology.nodes if node.id != without]

    def leader(self, group: str) -> str:
        """Waits until the group has a leader, and returns its id."""
        found = wait_until(lambda: cluster_view_of(self.backend).leaders(group))
        return max(found, key=lambda node_id: found[node_id].term)

    def start(self, *node_ids: str) -> None:
        """Starts the nodes that are not running, and waits until all given nodes are ready."""
        start_nodes(self.surroundings, node_ids)
        wait_ready(self.backend, [self.backend.topology.node(node_id) for node_id in node_ids])

    def data_dir(self, node_id: str) -> Path:
        return node_folder(self.surroundings, node_id) / "data"

    def log_records(self, node_id: str) -> list[dict[str, Any]]:
        lines = (node_folder(self.surroundings, node_id) / "node.log").read_text().splitlines()
        return [json.loads(line) for line in lines if line.startswith("{")]


def node_folder(surroundings: LauncherContext, node_id: str) -> Path:
    """Returns the folder with the log, the data directory and the marker files of a node in the combined topology."""
    return surroundings.home.root / "combined" / node_id


def mark(surroundings: LauncherContext, node_id: str, name: str) -> Path:
    """Creates a marker file that controls a node (see `stub_node.py`), and returns its path."""
    path = node_folder(surroundings, node_id) / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    return path


def kill_process_of(cluster: Cluster, node_id: str) -> None:
    """Sends SIGKILL directly to a node's process, without using the `mufakat` commands."""
    os.kill(cluster.backend.processes()[node_id].pid, signal.SIGKILL)
    # The process counts as running until the operating system has cleaned it up.
    wait_until(lambda: not cluster.backend.processes()[node_id].is_running)


@contextmanager
def frozen(cluster: Cluster, node_id: str) -> Iterator[None]:
    """Freezes a node inside the `with` block, and then waits until it is ready again."""
    node = cluster.backend.topology.node(node_id)
    cluster.backend.freeze(node)
    try:
        yield
    finally:
        cluster.backend.thaw(node)
        cluster.start(node_id)


@contextmanager
def running_cluster(
    folder: Path, environ: Mapping[str, str] | None = None, topology: str = "combined", **options: Any
) -> Iterator[Cluster]:
    """Runs a cluster in `folder` on free ports. See `cluster_in` for the arguments."""
    with cluster_in(folder, environ, **options) as surroundings:
        request = UpOptions(topology, "local", free_port_offset(topology))
        yield Cluster(surroundings, up(surroundings, request), request.port_offset)


def node_environ(**settings: object) -> dict[str, str]:
    """Returns an environment with these settings, and without those of the user."""
    variables = {f"MUFAKAT_{name.upper()}": str(value) for name, value in settings.items()}
    return {"PATH": os.environ["PATH"], **NO_PUBLIC_CAS, **variables}


def start_node(
    port: int,
    *,
    command=COMMAND,
    log: Path | None = None,
    popen=forks.popen,
    start_seconds_max: float = START_SECONDS_MAX,
    **settings: object,
) -> Node:
    """Starts a node without the launcher. By default, it is the only node of its cluster."""
    environ = node_environ(**{"cluster": f"node1=127.0.0.1:{port}", **settings})
    return Node(command, ("127.0.0.1", port), environ, log, popen, start_seconds_max)


@contextmanager
def single_node(folder: Path, **settings: str) -> Iterator[int]:
    """Runs one node with all services, which needs far less CPU time than a cluster. Yields its client port."""
    with start_node(free_node_port(), data_dir=folder, log_level="error", **settings) as node:
        yield node.port


def patched_cluster(folder: Path, module: str) -> AbstractContextManager[Cluster]:
    """Like `running_cluster`, but the nodes run a module of this folder instead of `mufakat serve`."""
    command = (sys.executable, "-m", f"tests.cluster.{module}")
    return running_cluster(folder, {"PYTHONPATH": str(ROOT)}, serve_command=command)


def reasons(port: int) -> dict[str, str]:
    """Returns the reasons why the node is not ready, by group."""
    status, answer = call(port, "/readyz")
    assert status in (200, 503), answer
    return answer["reasons"] if status == 503 else {}


def call(
    port: int,
    path: str,
    body: Any = None,
    *,
    headers: dict[str, str] | None = None,
    timeout_seconds: float = 5.0,
) -> tuple[int, Any]:
    """Sends one request (a POST if there is a body). Returns the status and the decoded response.

    Raises:
        OSError, http.client.HTTPException: the node is unreachable or closed the connection.
    """
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=timeout_seconds)
    try:
        content = None if body is None else json.dumps(body)
        sent = {"Content-Type": "application/json", **(headers or {})} if content else headers or {}
        connection.request("GET" if content is None else "POST", path, content, sent)
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    finally:
        connection.close()


def ask(
    port: int,
    path: str,
    body: Any = None,
    *,
    headers: dict[str, str] | None = None,
    timeout_seconds: float = 5.0,
    within_seconds: float = ASK_SECONDS_MAX,
) -> tuple[int, Any]:
    """Works like `call`, but retries during a leader change as docs/reference/http-api.md recommends.

    Status 503 means "not done" and 504 means "outcome unknown". Both are retried with the same Idempotency-Key, so
    the request is applied at most once. Any other response is returned at once. Do not use this function to test
    503 or 504.

    Raises:
        AssertionError: the status was still 503 or 504 after `within_seconds`.
        OSError, http.client.HTTPException: the node is unreachable or closed the connection.
    """
    sent = {"Idempotency-Key": uuid.uuid4().hex, **(headers or {})}
    until = time.monotonic() + within_seconds
    while True:
        status, answer = call(port, path, body, headers=sent, timeout_seconds=timeout_seconds)
        if status not in (503, 504):
            return status, answer
        assert time.monotonic() < until, f"{path} on {port} after {within_seconds} s: {status} {answer}"
        time.sleep(ASK_AGAIN_SECONDS)


def wait_raised(port: int, headers: dict[str, str] | None = None) -> None:
    """Waits until the node uses its newest log version. Before that, a ready node omits newer response fields."""

    def is_raised() -> bool:
        groups = call(port, "/status", headers=headers)[1]["groups"].values()
        return all(each["version"] == each["known"] for each in groups)

    wait_until(is_raised)


def replicas_agree(ports: list[int], group: str) -> bool:
    """Waits until the nodes have the same applied index. Returns True if they have the same state there."""

    def hashes() -> set[str]:
        answers = [ask(port, f"/admin/hash?group={group}")[1] for port in ports]
        is_one_index = len({answer["applied_index"] for answer in answers}) == 1
        return {answer["hash"] for answer in answers} if is_one_index else set()

    return len(wait_until(hashes)) == 1


def states(surroundings: LauncherContext) -> dict[str, str]:
    """Returns the state of each node, as shown by `mufakat status`."""
    return {seat.node.id: state_of(seat) for seat in cluster_view_of(surroundings.require_backend()).nodes}


def running(home: Home) -> list[str]:
    """Returns the ids of the nodes whose data directory in this home is locked by a process."""
    return [folder.parent.name for folder in home.data_folders() if holder(folder) is not None]


def mufakat(home: Home, *arguments: str) -> Result:
    """Runs a `mufakat` command in this process for the given home directory."""
    return CliRunner().invoke(main, arguments, env={"MUFAKAT_HOME": str(home.root)})


def environ_of(shell: LauncherContext, node_id: str) -> dict[str, str]:
    """Returns the environment of a stub node. For a fork, /proc shows that of its server."""
    return call(shell.require_backend().topology.node(node_id).client_port, "/environ")[1]


def served(surroundings: LauncherContext) -> list[str | None]:
    """Returns the Redis address that each node reports."""
    return [seat.report.redis for seat in cluster_view_of(surroundings.require_backend()).nodes if seat.report]
