"""Starts Python programs as forks of `fork_server.py`, because their imports take most of their time.

The script `forking.py SERVER WORDS` runs `python WORDS` in a fork. `SERVER` is an inherited descriptor.
"""

import atexit
import json
import os
import socket
import subprocess
import sys
from contextlib import suppress

#: The system libraries of macOS can crash in a fork.
IS_SUPPORTED = sys.platform == "linux"


def start_server(modules: list[str], environ: dict[str, str] | None = None) -> socket.socket:
    """Starts a server whose forks find these modules imported. It ends with this process."""
    ours, theirs = socket.socketpair()
    with theirs:
        script = os.path.join(os.path.dirname(__file__), "fork_server.py")
        server = subprocess.Popen([sys.executable, "-P", script, *modules], stdin=theirs, env=environ)
    # Without a return code, Popen would warn that nobody has waited for the server.
    server.returncode = 0
    atexit.register(ours.close)
    return ours


def request(server, descriptors: dict[int, int], words, environ, folder, has_own_session) -> socket.socket:
    """Starts `python WORDS`. `descriptors` maps the program's numbers to ours. Returns the connection on which the
    server reports the process id and the exit code."""
    ours, theirs = socket.socketpair()
    with theirs:
        socket.send_fds(server, [b"."], [theirs.fileno(), *descriptors.values()])
    described = [words, dict(environ), os.path.abspath(folder), has_own_session, [*descriptors]]
    ours.sendall(json.dumps(described).encode() + b"\n")
    return ours


def read_number(connection: socket.socket, timeout: float | None = None) -> int:
    connection.settimeout(timeout)
    line = b""
    while (byte := connection.recv(1)) != b"\n":
        assert byte, "the fork server has failed"
        line += byte
    return int(line)


class Fork(subprocess.Popen):
    """Runs `python WORDS`. Supports the standard streams, `cwd`, `env`, `start_new_session` and one of `pass_fds`."""

    def __init__(self, server: socket.socket, words, **options) -> None:
        self._server = server
        super().__init__([*map(str, words)], **options)

    def _execute_child(self, words, _executable, _preexec_fn, _close_fds, pass_fds, cwd, env, *further) -> None:
        """Replaces only the start of the process. Popen has no public method for that."""
        pipes, has_own_session, environ = further[3:9], further[-2], os.environ if env is None else env
        descriptors = {number: number if each == -1 else each for number, each in enumerate(pipes[:1] + pipes[3::2])}
        descriptors |= {each: each for each in pass_fds}
        self.connection = request(self._server, descriptors, words, environ, cwd or ".", has_own_session)
        self._close_pipe_fds(*pipes)
        self.pid = read_number(self.connection)

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            try:
                self.returncode = read_number(self.connection, timeout and max(timeout, 0))
            except TimeoutError, BlockingIOError:
                raise subprocess.TimeoutExpired(self.args, timeout) from None
            self.connection.close()
        return self.returncode

    def poll(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode


def finish(process: subprocess.Popen, timeout: float, input=None) -> subprocess.CompletedProcess:
    """Waits for a process like `subprocess.run`."""
    with process:
        try:
            outputs = process.communicate(input, timeout)
        finally:
            process.kill()
    return subprocess.CompletedProcess(process.args, process.returncode, *outputs)


if __name__ == "__main__":
    _server = socket.socket(fileno=int(sys.argv[1]))
    _replies = request(_server, {0: 0, 1: 1, 2: 2}, sys.argv[2:], os.environ, ".", False)
    read_number(_replies)
    sys.exit(read_number(_replies))
