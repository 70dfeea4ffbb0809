"""A minimal Redis client that preserves RESP reply types, and a fake cluster that serves the Redis protocol."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any

from mufakat_server.raft.state_machine import FIRST_VERSION
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.protocols.redis.listener import RedisListener
from mufakat_server.services.protocols.redis.parts import local_redis
from mufakat_server.services.protocols.redis.runners import CommandRunners
from tests.helpers import eventually
from tests.services.cache.tools import NODES
from tests.services.cluster import Cluster


class Simple(str):
    """A simple string: +OK."""


class Refused(str):
    """An error: -ERR ..."""


class Pushed(list[Any]):
    """A RESP3 push message."""


class Members(list[Any]):
    """A RESP3 set."""


def said(*words: Any) -> bytes:
    """Encodes a command as a RESP array."""
    texts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(texts) + b"".join(b"$%d\r\n%b\r\n" % (len(text), text) for text in texts)


class RedisClient:
    """A client with one connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        #: The result for the null array of RESP2. A test may set it to tell this reply from the null string.
        self.null_array: Any = None
        self.timeout_seconds = 20

    @classmethod
    async def connect(cls, port: int) -> RedisClient:
        return cls(*await asyncio.open_connection("127.0.0.1", port, limit=1 << 24))

    @property
    def address(self) -> str:
        return "{}:{}".format(*self.writer.get_extra_info("sockname"))

    async def __call__(self, *words: Any) -> Any:
        """Sends a command and returns its reply."""
        self.writer.write(said(*words))
        return await self.heard()

    async def together(self, *commands: tuple[Any, ...]) -> list[Any]:
        """Sends the commands as a pipeline and returns their replies."""
        self.writer.write(b"".join(said(*words) for words in commands))
        return [await self.heard() for _ in commands]

    async def heard(self) -> Any:
        """Reads the next reply or push message."""
        async with asyncio.timeout(self.timeout_seconds):
            return await self._read()

    async def _read(self) -> Any:
        line = await self.reader.readuntil(b"\r\n")
        kind, text = line[:1], line[1:-2].decode("utf-8", "replace")
        if kind == b"$":
            return None if text == "-1" else (await self.reader.readexactly(int(text) + 2))[:-2]
        if kind in b"*>~":
            if text == "-1":
                return self.null_array
            return {b"*": list, b">": Pushed, b"~": Members}[kind]([await self._read() for _ in range(int(text))])
        if kind == b"%":
            return {await self._read(): await self._read() for _ in range(int(text))}
        if kind in b"_#":
            return None if kind == b"_" else text == "t"
        return {b"+": Simple, b"-": Refused, b":": int, b",": float}[kind](text)

    async def close(self) -> None:
        self.writer.close()
        await asyncio.gather(self.writer.wait_closed(), return_exceptions=True)


class RedisCluster:
    """Nodes that share one in-memory log, each with a Redis port."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.listeners: dict[str, RedisListener] = {}
        self.ports: dict[str, int] = {}
        self._clients: list[RedisClient] = []

    async def connect(self, node: str = "node1") -> RedisClient:
        client = await RedisClient.connect(self.ports[node])
        self._clients.append(client)
        return client

    async def close(self) -> None:
        for client in self._clients:
            await client.close()


@asynccontextmanager
async def redis_cluster(version: int = KNOWN) -> AsyncIterator[RedisCluster]:
    # Few tests need an HTTP server, and starting all three takes longer than most tests.
    async with aclosing(Cluster("cache", NODES, version=FIRST_VERSION)) as cluster:
        cluster.log.apply(RaiseVersion(version))
        found = RedisCluster(cluster)
        servers = []
        for node, here in cluster.hosts.items():
            listener = found.listeners[node] = RedisListener(here, CommandRunners(here), connections_max=100)
            server = await asyncio.get_running_loop().create_server(listener, "127.0.0.1", 0)
            servers.append(server)
            found.ports[node] = server.sockets[0].getsockname()[1]
        try:
            yield found
        finally:
            await found.close()
            for server in servers:
                server.close()


def count_blocked(redis):
    return sum(len(local_redis(host).waiters) for host in redis.cluster.hosts.values())


async def block(redis, node, *words):
    """Returns a new client that is blocked in this command."""
    client, before = await redis.connect(node), count_blocked(redis)
    redis.cluster.log.advance(1)
    client.writer.write(said(*words))
    await eventually(lambda: count_blocked(redis) > before, within_s=10)
    await local_redis(redis.cluster.hosts[node]).subscription_table.flush()
    return client
