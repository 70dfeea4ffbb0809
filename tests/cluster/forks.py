"""Starts nodes as forks of `fork_server.py`, because the imports take most of the time of a start.

Forks share the hash seed of their server. That would hide replicated state that depends on the order of a set, so
each replica of a group comes from another server. Other code than this clone's runs in a fresh interpreter.
"""

import atexit
import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from string import ascii_letters

from mufakat_server.services.tools.launcher import processes
from mufakat_server.services.tools.launcher.backends.local import SERVE_COMMAND

#: Test nodes need no public certificates. aiohttp would load them on import, which is a tenth of a node's start.
NO_PUBLIC_CAS = {"SSL_CERT_FILE": os.devnull}


@cache
def server_for(replica: str) -> socket.socket:
    ours, theirs = socket.socketpair()
    with theirs:
        command = (sys.executable, "-P", Path(__file__).with_name("fork_server.py"))
        server = subprocess.Popen(command, stdin=theirs, env=NO_PUBLIC_CAS)
    # The server ends itself. Without a return code, Popen would warn that nobody has waited for it.
    server.returncode = 0
    atexit.register(ours.close)
    return ours


class Fork:
    """A forked node. It has the methods of `subprocess.Popen` that the tests use."""

    def __init__(self, environ, folder, *descriptors: int) -> None:
        server = server_for(environ.get("MUFAKAT_NODE_ID", "node1").lstrip(ascii_letters))
        self.connection, theirs = socket.socketpair()
        with theirs:
            socket.send_fds(server, [b"."], [theirs.fileno(), *descriptors])
        self.connection.sendall(json.dumps([dict(environ), os.path.abspath(folder)]).encode() + b"\n")
        self.pid = self._read_number(None)
        self.returncode = None

    def _read_number(self, timeout: float | None) -> int:
        self.connection.settimeout(timeout)
        line = b""
        while (byte := self.connection.recv(1)) != b"\n":
            assert byte, "the fork server has failed"
            line += byte
        return int(line)

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            self.returncode = self._read_number(timeout)
            self.connection.close()
        return self.returncode

    def poll(self) -> int | None:
        with suppress(BlockingIOError):
            self.wait(0)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def _can_fork(command, environ) -> bool:
    # The system libraries of macOS can crash in a fork.
    return sys.platform == "linux" and tuple(command) == SERVE_COMMAND and "PYTHONPATH" not in environ


def popen(command, *, env, stdout, stderr):
    """Replaces `subprocess.Popen` in `bench.node.Node`."""
    if _can_fork(command, env):
        return Fork(env, ".", stderr.fileno() if stderr else 2)
    return subprocess.Popen(command, env=env, stdout=stdout, stderr=stderr)


def spawn(command, *, environ, folder, log_path, lock) -> None:
    """Replaces the launcher's `spawn`. Stub nodes and `make up` still test the real one."""
    if _can_fork(command, environ):
        with open(log_path, "ab") as log:
            Fork(environ, folder, log.fileno(), lock.descriptor).connection.close()
    else:
        processes.spawn(command, environ=environ, folder=folder, log_path=log_path, lock=lock)
