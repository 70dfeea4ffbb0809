"""Starts the programs of the library's tests as forks (`tests.forking`).

A command is forked if its first word is a key of `PRELOADED`. Give a path instead, such as `sys.executable`, if the
test depends on the imports, the hash seed or the options of the interpreter.
"""

import os
import shlex
import socket
import subprocess
import sys
from functools import cache

from tests import forking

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
    return forking.start_server(modules.split())


def popen(command, **options) -> subprocess.Popen:
    """Like `subprocess.Popen`. The programs of the virtual environment need no path."""
    name, *words = command
    # `PYTHONPATH` may name other code than the preloaded one.
    if forking.IS_SUPPORTED and name in PRELOADED and "PYTHONPATH" not in (options.get("env") or os.environ):
        words = words if name == "python" else [os.path.join(BIN, name), *words]
        return forking.Fork(server_with(PRELOADED[name]), words, **options)
    return subprocess.Popen([os.path.join(BIN, name), *words], **options)


def run(command, *, timeout: float = 60, check: bool = False, **options) -> subprocess.CompletedProcess:
    """Like `subprocess.run`, but captures both outputs as text by default."""
    process = popen(command, **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True} | options)
    done = forking.finish(process, timeout)
    assert not (check and done.returncode), done
    return done


def run_script(script: str, environ: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Runs a Bash script in which `mufakat` is a fork. Signals from the script do not reach that command."""
    descriptors = [server_with(PRELOADED["mufakat"]).fileno()] if forking.IS_SUPPORTED else []
    for each in descriptors:
        starter = [sys.executable, "-I", "-S", forking.__file__, str(each), os.path.join(BIN, "mufakat")]
        script = f'mufakat() {{ {shlex.join(starter)} "$@"; }}\n{script}'
    command = ["bash", "-e", "-c", script]
    return subprocess.run(command, env=environ, pass_fds=descriptors, capture_output=True, text=True, check=False)
