"""Reads the collections and slow commands of Redis clients over HTTP, as the web page does."""

import asyncio

from tests.released.programs.asking import Asking
from tests.released.programs.shell import Shell

from .strings import Connection


def program(shell: Shell) -> None:
    client = Connection(shell.addresses[0], shell.told)
    with client.file:
        client.play("FLUSHALL; RPUSH list a b c d; ZADD scores 1.5 a; XADD stream 1-1 a 1")
        client.play("CONFIG SET slowlog-log-slower-than 0; LLEN list")
        client.ask("CONFIG SET slowlog-log-slower-than 10000")
    asyncio.run(browses(shell))


async def browses(shell: Shell) -> None:
    async with Asking(shell.addresses, shell.told) as ask:
        page = await ask("GET /cache/elements", key="list", limit=2, skip=1, headers={"Idempotency-Key": "page"})
        await ask("GET /cache/elements", key="list", cursor=page["next"], reverse=True)
        for key in ("scores", "stream", "none"):
            await ask("GET /cache/elements", key=key)
        await ask("GET /cache/largest", prefix="s", after="a", limit=10)
        await ask("GET /cache/slowlog", limit=1, is_of_moment=True)
    shell("kill node2 node3 --force")
    async with Asking(shell.addresses, shell.told) as ask:
        await ask("GET /cache/elements", key="scores", stale_ok=True)
    shell("start node2 node3 --timeout 120")
