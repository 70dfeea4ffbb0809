"""A consumer that subscribes to a queue."""

import asyncio
import json
from typing import Any

from aiohttp import ClientWebSocketResponse

from tests.helpers import eventually
from tests.services.queue.server import Queues


class Consumer:
    """A stream with one subscription to `q` or another source, under the id 1."""

    def __init__(self, socket: ClientWebSocketResponse) -> None:
        self._socket = socket
        self._last_id = 1
        self.messages: list[dict[str, Any]] = []
        self.answers: dict[int, tuple[int, Any]] = {}
        self._reading = asyncio.create_task(self._read(), name="read a stream")

    @classmethod
    async def connect(cls, served: Queues, credit: int, source: Any = None, **body: Any) -> Consumer:
        socket = await served.client.ws_connect("/stream")
        await socket.receive()
        await socket.send_json([[1, "queue.consume", {**(source or {"queue": "q"}), **body}, {"credit": credit}]])
        return cls(socket)

    async def ask(self, operation: str, body: Any) -> tuple[int, Any]:
        self._last_id += 1
        number = self._last_id
        await self._socket.send_json([[number, operation, body]])
        return await eventually(lambda: self.answers.get(number))

    async def close(self) -> None:
        await self._socket.close()
        await self._reading

    @property
    def payloads(self) -> list[Any]:
        return [each["payload"] for each in self.messages]

    @property
    def deliveries(self) -> list[dict[str, str]]:
        """The id and receipt of each received message, as `ack` and `extend` need them."""
        return [{name: each[name] for name in ("msg_id", "receipt")} for each in self.messages]

    async def _read(self) -> None:
        async for message in self._socket:
            for number, status, body in json.loads(message.data):
                if status == 100:
                    self.messages.append(body["data"])
                else:
                    self.answers[number] = status, body
