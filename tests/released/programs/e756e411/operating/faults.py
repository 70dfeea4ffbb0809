"""Causes faults on demand, and restarts a node."""

import asyncio

from tests.released.programs.asking import Asking
from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    members = ",".join(f"node{n}={each.removeprefix('http://')}" for n, each in enumerate(shell.addresses, 1))
    shell("member set --force $members", members=members)
    shell("transfer-leader --group queue --to node2")
    asyncio.run(partitions(shell))
    shell("partition node3 --seconds 600 --at-next-write")
    shell("heal")
    shell("freeze node3 --force")
    shell("thaw")
    shell("restart node3 --force --timeout 120")


async def partitions(shell: Shell) -> None:
    async with Asking(shell.addresses, shell.told) as ask:
        await ask("POST /admin/partition", node="node1", seconds=600, at_next_write=False)
        async with ask.session.get("/status") as response:
            partition = (await response.json())["partition"]
        partition["seconds_left"] = partition["seconds_left"] > 0
        ask.told("GET /status", {"answer": {"partition": partition}})
        for _ in range(2):
            await ask("POST /admin/heal", node="node1")
        await ask("POST /admin/heal", node="node2")
