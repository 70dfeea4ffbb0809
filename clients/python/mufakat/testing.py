"""`cluster` starts real nodes for the tests of an application, and lets the tests make them fail::

    @pytest.fixture
    def cluster():
        with mufakat.testing.cluster() as nodes:
            yield nodes

With `async with`, the methods are coroutines that do not block the event loop. The nodes need the package
`mufakat-server`. They run on this host, with temporary data directories.

`simulated_cluster` runs on virtual time, so hours pass in a moment. Use it to test delays and schedules.

No node outlives the test process, even if that process is killed. In that case a helper process kills the nodes.
"""

import asyncio
import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import time
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass
from datetime import datetime
from functools import cache, partial
from importlib import metadata
from pathlib import Path
from random import randrange
from secrets import token_hex
from tempfile import gettempdir
from types import TracebackType
from typing import Any, Literal, Protocol
from uuid import uuid4

from ._runtime.tasks import start_task
from ._testing.clearing import maybe_clear
from .sync import connect

#: The package that provides the nodes.
SERVER = "mufakat-server"
#: The Raft groups of a cluster. Each has its own leader.
GROUPS = ("lock", "queue", "cache")
HOST = "127.0.0.1"
#: Each test cluster reserves this many consecutive client ports. A node's Raft port is its client port plus a
#: fixed offset. All these ports are below the ephemeral range, so outgoing connections cannot take them.
PORTS_EACH = 10
PORTS = range(10_000, 20_000, PORTS_EACH)
PEER_PORT_OFFSET = 10_000
CLAIMS_MAX = 100
#: Timeout for the nodes to become ready or to elect a leader. Only a failing test waits this long.
WAIT_SECONDS_MAX = 60.0
#: Timeout for a graceful shutdown.
STOP_SECONDS_MAX = 15.0
ANSWER_SECONDS_MAX = 1.0
POLL_SECONDS = 0.01
#: Number of log lines in the error for a node that exited.
LOG_LINES = 8

#: An alias for type annotations in a class below, where an attribute named `datetime` hides this type.
_Moment = datetime


class ClusterFailed(RuntimeError):
    """The test cluster cannot perform the requested action. The message gives the reason and the fix."""


@dataclass(frozen=True, slots=True)
class Failover:
    """The result of `kill_leader`.

    Attributes:
        old: the leader that was killed. `start` restarts it.
        new: the new leader.
        seconds: time from the kill until the new leader was found.
    """

    old: str
    new: str
    seconds: float


