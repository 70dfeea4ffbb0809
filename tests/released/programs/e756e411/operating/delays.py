"""Makes a node slow on demand."""

import asyncio

from tests.released.programs.asking import Asking
from tests.released.programs.shell import Shell


def program(shell: Shell) -> None:
    shell("partition node1 --seconds 600 --delay 0.005")
    asyncio.run(delays(shell))
    shell("heal")


async def delays(shell: Shell) -> None:
    async with Asking(shell.addresses, shell.told) as ask:
        await reads_the_delay(ask)
        await ask("POST /admin/partition", seconds=600, delay_ms=10)
        await ask("POST /admin/partition", delay_ms=20, at_next_write=True)
        await reads_the_delay(ask)


async def reads_the_delay(ask: Asking) -> None:
    async with ask.session.get("/status") as response:
        partition = (await response.json())["partition"]
    partition["seconds_left"] = partition["seconds_left"] > 0
    # A field that ends with `_ms` is recorded without its value.
    ask.told("GET /status", {"answer": {"partition": partition}, "delay": partition["delay_ms"]})
