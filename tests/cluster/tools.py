"""What the cluster tests share: a cluster in a folder and on ports of its own, and HTTP calls to it.

The rule of these tests: a machine may stand still at any moment, and a leader that did so for 0.2 s steps down, by
design. So no test counts on who leads from one statement to the next, nor on a request that meets a leader: `ask` is
how a client calls, and `call` is for the tests that are about refusals themselves.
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
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from click.testing import CliRunner, Result

from mufakat_server.services.cli.main import main
from mufakat_server.services.launcher.backend import Backend
from mufakat_server.services.launcher.cluster_view import roster
from mufakat_server.services.launcher.home import Home, Record, new_cluster
from mufakat_server.services.launcher.lifecycle import Request, Surroundings, up
from mufakat_server.services.launcher.processes import holder, is_port_free, kill_all
from mufakat_server.services.launcher.redis_ports import redis_port
from mufakat_server.services.launcher.status import state_of
from tests.helpers import WITHIN_SECONDS

#: What a stand-in for a node is started with.
STUB = (sys.executable, str(Path(__file__).with_name("stub_node.py")))

#: Ports of test clusters end below the range from which the system hands out ports of its own.
PORT_OFFSET_MAX = 14_000
#: The worker of pytest-xdist that this is: gw0, gw1 and so on; unset: the only one.
WORKER_VARIABLE = "PYTEST_XDIST_WORKER"

#: How long a client asks again; an election takes a second or two, and a slow machine may need several.
ASK_SECONDS_MAX = 20.0

#: Pause before asking again.
ASK_AGAIN_SECONDS = 0.05


def free_port_offset(topology: str) -> int:
    """An offset at which every port of a topology is free now. None of nine other workers takes one of them, also
    while a node is down."""
    worker = int(os.environ.get(WORKER_VARIABLE, "gw0").removeprefix("gw")) % 10
    for _ in range(100):
        # The ports of one cluster differ by less than ten, or by 100 to 400 more than a multiple of 500.
        offset = random.randrange(1_000 + 10 * worker, PORT_OFFSET_MAX, 500)
        cluster = replace(new_cluster(), record=Record("local", topology, offset))
        ports = [
            port
            for node in cluster.nodes().nodes
            for port in (node.client_port, node.peer_port, redis_port(cluster, node))
        ]
        if all(is_port_free("127.0.0.1", port) for port in ports if port):
            return offset
    raise AssertionError("no free range of ports was found")


def free_node_port() -> int:
    """A port for the clients of a single node, which no other test's node has."""
    return 8_001 + free_port_offset("combined")


def free_port() -> int:
    """A port that is free now."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


def wait_until(condition: Callable[[], Any], *, timeout_seconds: float = WITHIN_SECONDS, what: str = "") -> Any:
    """Poll until `condition` gives something true and return that; fails once the time is over."""
    until = time.monotonic() + timeout_seconds
    while True:
        value = condition()
        if value:
            return value
        assert time.monotonic() < until, f"not within {timeout_seconds} s: {what or condition}"
        time.sleep(0.02)


@contextmanager
def cluster_in(folder: Path, environ: Mapping[str, str] | None = None, **options: Any) -> Iterator[Surroundings]:
    """Surroundings for a test's own cluster, `environ` besides a `PATH`; whatever still runs in the end is killed."""
    surroundings = Surroundings(Home(folder), {"PATH": "/usr/bin:/bin", **(environ or {})}, **options)
    try:
        yield surroundings
    finally:
        kill_nodes_of(surroundings.home)


def kill_nodes_of(home: Home) -> None:
    """SIGKILL for every node that runs on a data directory of this home."""
    kill_all([process for folder in home.data_folders() if (process := holder(folder)) is not None])


@dataclass(frozen=True, slots=True)
class Cluster:
    """A cluster of real nodes that a test may do with as it likes."""

    surroundings: Surroundings
    backend: Backend
    port_offset: int

    def port(self, node_id: str) -> int:
        """Where clients reach that node."""
        return self.backend.topology.node(node_id).client_port

    def ports(self, *, without: str = "") -> list[int]:
        """The client ports of all nodes, or of all but one."""
        return [node.client_port for node in self.backend.topology.nodes if node.id != without]

    def leader(self, group: str) -> str:
        """The id of the node that leads a group, once there is one."""
        found = wait_until(lambda: roster(self.backend).leaders(group))
        return max(found, key=lambda node_id: found[node_id].term)


def kill_process_of(cluster: Cluster, node_id: str) -> None:
    """SIGKILL by process id, as somebody outside the project would."""
    os.kill(cluster.backend.processes()[node_id].pid, signal.SIGKILL)
    # The system takes a moment to clear it away, and until then it counts as running.
    wait_until(lambda: not cluster.backend.processes()[node_id].is_running)


@contextmanager
def running_cluster(
    folder: Path, environ: Mapping[str, str] | None = None, topology: str = "combined", **options: Any
) -> Iterator[Cluster]:
    """One in a folder and on ports of its own; see `cluster_in`."""
    with cluster_in(folder, environ, **options) as surroundings:
        request = Request(topology, "local", free_port_offset(topology))
        yield Cluster(surroundings, up(surroundings, request), request.port_offset)


def is_ready(port: int) -> bool:
    """What a node says to who asks it whether it serves; False where it does not answer."""
    try:
        return call(port, "/readyz")[0] == 200
    except (OSError, http.client.HTTPException):
        return False


def call(
    port: int,
    path: str,
    body: Any = None,
    *,
    headers: dict[str, str] | None = None,
    timeout_seconds: float = 5.0,
) -> tuple[int, Any]:
    """One request, a POST where there is a body: the status and the decoded answer.

    Raises:
        OSError, http.client.HTTPException: the node cannot be reached or broke off.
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
    """`call` by a client that does what docs/http-api.md tells it to do in a change of leader.

    503 says "not done: send it again", and 504 "it may or may not have been done: send it again with the same
    Idempotency-Key". So it is sent again, and all tries carry one key, which makes them one request. Any other answer
    is returned as it came, the first time. Not for tests of 503 and 504.

    Raises:
        AssertionError: it was 503 or 504 until the time was over.
        OSError, http.client.HTTPException: the node cannot be reached or broke off.
    """
    sent = {"Idempotency-Key": uuid.uuid4().hex, **(headers or {})}
    until = time.monotonic() + within_seconds
    while True:
        status, answer = call(port, path, body, headers=sent, timeout_seconds=timeout_seconds)
        if status not in (503, 504):
            return status, answer
        assert time.monotonic() < until, f"{path} on {port} after {within_seconds} s: {status} {answer}"
        time.sleep(ASK_AGAIN_SECONDS)


def wait_raised(port: int) -> None:
    """Until a node says all that its release knows. It is ready a moment before, and leaves out what is new."""

    def is_raised() -> bool:
        groups = call(port, "/status")[1]["groups"].values()
        return all(each["version"] == each["known"] for each in groups)

    wait_until(is_raised)


def states(surroundings: Surroundings) -> dict[str, str]:
    """What `mufakat status` says of each node."""
    return {seat.node.id: state_of(seat) for seat in roster(surroundings.require_backend()).seats}


def running(home: Home) -> list[str]:
    """The nodes whose data directories in this home are held by a process."""
    return [folder.parent.name for folder in home.data_folders() if holder(folder) is not None]


def mufakat(home: Home, *arguments: str) -> Result:
    """The command, called for that home."""
    return CliRunner().invoke(main, arguments, env={"MUFAKAT_HOME": str(home.root)})