class Cluster:
    """Real nodes that a test can kill, stop and freeze. `cluster` returns an instance.

    Attributes:
        nodes: the names of the nodes: `node1`, `node2` and so on.
        addresses: the addresses of the nodes in the same order, for `mufakat.connect`.
    """

    def __init__(self, count: int) -> None:
        self.nodes: tuple[str, ...] = tuple(f"node{number + 1}" for number in range(count))
        self.addresses: list[str] = []
        self._ports: dict[str, int] = {}
        self._secret = token_hex(16)
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._frozen: set[str] = set()
        #: Tells the thread that starts the nodes to stop, because `async with` was cancelled or has failed.
        self._is_given_up = False

    def kill(self, node: str) -> None:
        """Ends a node immediately with SIGKILL. The node keeps its stored data."""
        process = self._process(node)
        self._frozen.discard(node)
        process.kill()
        process.wait()

    def stop(self, node: str) -> None:
        """Shuts a node down gracefully. The node transfers its leaderships first."""
        self.thaw(node)
        self._process(node).terminate()
        try:
            self._process(node).wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self.kill(node)

    def start(self, node: str) -> None:
        """Starts a node that was killed or stopped, and waits until it responds."""
        if not self._runs(node):
            self._spawn(node)
        self._wait(partial(self._status, node), f"{node} responds")

    def freeze(self, node: str) -> None:
        """Pauses a node with SIGSTOP. Its connections stay open, as on a host that has run out of memory."""
        self._process(node).send_signal(signal.SIGSTOP)
        self._frozen.add(node)

    def thaw(self, node: str) -> None:
        """Resumes a frozen node."""
        self._process(node).send_signal(signal.SIGCONT)
        self._frozen.discard(node)

    def leader(self, group: str) -> str:
        """Waits until `lock`, `queue` or `cache` has a leader, and returns the leader's name.

        Raises:
            ClusterFailed: too few nodes are running to elect a leader.
            ValueError: the group does not exist.
        """
        return self._leader(group, 0)[1]

    def kill_leader(self, group: str) -> Failover:
        """Kills the leader of `lock`, `queue` or `cache`, and waits for the next leader.

        Raises:
            ClusterFailed: too few nodes are running to elect a leader.
            ValueError: the group does not exist.
        """
        term, old = self._leader(group, 0)
        killed_s = time.monotonic()
        self.kill(old)
        _, new = self._leader(group, term + 1)
        return Failover(old, new, time.monotonic() - killed_s)

    def reset(self) -> None:
        """Removes all data and settings, and makes all nodes run again. The addresses and the clients keep working.

        Stop the test's workers and leaders first. The reset is quick, unless the test has left a batch, a done
        period, a fill lease, a waiter for a lock or an eviction policy. The nodes then restart with empty folders.
        """
        for node in self.nodes:
            self.thaw(node)
        self._start_all()
        with connect(self.addresses, timeout=WAIT_SECONDS_MAX) as client:
            if maybe_clear(client):
                return
        for node in self.nodes:
            self.kill(node)
            shutil.rmtree(self._folder / node)
        self._start_all()

    def __enter__(self) -> Cluster:
        self._begin()
        try:
            self._start_all()
        except BaseException:
            self._end()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end()

    async def __aenter__(self) -> AsyncCluster:
        self._begin()
        starting = start_task(asyncio.to_thread(self._start_all))
        try:
            await asyncio.wait([starting])
            starting.result()
        except BaseException:
            self._is_given_up = True
            try:
                # Wait for the thread. Otherwise `_end` could miss a node that the thread is starting.
                await asyncio.gather(starting, return_exceptions=True)
            finally:
                self._end()
            raise
        return AsyncCluster(self)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # Call `_end` directly instead of in a thread. It is fast, and a synchronous call cannot be cancelled.
        self._end()

    # Processes

    def _begin(self) -> None:
        """Claims the ports and starts the guard. The folder comes last, so it never exists without a guard."""
        self._command = _command()
        self._claim, first = _claim_ports(len(self.nodes))
        self._ports = {node: first + number for number, node in enumerate(self.nodes)}
        self.addresses = [f"http://{HOST}:{port}" for port in self._ports.values()]
        self._folder = Path(gettempdir(), f"mufakat-testing-{uuid4().hex}")
        guard = (sys.executable, "-I", Path(__file__).parent / "_testing/guard.py", str(os.getpid()), self._folder)
        self._guard = subprocess.Popen(guard, stdin=subprocess.DEVNULL, process_group=0)
        self._folder.mkdir(mode=0o700)

    def _start_all(self) -> None:
        for node in self.nodes:
            if not self._is_given_up and not (node in self._processes and self._runs(node)):
                self._spawn(node)
        for node in self.nodes:
            self._wait(partial(self._is_ready, node), f"{node} is ready")

    def _end(self) -> None:
        """Ends the guard last, so that it completes the cleanup if this process is killed meanwhile."""
        for process in self._processes.values():
            process.kill()
        _reap(*self._processes.values())
        shutil.rmtree(self._folder, ignore_errors=True)
        with suppress(ProcessLookupError):
            os.killpg(self._guard.pid, signal.SIGKILL)
        _reap(self._guard)
        self._claim.close()

    def _spawn(self, node: str) -> None:
        # Drop the user's MUFAKAT_ variables, which are meant for another cluster.
        environ = {name: text for name, text in os.environ.items() if not name.startswith("MUFAKAT_")}
        environ |= {
            "MUFAKAT_NODE_ID": node,
            "MUFAKAT_CLUSTER": ",".join(f"{each}={HOST}:{port}" for each, port in self._ports.items()),
            "MUFAKAT_CLUSTER_SECRET": self._secret,
            "MUFAKAT_DATA_DIR": str(self._folder / node),
            "MUFAKAT_LOG_FORMAT": "text",
        }
        with self._log(node).open("ab") as log:
            self._processes[node] = subprocess.Popen(
                (self._command, "serve"),
                env=environ,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=self._guard.pid,
            )

    def _log(self, node: str) -> Path:
        return self._folder / f"{node}.log"

    def _runs(self, node: str) -> bool:
        return self._process(node).poll() is None

    def _process(self, node: str) -> subprocess.Popen[bytes]:
        if node not in self._processes:
            raise ValueError(f"There is no node `{node}`. The nodes are: {', '.join(self._processes) or 'none yet'}.")
        return self._processes[node]

    # Status of the nodes

    def _is_ready(self, node: str) -> bool:
        status = self._status(node)
        # A new cluster rejects newer features, such as delivery limits, until it has raised its log version.
        is_raised = all(each.get("version") == each.get("known") for each in status.get("groups", {}).values())
        return status.get("not_ready") == {} and is_raised

    def _wait[Found](self, condition: Callable[[], Found], what: str) -> Found:
        """Polls `condition` until its result is truthy, and returns that result."""
        until_s = time.monotonic() + WAIT_SECONDS_MAX
        while not (found := condition()):
            if time.monotonic() > until_s or self._is_given_up:
                raise ClusterFailed(f"Timed out after {WAIT_SECONDS_MAX:.0f} s while waiting until {what}.")
            time.sleep(POLL_SECONDS)
        return found

    def _leader(self, group: str, term_min: int) -> tuple[int, str]:
        """Waits for a leader with a term of at least `term_min`. Returns the newest leader's term and name."""
        if group not in GROUPS:
            raise ValueError(f"There is no group `{group}`. The groups are: {', '.join(GROUPS)}.")

        def find() -> tuple[int, str] | None:
            awake = [node for node in self.nodes if self._runs(node) and node not in self._frozen]
            if 2 * len(awake) <= len(self.nodes):
                raise ClusterFailed(
                    f"`{group}` cannot elect a leader: {len(awake)} of {len(self.nodes)} nodes are running, but a "
                    "majority is required. Call `start` or `thaw` for a node first."
                )
            told = [(self._status(node).get("groups", {}).get(group, {}), node) for node in awake]
            leading = [(int(each["term"]), node) for each, node in told if each.get("role_name") == "leader"]
            return max((each for each in leading if each[0] >= term_min), default=None)

        found = self._wait(find, f"`{group}` has a leader")
        assert found is not None, "_wait returns a truthy value"
        return found

    def _status(self, node: str) -> dict[str, Any]:
        """Returns a node's `/status`, or {} if it does not respond. Raises `ClusterFailed` if the node has exited."""
        if not self._runs(node):
            lines = self._log(node).read_text("utf-8", "replace").splitlines()[-LOG_LINES:]
            raise ClusterFailed("\n  ".join((f"{node} has exited. Its log ends with:", *lines)))
        connection = http.client.HTTPConnection(HOST, self._ports[node], timeout=ANSWER_SECONDS_MAX)
        try:
            connection.request("GET", "/status")
            answer: dict[str, Any] = json.loads(connection.getresponse().read())
            return answer
        except OSError, http.client.HTTPException, ValueError:
            return {}
        finally:
            connection.close()


