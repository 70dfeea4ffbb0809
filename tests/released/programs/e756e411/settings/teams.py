"""Starts a node with a token for one team, and reads the node's audit log."""

import json
import subprocess
from pathlib import Path
from string import Template

from tests.released.programs.shell import MUFAKAT, Shell
from tests.released.programs.told import kinds_of

from ..redis_protocol.strings import PORT_DISTANCE, Connection
from .passwords import wait_ready

SETTINGS = Path(__file__).with_suffix(".env")
REDIS = """
AUTH an-admins-token; SET billing:1 1; AUTH a-token-of-a-team; HSET orders:1 a 1; GET billing:1; KEYS *; DBSIZE
EVAL 'return redis.pcall("get", "billing:1").err ~= nil' 0; PUBLISH orders:news 1; PUBLISH news 1; SCRIPT FLUSH
SELECT 1; SET orders-2 1; SET billing:2 1; AUTH an-admins-token; FLUSHDB
"""


def program(shell: Shell) -> None:
    # Use a port between the ports of this cluster and those of the next cluster.
    port = int(shell.addresses[-1].rpartition(":")[2]) + 5
    path = shell.folder / "mufakat.env"
    text = Template(SETTINGS.read_text("utf-8"))
    path.write_text(text.substitute(folder=shell.folder, port=port, redis_port=port - PORT_DISTANCE))
    with subprocess.Popen([*MUFAKAT, "serve", "--env-file", path], env=shell.environ, cwd=shell.folder) as node:
        try:
            wait_ready(node, port)
            uses_the_node(shell, f"127.0.0.1:{port}")
        finally:
            node.terminate()
    shell.told("mufakat serve --env-file $folder/mufakat.env", node.returncode)
    lines = [json.loads(line) for line in (shell.folder / "audit.jsonl").read_text("utf-8").splitlines()]
    fields = ("token", "protocol", "operation", "result")
    shell.told("the audit log", [[line[name] for name in fields] for line in lines])
    shell.told("a line of the audit log", kinds_of(lines[-1]))


def uses_the_node(shell: Shell, address: str) -> None:
    client = Connection(address, shell.told)
    with client.file:
        client.play(REDIS)
    for command in ("queue send orders-new 1", "queue send billing 1", "lock acquire billing:1"):
        shell(f"{command} --node $address --token a-token-of-a-team", address=address)
    shell("queue purge orders-new --yes --node $address --token an-admins-token", address=address)
