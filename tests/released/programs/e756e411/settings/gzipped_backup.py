"""Starts a node with the new settings, restores a gzipped backup into it, and reads its status."""

import asyncio
import gzip
import subprocess
from pathlib import Path
from string import Template

from tests.released.programs.asking import Asking
from tests.released.programs.shell import MUFAKAT, Shell
from tests.released.programs.told import Told, kinds_of

SETTINGS = Path(__file__).with_suffix(".env")


def program(shell: Shell) -> None:
    # Use a port between the ports of this cluster and those of the next cluster.
    port = int(shell.addresses[-1].rpartition(":")[2]) + 5
    path = shell.folder / "mufakat.env"
    path.write_text(Template(SETTINGS.read_text("utf-8")).substitute(folder=shell.folder, port=port))
    shell("cache put restored halo")
    shell("backup $folder/all.zip")
    (shell.folder / "all.zip.gz").write_bytes(gzip.compress((shell.folder / "all.zip").read_bytes()))
    shell("verify-backup $folder/all.zip.gz")
    with subprocess.Popen([*MUFAKAT, "serve", "--env-file", path], env=shell.environ, cwd=shell.folder) as node:
        try:
            shell("restore --env-file $folder/mufakat.env --timeout 120 $folder/all.zip.gz")
            shell("cache get restored --node 127.0.0.1:$port", port=port, prints=True)
            asyncio.run(reads_the_status(f"http://127.0.0.1:{port}", shell.told))
        finally:
            node.terminate()
    shell.told("mufakat serve --env-file $folder/mufakat.env", node.returncode)


async def reads_the_status(address: str, told: Told) -> None:
    async with asyncio.timeout(120), Asking([address], told) as ask:
        await ask.wait("/status", lambda status: status["memory"])
        async with ask.session.get("/status") as response:
            status = await response.json()
    found = {name: status[name] for name in ("certificate_authorities", "peer_refusals")}
    found["memory"] = kinds_of(status["memory"]) | {"limit_bytes": status["memory"]["limit_bytes"]}
    told("GET /status", {"answer": found})
