"""Runs the Node.js programs in this folder with the version of BullMQ that the tests use."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.checkout import HERE
from bench.systems.programs import Missing, from_debian, running, wait_until
from bench.users import Refused

RUN_SECONDS_MAX = 300

_PACKAGES = HERE / "tests" / "redis_clients" / "libraries" / "bullmq" / "node" / "package.json"
_FOLDER = HERE / "build" / "bullmq"


def install() -> None:
    """Installs BullMQ in build/bullmq, unless it is there already. Raises `Missing` if that fails."""
    if not (shutil.which("node") and shutil.which("npm")):
        raise Missing("BullMQ needs Node.js and npm")
    installed = _FOLDER / ".installed"
    if installed.exists() and installed.read_text() == _PACKAGES.read_text():
        return
    _FOLDER.mkdir(parents=True, exist_ok=True)
    shutil.copy(_PACKAGES, _FOLDER)
    npm = ("npm", "install", "--no-audit", "--no-fund", "--no-package-lock", "--ignore-scripts")
    done = subprocess.run(npm, cwd=_FOLDER, capture_output=True, text=True)
    if done.returncode:
        raise Missing(f"BullMQ could not be installed: {done.stderr.strip()[-200:]}")
    shutil.copy(_PACKAGES, installed)


def jobs_per_second(port: int, jobs: int) -> float:
    """Fills a queue, and returns the rate at which one worker with 50 concurrent handlers empties it."""
    return float(_run("rate.js", port, jobs))


def record(jobs: int) -> list[list[bytes]]:
    """Returns the encoded commands that BullMQ sends to Redis: a list for the setup, then a list for each job."""
    install()
    with TemporaryDirectory(prefix="redis-") as folder:
        path = Path(folder, "socket")
        server = (from_debian("redis-server", "redis-server"), "--port", "0", "--unixsocket", path)
        with running(server, Path(folder, "log")):
            wait_until(path.exists, "Redis")
            return [list(map(bytes.fromhex, commands)) for commands in json.loads(_run("record.js", path, jobs))]


def _run(program: str, *arguments: object) -> str:
    install()
    done = subprocess.run(
        ["node", Path(__file__).with_name(program), *map(str, arguments)],
        env={**os.environ, "NODE_PATH": str(_FOLDER / "node_modules")},
        capture_output=True,
        text=True,
        timeout=RUN_SECONDS_MAX,
    )
    if done.returncode:
        raise Refused(f"{program} failed: {done.stderr.strip()}")
    return done.stdout
