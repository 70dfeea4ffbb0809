"""Connects one client process to a follower, through each protocol."""

import asyncio
import json
from collections.abc import Awaitable
from itertools import count
from typing import Any

from mufakat_server.services.simulation.world import CLIENT_PORT, World
from tests.services.protocols.redis.tools import RedisClient, Refused, said
from tests.simulation.clients.http_connection import Wire, message
from tests.simulation.clients.stream_connection import StreamWire
from tests.simulation.harness.plan import REDIS_PORT

RUN_US_MAX = 60_000_000


class Clients:
    def __init__(self, world: World, group: str) -> None:
        self._world, self._process = world, world.new_client()
        self._host = next(node for node in world.nodes.values() if node is not world.leader(group)).host.address
        self._troubles: list[str] = []
        self._streams: list[StreamWire] = []
        self._redis_clients: list[RedisClient] = []
        #: The requests that must wait until the end of the run.
        self._waiting: list[asyncio.Future] = []
        self._numbers = count()
        #: What a dimension keeps between its steps.
        self.kept: dict[Any, Any] = {}
        (self.stream,) = self.run(self.new_stream())
        self.redis = self.run(self.new_redis())[0] if group == "cache" else None

    def run(self, *work: Awaitable[Any]) -> list[Any]:
        async def together() -> list[Any]:
            return await asyncio.gather(*work)

        task = self._process.start(together(), "work")
        assert self._world.loop.run_while(lambda: not task.done(), RUN_US_MAX)
        return task.result()

    def check(self) -> None:
        """Fails if an item has ended, because the counts would then belong to a smaller size."""
        assert self._troubles == []
        assert [each for each in self._waiting if each.done()] == []
        assert not any(each.is_over for each in self._streams)
        assert not any(each.reader.at_eof() for each in self._redis_clients)

    def new_name(self) -> str:
        return f"new{next(self._numbers):05}"

    def keep_waiting(self, request: Awaitable[Any]) -> None:
        self._waiting.append(asyncio.ensure_future(request))

    # The stream

    async def new_stream(self) -> StreamWire:
        self._streams.append(stream := await StreamWire.connect(self._host, CLIENT_PORT, self._troubles.append))
        return stream

    def start(self, operation: str, **body: Any) -> asyncio.Future:
        return self.stream.ask(operation, body, {})[1]

    async def ask(self, operation: str, **body: Any) -> dict[str, Any]:
        answer = (await self.start(operation, **body)).json()
        assert answer["ok"], answer
        return answer

    def subscribe(self, operation: str, **body: Any) -> list[Any]:
        """Starts a subscription, and returns the list of its events."""
        events, end = self.stream.subscribe_until_end(operation, body, credit=1_000)
        self.keep_waiting(end)
        return events

    # HTTP and SQS

    async def post(self, path: str, headers: dict[str, str] | None = None, **body: Any) -> dict[str, Any]:
        """Sends a request on a new connection, which stays open."""
        wire = await Wire.connect(self._host, CLIENT_PORT)
        answer = await wire.expect(b"".join(message("POST", path, json.dumps(body).encode(), headers)))
        assert answer.status == 200, answer
        return answer.json()

    def sqs(self, action: str, **body: Any) -> Awaitable[dict[str, Any]]:
        return self.post("/", {"X-Amz-Target": f"AmazonSQS.{action}"}, **body)

    # Redis

    async def new_redis(self) -> RedisClient:
        client = RedisClient(*await asyncio.open_connection(self._host, REDIS_PORT))
        client.timeout_seconds = None
        self._redis_clients.append(client)
        return client

    async def command(self, *words: Any) -> Any:
        reply = await self.redis(*words)
        assert not isinstance(reply, Refused), reply
        return reply

    async def send_on_new_redis(self, *words: Any) -> RedisClient:
        client = await self.new_redis()
        client.writer.write(said(*words))
        return client