class AsyncCluster:
    """What `async with cluster()` gives. It has the attributes of `Cluster`, and its methods as coroutines."""

    def __init__(self, cluster: Cluster) -> None:
        self.nodes: tuple[str, ...] = cluster.nodes
        self.addresses: list[str] = cluster.addresses
        self._cluster = cluster

    async def kill(self, node: str) -> None:
        """Ends a node immediately with SIGKILL. The node keeps its stored data."""
        await asyncio.to_thread(self._cluster.kill, node)

    async def stop(self, node: str) -> None:
        """Shuts a node down gracefully."""
        await asyncio.to_thread(self._cluster.stop, node)

    async def start(self, node: str) -> None:
        """Starts a node that was killed or stopped, and waits until it responds."""
        await asyncio.to_thread(self._cluster.start, node)

    async def freeze(self, node: str) -> None:
        """Pauses a node with SIGSTOP. Its connections stay open."""
        await asyncio.to_thread(self._cluster.freeze, node)

    async def thaw(self, node: str) -> None:
        """Resumes a frozen node."""
        await asyncio.to_thread(self._cluster.thaw, node)

    async def leader(self, group: str) -> str:
        """Waits until `lock`, `queue` or `cache` has a leader, and returns the leader's name."""
        return await asyncio.to_thread(self._cluster.leader, group)

    async def kill_leader(self, group: str) -> Failover:
        """Kills the leader of `lock`, `queue` or `cache`, and waits for the next leader."""
        return await asyncio.to_thread(self._cluster.kill_leader, group)

    async def reset(self) -> None:
        """Removes all data and settings, and makes all nodes run again."""
        await asyncio.to_thread(self._cluster.reset)


def cluster(nodes: Literal[1, 3] = 3) -> Cluster:
    """Returns a cluster for `with` or `async with`. It is ready on entry, and is stopped and deleted on exit.

    A single node starts faster, and is enough for tests without node failures.

    Raises:
        ClusterFailed: on entry, if the server package is missing or a node exits during its start.
    """
    return Cluster(nodes)


