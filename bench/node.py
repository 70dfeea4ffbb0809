"""Runs one node with `mufakat serve`. Benchmarks and tests share this class."""

import http.client
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Self

#: A node may start at a low priority on a busy host.
START_SECONDS_MAX = 120
POLL_SECONDS = 0.05
LOG_LINES_SHOWN = 20


def is_ready(port: int, host: str = "127.0.0.1") -> bool:
    try:
        with closing(http.client.HTTPConnection(host, port, timeout=5)) as connection:
            connection.request("GET", "/readyz")
            response = connection.getresponse()
            response.read()
            return response.status == 200
    except OSError, http.client.HTTPException:
        return False


class Node:
    """Starts the process at once. A `with` block waits until the node is ready, and kills it at the end.

    Args:
        command: The `mufakat` command, without `serve`.
        address: The client address that `environ` gives the node.
        log: The node appends its output to this file. Default: the output of this process.
        popen: Creates the process.
        start_seconds_max: The time limit of the `with` block's wait.
    """

    def __init__(
        self,
        command: Sequence[str],
        address: tuple[str, int],
        environ: Mapping[str, str],
        log: Path | None = None,
        popen: Callable[..., subprocess.Popen[bytes]] = subprocess.Popen,
        start_seconds_max: float = START_SECONDS_MAX,
    ) -> None:
        self.host, self.port = address
        self.log = log
        self._start_seconds_max = start_seconds_max
        with log.open("ab") if log else nullcontext() as output:
            self.process = popen([*command, "serve"], env=environ, stdout=output, stderr=output)

    def __enter__(self) -> Self:
        try:
            self.wait_ready(self._start_seconds_max)
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def kill(self) -> None:
        """Sends SIGKILL and waits for the process to exit."""
        self.process.kill()
        self.process.wait()

    def wait_ready(self, seconds_max: float = START_SECONDS_MAX) -> None:
        """Raises TimeoutError, or ChildProcessError if the node has exited."""
        give_up = time.monotonic() + seconds_max
        while not is_ready(self.port, self.host):
            if (code := self.process.poll()) is not None:
                raise ChildProcessError(self.describe(f"has exited with code {code}"))
            if time.monotonic() > give_up:
                raise TimeoutError(self.describe("did not become ready in time"))
            # A node reports its readiness only on request.
            time.sleep(POLL_SECONDS)

    def describe(self, problem: str) -> str:
        """Returns a sentence about the problem, and the end of the node's log."""
        lines = self.log.read_text("utf-8", "replace").splitlines() if self.log else []
        return "\n".join([f"The node at {self.host}:{self.port} {problem}.", *lines[-LOG_LINES_SHOWN:]])


def wait_all_ready(nodes: Iterable[Node], seconds_max: float = START_SECONDS_MAX) -> None:
    """Like `Node.wait_ready`, with one time limit for all nodes together."""
    give_up = time.monotonic() + seconds_max
    for node in nodes:
        node.wait_ready(give_up - time.monotonic())
