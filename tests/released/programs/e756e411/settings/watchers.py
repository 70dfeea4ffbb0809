"""Starts a node that allows one watcher of each kind, and exceeds that limit."""

import asyncio
import subprocess
from pathlib import Path
from string import Template

import mufakat
from tests.released.programs.asking import Asking
from tests.released.programs.shell import MUFAKAT, Shell
from tests.released.programs.told import Told
from tests.released.programs.watching import Watching

from .passwords import wait_ready

SETTINGS = Path(__file__).with_suffix(".env")


def program(shell: Shell) -> None:
    # Use a port between the ports of this cluster and those of the next cluster.
    port = int(shell.addresses[-1].rpartition(":")[2]) + 5
    path = shell.folder / "mufakat.env"
    path.write_text(Template(SETTINGS.read_text("utf-8")).substitute(folder=shell.folder, port=port))
    with subprocess.Popen([*MUFAKAT, "serve", "--env-file", path], env=shell.environ, cwd=shell.folder) as node:
        try:
            wait_ready(node, port)
            asyncio.run(watches(f"http://127.0.0.1:{port}", shell.told))
        finally:
            node.terminate()
    shell.told("mufakat serve --env-file $folder/mufakat.env", node.returncode)


async def watches(address: str, told: Told) -> None:
    async with asyncio.timeout(120), Asking([address], told) as ask, mufakat.connect(address) as mk:
        async with Watching(ask, key="a") as cache, Watching(ask, path="/lock/watch", key="a") as lock:
            await cache.next()
            await lock.next()
            for group in ("cache", "lock"):
                await ask(f"GET /{group}/watch", key="b")
            try:
                await anext(mk.lock("b").watch())
            except mufakat.Overloaded as error:
                told("Lock.watch at a full node", type(error).__name__)
        async with ask.session.get("/admin/limits?group=lock") as response:
            fixed = (await response.json())["fixed"]["lock"]
        told("the limits", {name: fixed[name]["value"] for name in ("node_watchers_max", "node_watch_bytes_max")})
