"""Imports the server once, and forks a process for each request of `tests.cluster.forks`.

Requests arrive on standard input, a Unix socket. Each has these descriptors: a connection, the three standard streams
and, optionally, the lock of a data directory. The connection carries a JSON line with the arguments of Python, the
environment and the working directory. The replies on it are the process id and, later, the exit code.
"""

import gc
import json
import os
import runpy
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module

from mufakat_server.services.server.process_file import INHERITED_VARIABLE

#: The first module puts the library on the path. The last four are for the lazy imports of nodes and stubs.
PRELOADED = (
    "mufakat_server.services.cli.entry",
    "mufakat_cli.commands",
    "mufakat_server.services.cli.main",
    "mufakat_server.services.app",
    "encodings.idna",
    "http.server",
    "pkgutil",
    "uvloop",
)


def fork_for_each_request() -> list[int]:
    """Returns only in a fork, with the descriptors of its request. The server exits when its client does."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(fileno=os.dup(0)) as requests:
        while descriptors := socket.recv_fds(requests, 1, 5)[1]:
            if not os.fork():
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return descriptors
            for each in descriptors:
                os.close(each)
    os._exit(0)


def become_process(connection: int, stdin: int, stdout: int, stderr: int, lock: int | None = None) -> list[str]:
    """Forks again, and returns the arguments only in the child. The parent stays to report the exit code."""
    for number, stream in enumerate((stdin, stdout, stderr)):
        os.dup2(stream, number)
        os.close(stream)
    with open(connection) as lines:
        arguments, environ, folder = json.loads(lines.readline())
        if pid := os.fork():
            if lock is not None:
                os.close(lock)
            report(connection, pid)
            report(connection, os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
            os._exit(0)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environ)
    if lock is not None:
        # Only the launcher detaches its nodes. The others end with the process group of the tests.
        os.setsid()
        os.environ[INHERITED_VARIABLE] = str(lock)
    return arguments


def report(connection: int, number: int) -> None:
    # The launcher does not wait for its nodes.
    with suppress(ConnectionError):
        os.write(connection, b"%d\n" % number)


if __name__ == "__main__":
    # After Ctrl-C, the fixtures still wait for the exit codes.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    gc.disable()
    for name in PRELOADED:
        # uvloop is optional.
        with suppress(ModuleNotFoundError):
            import_module(name)
    # Otherwise each node's first collection would copy all shared memory.
    gc.freeze()
    gc.enable()
    match become_process(*fork_for_each_request()):
        case ["-P", "-m", module, *words]:
            sys.argv[1:] = words
            runpy.run_module(module, run_name="__main__")
        case [script]:
            runpy.run_path(script, run_name="__main__")
