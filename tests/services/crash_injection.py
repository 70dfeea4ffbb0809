"""Crash injection: kills a function with SIGKILL just before a chosen step.

A *step* is an action that others can see after the kill: a change of the file system, a request that may change a
node, a signal, or the start of a process. The function runs in a child process that counts its steps, so the kill
point does not depend on timing.
"""

import os
import select
import signal
import socket
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable
from http.client import HTTPConnection
from typing import Any, NamedTuple

from mufakat_server.raft.storage.files import RealFile
from mufakat_server.services.tools.launcher.backends import local
from mufakat_server.services.tools.transfer.link import Link

#: Upper bound for the number of steps in these tests.
STEPS_MAX = 1_000
#: `restore` polls a node with an empty part of the backup.
_EMPTY_PART = '"base64": ""'


class Run(NamedTuple):
    #: The descriptions of the steps that were done.
    done: list[str]
    #: The step before which the function was killed, or "" if it finished.
    killed_before: str


def run_until(step: int, work: Callable[[], object]) -> Run:
    """Runs `work` in a child, and kills it before the step with this number (from 0). -1 lets it finish."""
    with tempfile.TemporaryFile(buffering=0) as trace:
        if not (child := os.fork()):
            _run(Steps(step, trace.fileno()), work)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        trace.seek(0)
        steps = trace.read().decode().splitlines()
    assert code in (0, -signal.SIGKILL), f"the child failed after these steps: {steps}"
    return Run(steps[:-1], steps[-1]) if code else Run(steps, "")


def _run(steps: Steps, work: Callable[[], object]) -> None:
    """Runs in the child process and never returns."""
    try:
        steps.install()
        work()
    except BaseException:
        os.write(2, traceback.format_exc().encode())
        os._exit(1)
    os._exit(0)


class Steps:
    """Counts the steps of this process, and describes each in the file `trace`."""

    def __init__(self, left: int, trace: int) -> None:
        self._left, self._trace = left, trace
        self._requests: set[tuple] = set()
        self._one_at_a_time = threading.RLock()

    def count(self, description: str) -> None:
        with self._one_at_a_time:
            os.write(self._trace, f"{description}\n".encode(errors="replace"))
            self._left -= 1
            if self._left == -1:
                os.kill(os.getpid(), signal.SIGKILL)

    def install(self) -> None:
        # An import would write bytecode only in the first run, which shifts the numbers of the steps.
        sys.dont_write_bytecode = True
        RealFile.write = self._counted(RealFile.write, "write")
        local.spawn = self._counted(local.spawn, "start a node")
        Link.send = self._counted(Link.send, "send Redis commands")
        HTTPConnection.request = self._counted_requests(HTTPConnection.request)
        sys.addaudithook(self._on_event)

    def _counted(self, call: Callable[..., Any], description: str) -> Callable[..., Any]:
        def counted(*arguments: Any, **options: Any) -> Any:
            self.count(description)
            return call(*arguments, **options)

        return counted

    def _counted_requests(self, request: Callable[..., None]) -> Callable[..., None]:
        def counted(connection: HTTPConnection, method: str, path: str, body=None, *rest, **options) -> None:
            key = (connection.port, path, body)
            # The number of retries and polls depends on timing.
            if method == "GET" or key in self._requests or _EMPTY_PART in str(body):
                request(connection, method, path, body, *rest, **options)
                return
            self._requests.add(key)
            # No other step begins before the response, so a kill in another thread cannot cut this request short.
            with self._one_at_a_time:
                self.count(f"{method} {path}")
                request(connection, method, path, body, *rest, **options)
                _wait_for_response(connection.sock)

        return counted

    def _on_event(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "os.kill" and arguments[0] != os.getpid() and arguments[1]:
            self.count(f"send {signal.Signals(arguments[1]).name}")
        elif _changes_files(event, arguments):
            self.count(f"{event.removeprefix('os.')} {arguments[0]}")


def _wait_for_response(connection: socket.socket) -> None:
    select.select([connection], [], [], connection.gettimeout())


def _changes_files(event: str, arguments: tuple[Any, ...]) -> bool:
    """Interprets an audit event. An attempt to create what exists, or to remove what is missing, is no step."""
    if event == "open" and not isinstance(arguments[0], int) and not str(arguments[0]).startswith("/dev/"):
        path, _, flags = arguments
        return bool(flags & os.O_TRUNC or (flags & os.O_CREAT and not _exists(path, -1)))
    if event == "os.mkdir":
        return not _exists(arguments[0], arguments[2])
    if event in ("os.remove", "os.rmdir"):
        return _exists(*arguments)
    return event in ("os.rename", "os.link", "os.chown")


def _exists(path: str, dir_fd: int) -> bool:
    try:
        os.lstat(path, dir_fd=None if dir_fd == -1 else dir_fd)
    except OSError:
        return False
    return True
