"""Starts Python programs as forks of `interpreter_server.py`, because their imports take most of their time.

A command is forked if its first word is a key of `PRELOADED`. Give a path instead, such as `sys.executable`, if the
test depends on the imports, the hash seed or the options of the interpreter.
"""

import atexit
import json
import os
import shlex
import socket
import subprocess
import sys
from contextlib import suppress
from functools import cache

BIN = os.path.dirname(sys.executable)
LIBRARY = "mufakat.sync mufakat_cli.commands mufakat_cli.cache mufakat_cli.lock.commands mufakat_cli.queue.commands"
#: The modules that each program finds imported.
PRELOADED = {
    **dict.fromkeys(("python", "mufakat"), f"{LIBRARY} rich.console rich.table"),
    "celery": "celery.bin.celery celery.apps.worker celery.app.log celery.concurrency.prefork mufakat.sync",
    "taskiq": "taskiq.__main__ taskiq.cli.worker.cmd taskiq.cli.scheduler.cmd",
    "uvicorn": "uvicorn.main fastapi mufakat.sync",
}


@cache
def server_with(modules: str) -> socket.socket:
    ours, theirs = socket.socketpair()
    with theirs:
        script = os.path.join(os.path.dirname(__file__), "interpreter_server.py")
        server = subprocess.Popen([sys.executable, "-P", script, *modules.split()], stdin=theirs)
    # The server ends itself. Without a return code, Popen would warn that nobody has waited for it.
    server.returncode = 0
    atexit.register(ours.close)
    return ours


def request(server: socket.socket, streams, words, environ, folder, has_own_session) -> socket.socket:
    """Starts `python WORDS`. Returns the connection on which the server reports the process id and the exit code."""
    ours, theirs = socket.socketpair()
    with theirs:
        socket.send_fds(server, [b"."], [theirs.fileno(), *streams])
    ours.sendall(json.dumps([words, dict(environ), os.path.abspath(folder), has_own_session]).encode() + b"\n")
    return ours


def read_number(connection: socket.socket, timeout: float | None = None) -> int:
    connection.settimeout(timeout)
    line = b""
    while (byte := connection.recv(1)) != b"\n":
        assert byte, "the fork server has failed"
        line += byte
    return int(line)


class Fork(subprocess.Popen):
    """Supports the standard streams and the options `cwd`, `env` and `start_new_session`."""

    def _execute_child(self, command, _executable, _preexec_fn, _close_fds, _pass_fds, cwd, env, *further) -> None:
        pipes, has_own_session = further[3:9], further[-2]
        streams = [number if each == -1 else each for number, each in enumerate((pipes[0], pipes[3], pipes[5]))]
        name, *words = map(str, command)
        words = words if name == "python" else [os.path.join(BIN, name), *words]
        server, environ = server_with(PRELOADED[name]), os.environ if env is None else env
        self._connection = request(server, streams, words, environ, cwd or ".", has_own_session)
        self._close_pipe_fds(*pipes)
        self.pid = read_number(self._connection)

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            try:
                self.returncode = read_number(self._connection, timeout and max(timeout, 0))
            except TimeoutError, BlockingIOError:
                raise subprocess.TimeoutExpired(self.args, timeout) from None
            self._connection.close()
        return self.returncode

    def poll(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode


def popen(command, **options) -> subprocess.Popen:
    """Like `subprocess.Popen`. The programs of the virtual environment need no path."""
    name, *words = command
    # The system libraries of macOS can crash in a fork. `PYTHONPATH` may name other code than the preloaded one.
    if sys.platform == "linux" and name in PRELOADED and "PYTHONPATH" not in (options.get("env") or os.environ):
        return Fork(command, **options)
    return subprocess.Popen([os.path.join(BIN, name), *words], **options)


def run(command, *, timeout: float = 60, check: bool = False, **options) -> subprocess.CompletedProcess:
    """Like `subprocess.run`, but captures both outputs as text by default."""
    with popen(command, **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True} | options) as process:
        try:
            outputs = process.communicate(timeout=timeout)
        finally:
            process.kill()
    assert not (check and process.returncode), (process.returncode, *outputs)
    return subprocess.CompletedProcess(command, process.returncode, *outputs)


def run_script(script: str, environ: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Runs a Bash script in which `mufakat` is a fork. Signals from the script do not reach that command."""
    descriptors = [server_with(PRELOADED["mufakat"]).fileno()] if sys.platform == "linux" else []
    for each in descriptors:
        script = f'mufakat() {{ {shlex.join([sys.executable, "-I", "-S", __file__, str(each)])} "$@"; }}\n{script}'
    command = ["bash", "-e", "-c", script]
    return subprocess.run(command, env=environ, pass_fds=descriptors, capture_output=True, text=True, check=False)


if __name__ == "__main__":
    _words = [os.path.join(BIN, "mufakat"), *sys.argv[2:]]
    _replies = request(socket.socket(fileno=int(sys.argv[1])), range(3), _words, os.environ, ".", False)
    read_number(_replies)
    sys.exit(read_number(_replies))
