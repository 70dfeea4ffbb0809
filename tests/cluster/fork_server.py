"""Imports the server once, and forks a node for each request of `tests.cluster.forks`.

Requests arrive on standard input, a Unix socket. Each has these descriptors: a connection, the node's output and,
optionally, the lock of its data directory. The connection carries a JSON line with the environment and the working
directory. The replies on it are the node's process id and, later, its exit code.
"""

import gc
import json
import os
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module

from mufakat_server.services.cli import entry
from mufakat_server.services.server.process_file import INHERITED_VARIABLE

PRELOADED = ("mufakat_cli.commands", "mufakat_server.services.cli.main", "mufakat_server.services.app")


def fork_for_each_request() -> list[int]:
    """Returns only in a fork, with the descriptors of its request. The server exits when its client does."""
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(fileno=os.dup(0)) as requests:
        while descriptors := socket.recv_fds(requests, 1, 3)[1]:
            if not os.fork():
                signal.signal(signal.SIGCHLD, signal.SIG_DFL)
                return descriptors
            for each in descriptors:
                os.close(each)
    os._exit(0)


def become_node(connection: int, output: int, lock: int | None = None) -> None:
    """Forks again, and returns only in the node. The parent stays to report the exit code."""
    with open(os.devnull) as nothing:
        os.dup2(nothing.fileno(), 0)
    os.dup2(output, 1)
    os.dup2(output, 2)
    os.close(output)
    with open(connection) as lines:
        environ, folder = json.loads(lines.readline())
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


def report(connection: int, number: int) -> None:
    # The launcher does not wait for its nodes.
    with suppress(ConnectionError):
        os.write(connection, b"%d\n" % number)


if __name__ == "__main__":
    # After Ctrl-C, the fixtures still wait for the exit codes.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for name in PRELOADED:
        import_module(name)
    # Otherwise each node's first collection would copy all shared memory.
    gc.freeze()
    become_node(*fork_for_each_request())
    sys.argv[1:] = ["serve"]
    entry.main()
