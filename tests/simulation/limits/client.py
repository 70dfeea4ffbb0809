"""A client of all four protocols, which remembers what the cluster has acknowledged."""

import asyncio
from collections.abc import Coroutine
from itertools import count
from random import Random
from typing import Any

import aiohttp

from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.simulation.world import CLIENT_PORT, World
from tests.monitoring.actions import sqs
from tests.services.protocols.redis.tools import RedisClient, Refused
from tests.simulation.clients.http_connection import ConnectionClosed
from tests.simulation.clients.stream_connection import StreamWire
from tests.simulation.harness.plan import REDIS_PORT

HTTP, STREAM, REDIS, SQS = "http", "stream", "redis", "sqs"
#: The protocols of our own API.
API = (HTTP, STREAM)
BY_NAME = {each.name: each for each in OPERATIONS}


class Client:
    def __init__(self, world: World, group: str, seed: str) -> None:
        self.world, self.group, self.random = world, group, Random(seed)
        #: The node that gets the requests. Many limits apply to one node.
        self.node = self.random.choice([*world.nodes])
        #: The text of each error, by protocol.
        self.errors: dict[str, list[str]] = {each: [] for each in (*API, REDIS, SQS)}
        #: The fencing token of each key and owner, and the finished period of each key.
        self.holds: dict[tuple[str, str], int] = {}
        self.periods: dict[str, str] = {}
        #: The queue of each payload, and the names of the schedules.
        self.messages: dict[str, str] = {}
        #: The payloads of the sends that have got no response. Their messages may exist.
        self.unanswered: set[str] = set()
        self.schedules: set[str] = set()
        #: The values of our own API, and the keys of those that may be evicted.
        self.values: dict[str, Any] = {}
        self.copies: set[str] = set()
        #: For each key of a Redis client: the command that reads it, and the reply.
        self.redis_values: dict[str, tuple[tuple, Any]] = {}
        #: Keeps further connections open.
        self.connections: list[RedisClient] = []
        self._numbers = count()
        self._streams: dict[str, StreamWire] = {}
        self._redis: dict[str, RedisClient] = {}
        self._tasks: list[asyncio.Task] = []
        self._session: aiohttp.ClientSession | None = None

    def name(self, size: int = 0) -> str:
        """Returns a new text of at least this length."""
        return f"n{next(self._numbers)}-".ljust(size, "x")

    async def open_stream(self) -> StreamWire:
        return await StreamWire.connect(self.world.nodes[self.node].host.address, CLIENT_PORT, lambda text: None)

    async def open_redis(self) -> RedisClient:
        address = self.world.nodes[self.node].host.address
        return RedisClient(*await asyncio.open_connection(address, REDIS_PORT, limit=1 << 24))

    async def stream(self) -> StreamWire:
        if self.node not in self._streams or self._streams[self.node].is_over:
            self._streams[self.node] = await self.open_stream()
        return self._streams[self.node]

    async def ask(self, protocol: str, operation: str, /, *, has_key: bool = True, **body: Any) -> dict[str, Any]:
        """Calls an operation. By default, a write has an idempotency key."""
        route, key = BY_NAME[operation].at, self.name(100)
        is_write = route.method == "POST"
        headers = {"Idempotency-Key": key} if is_write and has_key else {}
        try:
            if protocol == STREAM:
                options = {"idempotency_key": key} if headers else {}
                answer = await (await self.stream()).ask(operation, body, options)[1]
                status, told = answer.status, answer.json()
            else:
                fields = {"json": body, "headers": headers} if is_write else {"params": body}
                self._session = self._session or aiohttp.ClientSession()
                url = self.world.url(self.node) + route.path
                async with self._session.request(route.method, url, **fields) as response:
                    status, told = response.status, await response.json()
        except ConnectionClosed, aiohttp.ClientConnectionError:
            status, told = 0, {"ok": False, "reason": "disconnected"}
        if status != 200:
            self.errors[protocol].append(f"{status} {told}")
        return told

    async def redis(self, *words: Any, connection: RedisClient | None = None) -> Any:
        """Returns the reply, or None after an error."""
        if connection is None and self.node not in self._redis:
            self._redis[self.node] = await self.open_redis()
        reply = await (connection or self._redis[self.node])(*words)
        if isinstance(reply, Refused):
            self.errors[REDIS].append(str(reply))
            self._redis.pop(self.node, None)  # An oversized request ends the connection.
            return None
        return reply

    async def sqs(self, action: str, queue: str, **body: Any) -> dict[str, Any] | None:
        """Returns the response, or None after an error."""
        names = {"QueueName": queue} if action == "CreateQueue" else {"QueueUrl": f"http://sqs/000000000000/{queue}"}
        told = await sqs(self.world, self.node, action, **names, **body)
        if "__type" in told:
            self.errors[SQS].append(str(told))
            return None
        return told

    async def begin(self, work: Coroutine, seconds: float = 0.05) -> None:
        """Starts a request that may wait, and gives it time to arrive."""
        self._tasks.append(task := asyncio.create_task(work))
        await asyncio.wait([task], timeout=seconds)

    async def disconnect(self) -> None:
        """Ends the waiting requests, and closes the shared connections."""
        for task in self._tasks:
            task.cancel()
        for stream in self._streams.values():
            stream.abort()
        for each in await asyncio.gather(*self._tasks, return_exceptions=True):
            if isinstance(each, Exception):
                raise each
        if self._session:
            await self._session.close()
        self._tasks, self._streams, self._redis, self._session = [], {}, {}, None

    async def losses(self) -> list[str]:
        """Describes everything that was acknowledged and is now missing or changed."""
        lost = []
        for (key, owner), token in self.holds.items():
            holders = (await self.ask(HTTP, "lock.status", key=key))["holders"]
            if (owner, token) not in [(each["owner"], each["token"]) for each in holders]:
                lost.append(f"lock {key:.20}")
        for key, period in self.periods.items():
            if (await self.ask(HTTP, "lock.status", key=key)).get("done_period") != period:
                lost.append(f"period {key:.20}")
        for queue in dict.fromkeys(self.messages.values()):
            found = set()
            for state in ("in_flight", "delayed", "ready", "dead", "waiting"):
                found |= {
                    each["payload"] for each in await self._all("queue.peek", "messages", queue=queue, state=state)
                }
            lost += [f"message {each:.20}" for each, of in self.messages.items() if of == queue and each not in found]
        if self.schedules:
            found = {each["name"] for each in await self._all("queue.schedules", "schedules")}
            lost += [f"schedule {each}" for each in self.schedules - found]
        for key, value in self.values.items():
            told = await self.ask(HTTP, "cache.get", key=key)
            if told["val"] != value and (told["hit"] or key not in self.copies):
                lost.append(f"value {key:.20}")
        for key, (words, reply) in self.redis_values.items():
            if await self.redis(*words) != reply:
                lost.append(f"Redis value {key:.20}")
        return lost

    async def _all(self, operation: str, field: str, **query: Any) -> list[dict[str, Any]]:
        told = await self.ask(HTTP, operation, limit=100, **query)
        rest = await self._all(operation, field, **query | {"after": told["next"]}) if told["next"] else []
        return told[field] + rest
