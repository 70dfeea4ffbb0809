"""Starts nodes, stubs and commands as forks of `fork_server.py`, because imports take most of the time of a start.

Forks share the hash seed of their server. That would hide replicated state that depends on the order of a set, so
the first three replicas of a group come from different servers.
"""

import atexit
import json
import os
import re
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from tempfile import TemporaryFile

from mufakat_server.services.tools.launcher import processes
from mufakat_server.services.tools.launcher.backends.local import SERVE_COMMAND

#: Test nodes need no public certificates. aiohttp would load them on import, which is a tenth of a node's start.
NO_PUBLIC_CAS = {"SSL_CERT_FILE": os.devnull}
#: The `mufakat` command of this clone.
COMMAND = SERVE_COMMAND[:-1]
#: The command that starts a stub node.
STUB = (sys.executable, str(Path(__file__).with_name("stub_node.py")))
#: The command that starts a real node with faults.
ENDING = (sys.executable, str(Path(__file__).with_name("ending_node.py")))
REPLICAS = ("1", "2", "3")
#: The system libraries of macOS can crash in a fork.
IS_SUPPORTED = sys.platform == "linux"


@cache
def server_for(replica: str, **environ: str) -> socket.socket:
    ours, theirs = socket.socketpair()
    with theirs:
        command = (sys.executable, "-P", Path(__file__).with_name("fork_server.py"))
        server = subprocess.Popen(command, stdin=theirs, env=NO_PUBLIC_CAS | environ)
    # The server ends itself. Without a return code, Popen would warn that nobody has waited for it.
    server.returncode = 0
    atexit.register(ours.close)
    return ours


def _server_of(environ) -> socket.socket:
    number = re.search(r"\d*$", environ.get("MUFAKAT_NODE_ID", ""))[0] or "1"
    return server_for(REPLICAS[(int(number) - 1) % len(REPLICAS)])


class Fork:
    """A forked process. It has the methods of `subprocess.Popen` that the tests use."""

    def __init__(self, server, command, environ, folder, *descriptors: int) -> None:
        self.connection, theirs = socket.socketpair()
        with theirs:
            socket.send_fds(server, [b"."], [theirs.fileno(), *descriptors])
        self.connection.sendall(json.dumps([command[1:], dict(environ), os.path.abspath(folder)]).encode() + b"\n")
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
    return IS_SUPPORTED and tuple(command) in (SERVE_COMMAND, STUB, ENDING) and "PYTHONPATH" not in environ


def _fork_node(server, command, environ, folder, log, *lock: int) -> Fork:
    output = log.fileno() if log else 2
    with open(os.devnull) as nothing:
        return Fork(server, command, environ, folder, nothing.fileno(), output, output, *lock)


def popen(command, *, env, stdout, stderr):
    """Replaces `subprocess.Popen` in `bench.node.Node`."""
    if _can_fork(command, env):
        return _fork_node(_server_of(env), command, env, ".", stderr)
    return subprocess.Popen(command, env=env, stdout=stdout, stderr=stderr)


def popen_with_releases(command, *, env, stdout, stderr):
    """Like `popen`, but also forks the nodes of a release that has our modules. They all share one server."""
    if IS_SUPPORTED and command[0] == "env" and tuple(command[2:]) == SERVE_COMMAND:
        server = server_for(REPLICAS[0], PYTHONPATH=command[1].removeprefix("PYTHONPATH="))
        return _fork_node(server, SERVE_COMMAND, env, ".", stderr)
    return popen(command, env=env, stdout=stdout, stderr=stderr)


def spawn(command, *, environ, folder, log_path, lock) -> None:
    """Replaces the launcher's `spawn`. The tests of `make up` and of an interrupted `up` use the real one."""
    if _can_fork(command, environ):
        # The launcher starts one node after another. This way, their servers do their imports at the same time.
        for replica in REPLICAS:
            server_for(replica)
        with open(log_path, "ab") as log:
            _fork_node(_server_of(environ), command, environ, folder, log, lock.descriptor).connection.close()
    else:
        processes.spawn(command, environ=environ, folder=folder, log_path=log_path, lock=lock)


def run(words, *, env, input: bytes, timeout: float) -> subprocess.CompletedProcess[bytes]:
    """Runs a `mufakat` command like `subprocess.run`, and captures its output."""
    command = [*COMMAND, *words]
    if not IS_SUPPORTED:
        return subprocess.run(command, env=env, input=input, capture_output=True, timeout=timeout)
    with TemporaryFile() as stdout, TemporaryFile() as stderr:
        reading, writing = os.pipe()
        with open(writing, "wb") as pipe:
            with open(reading):
                fork = Fork(_server_of(env), command, env, ".", reading, stdout.fileno(), stderr.fileno())
            pipe.write(input)
        try:
            code = fork.wait(timeout)
        finally:
            fork.kill()
        stdout.seek(0)
        stderr.seek(0)
        return subprocess.CompletedProcess(command, code, stdout.read(), stderr.read())
