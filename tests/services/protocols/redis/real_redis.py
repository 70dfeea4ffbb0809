"""Provides a real Redis server as a fixture."""

import asyncio
import os
from contextlib import asynccontextmanager

from tests.services.protocols.redis.tools import RedisClient

#: A long field must not change the order of a small hash. A high `hz` ends a blocked command without delay.
SETTINGS = "--hash-max-listpack-value 9999 --hz 500"


@asynccontextmanager
async def redis_server(folder, program="redis-server"):
    """Starts a Redis server and yields a function that connects to it."""
    path, clients = str(folder / "redis"), []
    options = ("--port", "0", "--unixsocket", path, "--save", "", "--dir", str(folder), *SETTINGS.split())
    # `SORT ALPHA` follows the locale.
    process = await asyncio.create_subprocess_exec(
        program, *options, stdout=asyncio.subprocess.PIPE, env={**os.environ, "LC_ALL": "C"}
    )

    async def connect():
        clients.append(RedisClient(*await asyncio.open_unix_connection(path)))
        return clients[-1]

    try:
        while b"ready to accept connections" not in (await process.stdout.readuntil()).lower():
            pass
        yield connect
    finally:
        for client in clients:
            await client.close()
        process.kill()
        await process.communicate()
