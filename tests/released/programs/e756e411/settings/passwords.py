"""Starts a node with a settings file, and connects Redis clients that need a password."""

import json
import subprocess
import time
import urllib.request
from pathlib import Path
from string import Template

import redis

from tests.released.programs.shell import MUFAKAT, Shell

SETTINGS = Path(__file__).with_suffix(".env")
SECONDS_MAX = 30
TOKEN = "an-admins-token"


def program(shell: Shell) -> None:
    # Use a port between the ports of this cluster and those of the next cluster.
    port = int(shell.addresses[-1].rpartition(":")[2]) + 5
    path = shell.folder / "mufakat.env"
    text = SETTINGS.read_text("utf-8")
    path.write_text(Template(text).substitute(folder=shell.folder, port=port, redis_port=port + 1))
    with subprocess.Popen([*MUFAKAT, "serve", "--env-file", path], env=shell.environ, cwd=shell.folder) as node:
        try:
            wait_ready(node, port)
            uses_the_node(shell, port)
        finally:
            node.terminate()
    shell.told("mufakat serve --env-file $folder/mufakat.env", node.returncode)


def wait_ready(node: subprocess.Popen[bytes], port: int) -> None:
    until_s = time.monotonic() + SECONDS_MAX
    while True:
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/readyz").close()
            return
        except OSError:
            assert time.monotonic() < until_s and node.poll() is None, "the node does not become ready"
            time.sleep(0.05)


def uses_the_node(shell: Shell, port: int) -> None:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/status", headers={"Authorization": f"Bearer {TOKEN}"})
    with urllib.request.urlopen(request) as response:
        shell.told("GET /status", {"answer": {"redis": json.load(response)["redis"]}})
    with redis.Redis("127.0.0.1", port + 1, password=TOKEN, decode_responses=True) as client:
        shell.told("MUFAKAT_REDIS_PORT", client.ping())
        shell.told("MUFAKAT_REDIS_SITE", client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mufakat"))
    for password in (None, "another-token"):
        try:
            redis.Redis("127.0.0.1", port + 1, password=password).get("a")
        except redis.AuthenticationError as error:
            shell.told("Redis without the token", type(error).__name__)
    shell("backup --group lock --env-file $folder/mufakat.env $folder/lock.backup")
