"""Starts nodes, stubs and commands as forks (`tests.forking`).

Forks share the hash seed of their server. That would hide replicated state that depends on the order of a set, so
the first three replicas of a group come from different servers.
"""

import os
import re
import socket
import subprocess
import sys
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from subprocess import DEVNULL, PIPE

from mufakat_server.services.server.process_file import INHERITED_VARIABLE
from mufakat_server.services.tools.launcher import processes
from mufakat_server.services.tools.launcher.backends.local import SERVE_COMMAND
from tests.forking import IS_SUPPORTED, Fork, finish, start_server

#: Test nodes need no public certificates. aiohttp would load them on import, which is a tenth of a node's start.
NO_PUBLIC_CAS = {"SSL_CERT_FILE": os.devnull}
#: The `mufakat` command of this clone.
COMMAND = SERVE_COMMAND[:-1]
#: The command that starts a stub node.
STUB = (sys.executable, str(Path(__file__).with_name("stub_node.py")))
#: The command that starts a real node with faults.
ENDING = (sys.executable, str(Path(__file__).with_name("ending_node.py")))
REPLICAS = ("1", "2", "3")
#: The first module puts the library on the path. The last four are for the lazy imports of nodes and stubs.
PRELOADED = [
    "mufakat_server.services.cli.entry",
    "mufakat_cli.commands",
    "mufakat_server.services.cli.main",
    "mufakat_server.services.app",
    "encodings.idna",
    "http.server",
    "pkgutil",
    *(["uvloop"] if find_spec("uvloop") else []),
]


@cache
def server_for(replica: str, **environ: str) -> socket.socket:
    return start_server(PRELOADED, NO_PUBLIC_CAS | environ)


def _server_of(environ) -> socket.socket:
    number = re.search(r"\d*$", environ.get("MUFAKAT_NODE_ID", ""))[0] or "1"
    return server_for(REPLICAS[(int(number) - 1) % len(REPLICAS)])


def _can_fork(command, environ) -> bool:
    return IS_SUPPORTED and tuple(command) in (SERVE_COMMAND, STUB, ENDING) and "PYTHONPATH" not in environ


def _fork_node(server, command, environ, log, **options) -> Fork:
    output = log or 2
    return Fork(server, command[1:], env=environ, stdin=DEVNULL, stdout=output, stderr=output, **options)


def popen(command, *, env, stdout, stderr):
    """Replaces `subprocess.Popen` in `bench.node.Node`."""
    if _can_fork(command, env):
        return _fork_node(_server_of(env), command, env, stderr)
    return subprocess.Popen(command, env=env, stdout=stdout, stderr=stderr)


def popen_with_releases(command, *, env, stdout, stderr):
    """Like `popen`, but also forks the nodes of a release that has our modules. They all share one server."""
    if IS_SUPPORTED and command[0] == "env" and tuple(command[2:]) == SERVE_COMMAND:
        server = server_for(REPLICAS[0], PYTHONPATH=command[1].removeprefix("PYTHONPATH="))
        return _fork_node(server, SERVE_COMMAND, env, stderr)
    return popen(command, env=env, stdout=stdout, stderr=stderr)


def spawn(command, *, environ, folder, log_path, lock) -> None:
    """Replaces the launcher's `spawn`. The tests of `make up` and of an interrupted `up` use the real one."""
    if _can_fork(command, environ):
        # The launcher starts one node after another. This way, their servers do their imports at the same time.
        for replica in REPLICAS:
            server_for(replica)
        environ = {**environ, INHERITED_VARIABLE: str(lock.descriptor)}
        options = {"cwd": folder, "start_new_session": True, "pass_fds": (lock.descriptor,)}
        with open(log_path, "ab") as log:
            _fork_node(_server_of(environ), command, environ, log, **options).connection.close()
    else:
        processes.spawn(command, environ=environ, folder=folder, log_path=log_path, lock=lock)


def run(words, *, env, input: bytes, timeout: float) -> subprocess.CompletedProcess[bytes]:
    """Runs a `mufakat` command like `subprocess.run`, and captures its output."""
    command, options = [*COMMAND, *words], {"env": env, "stdin": PIPE, "stdout": PIPE, "stderr": PIPE}
    process = Fork(_server_of(env), command[1:], **options) if IS_SUPPORTED else subprocess.Popen(command, **options)
    return finish(process, timeout, input)