class SimulatedCluster(Protocol):
    """Nodes that run in this process on virtual time. `simulated_cluster` returns one.

    Attributes:
        nodes: the names of the nodes: `node1`, `node2` and so on.
        datetime: a subclass of `datetime.datetime`. Its `now()` returns the virtual time.
        world: injects faults into disks, clocks and single links. See `services/simulation/world.py`.
    """

    nodes: tuple[str, ...]
    datetime: Any
    world: Any

    @property
    def addresses(self) -> list[str]:
        """The addresses for `mufakat.connect`. They work only inside `run`."""

    def run[Found](self, work: Coroutine[Any, Any, Found], *, within: float = ...) -> Found:
        """Runs a coroutine, like `asyncio.run`. Tasks that it leaves behind continue in the next `run`.

        Args:
            within: the limit in virtual seconds. The default is two days.

        Raises:
            ClusterFailed: `work` has not finished after `within` virtual seconds. The message shows where it waits.
        """

    async def sleep_until(self, moment: _Moment) -> None:
        """Advances the virtual time to `moment`. Raises ValueError if that moment has passed."""

    async def kill(self, node: str) -> None:
        """Ends a node at once, like a power cut. The node keeps its stored data."""

    async def stop(self, node: str) -> None:
        """Shuts a node down gracefully. The node transfers its leaderships first."""

    async def start(self, node: str) -> None:
        """Starts a node that was killed or stopped, and waits until it responds."""

    async def freeze(self, node: str) -> None:
        """Pauses a node, like SIGSTOP. Its connections stay open."""

    async def thaw(self, node: str) -> None:
        """Resumes a frozen node."""

    async def cut(self, node: str) -> None:
        """Partitions a node from the other nodes. Applications still reach it."""

    async def mend(self) -> None:
        """Removes all partitions."""

    async def leader(self, group: str) -> str:
        """Waits until `lock`, `queue` or `cache` has a leader, and returns the leader's name.

        Raises:
            ClusterFailed: too few nodes are running to elect a leader.
            ValueError: the group does not exist.
        """

    async def kill_leader(self, group: str) -> Failover:
        """Kills the leader of a group and waits for the next leader. Raises the same errors as `leader`."""


def simulated_cluster(
    nodes: Literal[1, 3] = 3, *, seed: int = 0, now: datetime | None = None
) -> AbstractContextManager[SimulatedCluster]:
    """Returns a context manager for a cluster that runs in this process on virtual time::

        with mufakat.testing.simulated_cluster(now=datetime(2026, 3, 1, 22)) as nodes:
            nodes.run(story(nodes))

    Args:
        seed: the same seed and the same test give the same run.
        now: the virtual start time. A naive value uses this host's time zone. The default is 2026-01-01 00:00 UTC.

    Raises:
        ClusterFailed: `mufakat-server` is not installed, or an event loop is already running. Also raised at
            the end of the `with` block if there was a failure that no call of `run` has reported.
    """
    return _simulator()(nodes, seed, now)


@cache
def _simulator() -> Callable[..., AbstractContextManager[SimulatedCluster]]:
    """Loads the simulator once, because the search reads a file of each installed package."""
    try:
        (found,) = metadata.entry_points(group="mufakat.testing", name="simulated_cluster")
        open_cluster: Callable[..., AbstractContextManager[SimulatedCluster]] = found.load()
    except (ValueError, ImportError) as error:
        raise ClusterFailed(_server_missing("A simulated cluster")) from error
    return open_cluster


def _server_missing(subject: str) -> str:
    return (
        f"{subject} needs the package {SERVER}. "
        f"In a clone of the Mufakat repository, run `{sys.executable} -m pip install .`"
    )


def _reap(*processes: subprocess.Popen[bytes]) -> None:
    for process in processes:
        # Ctrl-C inside `Popen.poll` can leave the internal lock of `Popen` held. A wait without a timeout would
        # then block forever.
        with suppress(subprocess.TimeoutExpired):
            process.wait(STOP_SECONDS_MAX)


def _command() -> Path:
    """Returns the `mufakat` program of this Python environment. Raises `ClusterFailed` if it cannot run nodes."""
    if os.name != "posix":
        raise ClusterFailed("Nodes run as processes on Linux and macOS only. Elsewhere, test in a container.")
    path = Path(sysconfig.get_path("scripts"), "mufakat")
    # Check for the server package too. The library alone also installs a `mufakat` program, which cannot run nodes.
    if not any(metadata.distributions(name=SERVER)) or not path.is_file():
        raise ClusterFailed(_server_missing("A cluster for tests"))
    return path


def _claim_ports(count: int) -> tuple[socket.socket, int]:
    """Finds `count` consecutive free ports. Returns a socket that claims them, and the first port.

    The socket is bound to the port before the first one. While it is open, other test clusters skip these ports.
    """
    for _ in range(CLAIMS_MAX):
        claimed = PORTS[randrange(len(PORTS))]
        claim = socket.socket()
        try:
            claim.bind((HOST, claimed))
            for port in range(claimed + 1, claimed + 1 + count):
                _check_free(port)
                _check_free(port + PEER_PORT_OFFSET)
            return claim, claimed + 1
        except OSError:
            claim.close()
    raise ClusterFailed(f"No {count} consecutive free ports were found on {HOST} from {PORTS.start} to {PORTS.stop}.")


def _check_free(port: int) -> None:
    """Raises `OSError` if the port is in use."""
    with socket.socket() as probe:
        # Ignore connections in TIME_WAIT.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((HOST, port))
