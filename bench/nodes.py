"""Starts nodes as subprocesses that a benchmark can load, freeze and kill."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench.node import Node, wait_all_ready
from bench.users import Address

READY_WITHIN_S = 60
#: The `mufakat` executable of the current virtual environment.
MUFAKAT = Path(sys.executable).with_name("mufakat")


class Nodes:
    """A local cluster. Each node runs all three services unless `environ` sets `MUFAKAT_GROUPS`.

    Args:
        home: Directory for data and logs.
        prefixes: Command prefix of each node, such as `ip netns exec NAME`.
        mufakat: The executable to run.
        redis_ports: Redis port of each node.
        environ: Environment variables for all nodes.
    """

    def __init__(
        self,
        home: Path,
        addresses: Sequence[Address],
        *,
        prefixes: Sequence[Sequence[str]] = (),
        mufakat: Path = MUFAKAT,
        redis_ports: Sequence[int] = (),
        **environ: str,
    ) -> None:
        self.home = home
        self.addresses = tuple(addresses)
        self.ids = tuple(f"node{number}" for number in range(1, len(addresses) + 1))
        self._prefixes = prefixes or [()] * len(addresses)
        self._mufakat = mufakat
        self._redis_ports = redis_ports
        self._environ = environ
        self._nodes: dict[int, Node] = {}

    @property
    def processes(self) -> list[subprocess.Popen[bytes] | None]:
        """The process of each node, or None after `kill`."""
        return [node and node.process for node in map(self._nodes.get, range(len(self.ids)))]

    @contextmanager
    def running(self) -> Iterator[Nodes]:
        """Starts all nodes, waits until they are ready, and kills them on exit."""
        try:
            self.start_all()
            self.wait_ready()
            yield self
        finally:
            self.stop_all()

    def start(self, number: int) -> None:
        """Starts node `number` with its existing data."""
        id, host = self.ids[number], self.addresses[number][0]
        pairs = zip(self.ids, self.addresses, strict=True)
        cluster = ",".join(f"{id}={host}:{port}" for id, (host, port) in pairs)
        environ = {
            **os.environ,
            "MUFAKAT_NODE_ID": id,
            "MUFAKAT_GROUPS": "lock,queue,cache",
            "MUFAKAT_CLUSTER": cluster,
            "MUFAKAT_CLUSTER_SECRET": "only for this cluster",
            "MUFAKAT_DATA_DIR": str(self.home / id),
            "MUFAKAT_LISTEN_HOST": host,
            "MUFAKAT_PEER_LISTEN_HOST": host,
            # The host may be in a private network namespace.
            "MUFAKAT_ALLOW_ANONYMOUS": "true",
            **self._environ,
        }
        if self._redis_ports:
            environ["MUFAKAT_REDIS_PORT"] = str(self._redis_ports[number])
        command = (*self._prefixes[number], str(self._mufakat))
        self._nodes[number] = Node(command, self.addresses[number], environ, self.home / f"{id}.log")

    def start_all(self) -> None:
        for number in range(len(self.ids)):
            self.start(number)

    def wait_ready(self, numbers: Sequence[int] | None = None, seconds_max: float = READY_WITHIN_S) -> None:
        """Waits until the given nodes (default: all) are ready. Raises like `Node.wait_ready`."""
        numbers = range(len(self.ids)) if numbers is None else numbers
        wait_all_ready([self._nodes[number] for number in numbers], seconds_max)

    def describe(self, number: int, problem: str) -> str:
        return self._nodes[number].describe(problem)

    def signal(self, number: int, sent: signal.Signals) -> None:
        self._nodes[number].process.send_signal(sent)

    def kill(self, number: int) -> None:
        if node := self._nodes.pop(number, None):
            node.kill()

    def stop_all(self) -> None:
        for number in range(len(self.ids)):
            self.kill(number)
