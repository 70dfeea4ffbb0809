"""Starts a node that waits for a backup, and restores the backup of the running cluster into it."""

import subprocess
from pathlib import Path
from string import Template

from tests.released.programs.shell import MUFAKAT, Shell

from ..redis_protocol.strings import PORT_DISTANCE, Connection

SETTINGS = Path(__file__).with_suffix(".env")


def program(shell: Shell) -> None:
    # Use a port between the ports of this cluster and those of the next cluster.
    port = int(shell.addresses[-1].rpartition(":")[2]) + 5
    path, text = shell.folder / "mufakat.env", Template(SETTINGS.read_text("utf-8"))
    path.write_text(text.substitute(folder=shell.folder, port=port, redis_port=port - PORT_DISTANCE))
    (shell.folder / "backups").mkdir()
    shell("cache put restored halo")
    shell("backup --keep 2 $folder/backups")
    shell("verify-backup $folder/backups")
    shell("serve --check --env-file $folder/mufakat.env")
    with subprocess.Popen([*MUFAKAT, "serve", "--env-file", path], env=shell.environ, cwd=shell.folder) as node:
        try:
            shell("restore --env-file $folder/mufakat.env --timeout 120 $folder/backups")
            shell("restore --env-file $folder/mufakat.env --group lock --if-empty $folder/backups")
            shell("partition node1 --node 127.0.0.1:$port", port=port)
            client = Connection(f"127.0.0.1:{port}", shell.told)
            with client.file:
                client.play("GET restored; EVAL 'return 1' 0")
        finally:
            node.terminate()
    shell.told("mufakat serve --env-file $folder/mufakat.env", node.returncode)
