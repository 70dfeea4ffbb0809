"""Crashes a node repeatedly, and reads the signs that it is sick.

The verdict depends on timing, so the cluster is simulated. It runs in a subprocess, so that a recording uses the
node code of the release.
"""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from typing import TYPE_CHECKING, Any

import aiohttp

import mufakat.testing

if TYPE_CHECKING:
    from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    printed = subprocess.check_output([sys.executable, "-P", __file__], env=shell.environ, cwd=shell.folder)
    for what, value in json.loads(printed).items():
        shell.told(what, value)


async def a_crash_loop(nodes: Any) -> dict[str, Any]:
    for _ in range(3):
        for step in (nodes.kill, nodes.start):
            await step("node3")
            await asyncio.sleep(2)
    async with aiohttp.ClientSession(nodes.addresses[2]) as session:
        async with session.get("/status") as response:
            verdict = (await response.json())["sick"]["node3"]
        # The wording may change.
        verdict |= {name: bool(verdict[name]) for name in ("problem", "evidence", "advice")}
        results: dict[str, Any] = {"GET /status": {"answer": {"sick": {"node3": verdict}}}}
        async with session.get("/readyz") as response:
            results["GET /readyz"] = {"status": response.status, "Mufakat-Sick": response.headers["Mufakat-Sick"]}
        async with session.ws_connect("/stream?notices=1") as stream:
            results["sick in the first frame"] = (await stream.receive_json())[0][2]["sick"]
            notice = asyncio.create_task(stream.receive_json())
            # The simulation skips idle time, and a verdict does not age during a skip.
            while not notice.done():
                async with session.get("/status"):
                    await asyncio.sleep(1)
            results["the notice of the recovery"] = notice.result()
    return results


if __name__ == "__main__":
    with mufakat.testing.simulated_cluster() as cluster:
        print(json.dumps(cluster.run(a_crash_loop(cluster), within=600)))
