"""Starts a node with a token file and low limits, and revokes a token."""

import subprocess
from pathlib import Path
from string import Template

from tests.released.programs.shell import MUFAKAT, Shell

from ..redis_protocol.strings import PORT_DISTANCE, Connection
from .passwords import wait_ready

SETTINGS = Path(__file__).with_suffix(".env")
ADMIN, CLIENT = "admin:an-admins-token\n", "client:a-token-of-a-team\n"
#: Each label, and a command that exceeds a limit of the node.
TOO_MUCH = {
    "a long key": f"SET {'k' * 301} 1",
    "a large value": f"SET a {'x' * 2_001}",
    "many keys": f"DEL {'a ' * 1_001}",
    "an endless script": "EVAL 'while true do end' 0",
    "two patterns": "PSUBSCRIBE a* b*",
}


def program(shell: Shell) -> None:
    # Use a port between the ports of this cluster and those of the next cluster.
    port = int(shell.addresses[-1].rpartition(":")[2]) + 5
    path, text = shell.folder / "mufakat.env", Template(SETTINGS.read_text("utf-8"))
    path.write_text(text.substitute(folder=shell.folder, port=port, redis_port=port - PORT_DISTANCE))
    (shell.folder / "tokens").write_text(ADMIN + CLIENT)
    with subprocess.Popen([*MUFAKAT, "serve", "--env-file", path], env=shell.environ, cwd=shell.folder) as node:
        try:
            wait_ready(node, port)
            uses_the_node(shell, f"127.0.0.1:{port}")
        finally:
            node.terminate()
    shell.told("mufakat serve --env-file $folder/mufakat.env", node.returncode)


def uses_the_node(shell: Shell, address: str) -> None:
    admin, client = (Connection(address, shell.told) for _ in range(2))
    with admin.file, client.file:
        admin.play("AUTH an-admins-token; CONFIG GET maxmemory-policy")
        for label, command in TOO_MUCH.items():
            shell.told(label, admin.ask(command))
        client.play("AUTH a-token-of-a-team; FLUSHDB")
        (shell.folder / "new tokens").write_text(ADMIN)
        (shell.folder / "new tokens").replace(shell.folder / "tokens")
        shell.told("the data until a revoked connection ends", client.file.read().decode())
