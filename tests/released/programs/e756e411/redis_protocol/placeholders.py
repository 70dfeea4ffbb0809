"""Reads a Redis collection over HTTP, and tries to write its placeholder back."""

import asyncio

from tests.released.programs.asking import Asking
from tests.released.programs.shell import Shell

from .strings import Connection


def program(shell: Shell) -> None:
    # An earlier program of the cluster may have changed the default policy.
    shell("cache eviction copies-lru")
    client = Connection(shell.addresses[0], shell.told)
    with client.file:
        client.play("FLUSHALL; HSET cart tea 2; SET visit 1 EX 3600; CONFIG GET maxmemory-policy")
        asyncio.run(writes_back(shell))
        client.play("HGETALL cart")


async def writes_back(shell: Shell) -> None:
    async with Asking(shell.addresses, shell.told) as ask:
        # The state of a line depends on the node that leads.
        await ask("GET /cache/read", key="cart", is_of_moment=True)
        await ask("POST /cache/mget", keys=["cart"], is_of_moment=True)
        read = await ask("POST /cache/get", key="cart", is_of_moment=True)
        ask.told("the placeholder", [read["val"], read["placeholder"]])
        await ask("POST /cache/put", key="cart", val=read["val"])
        for key in ("cart", "visit"):
            line = await ask("GET /cache/line", key=key, with_value=True, is_of_moment=True)
            ask.told(f"the line of {key}", {name: line[name] for name in ("val", "editable", "evictable")})
