"""A test client that sends requests over the WebSocket stream, so that HTTP tests also cover the stream."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any
from urllib.parse import parse_qsl

import msgspec
from aiohttp import ClientWebSocketResponse, WSMsgType
from aiohttp.test_utils import TestClient

from mufakat_server.services.base.api.operation import GET, POST
from mufakat_server.services.operations.catalogue import OPERATIONS

#: The only request headers that are supported: the stream has an option for the key, and always uses JSON.
KEY, TYPE = "Idempotency-Key", "Content-Type"

_decode = msgspec.json.Decoder(list[tuple[int, int, msgspec.Raw]]).decode


#: A function that wraps a test client for a transport.
Over = Callable[[TestClient], Any]


def over_http(client: TestClient) -> Any:
    return client


class StreamResponse:
    """A stream response with the interface of an aiohttp response."""

    def __init__(self, status: int, body: msgspec.Raw) -> None:
        self.status = status
        self._body = bytes(body)
        after = json.loads(self._body).get("retry_after_s")
        #: Only `Retry-After` has an equivalent on the stream.
        self.headers = {} if after is None else {"Retry-After": after}

    async def json(self) -> Any:
        return json.loads(self._body)

    async def text(self) -> str:
        return self._body.decode()

    async def read(self) -> bytes:
        return self._body


class StreamClient:
    """A client for one stream. It fails on a duplicate response or an unknown request id."""

    def __init__(self, socket: ClientWebSocketResponse, greeting: Any) -> None:
        self._socket = socket
        self.greeting = greeting
        self._last_id = 0
        self._asked: dict[int, asyncio.Future[StreamResponse]] = {}
        self._reading = asyncio.create_task(self._read(), name="read a stream")

    @classmethod
    async def connect(cls, client: TestClient, **options: Any) -> StreamClient:
        socket = await client.ws_connect("/stream", **options)
        ((_, _, greeting),) = await socket.receive_json()
        return cls(socket, greeting)

    async def ask(self, operation: str, body: Any, **options: Any) -> StreamResponse:
        """Sends a request and returns its response. Cancelling the caller cancels the request. A `msgspec.Raw` body
        is sent unchanged."""
        self._last_id += 1
        number = self._last_id
        answer = self._asked[number] = asyncio.get_running_loop().create_future()
        await self._socket.send_str(msgspec.json.encode([(number, operation, body, options)]).decode())
        try:
            return await asyncio.shield(answer)
        except asyncio.CancelledError:
            self._last_id += 1
            self._asked[self._last_id] = asyncio.get_running_loop().create_future()
            with suppress(ConnectionError):
                await self._socket.send_json([[self._last_id, "$cancel", {"of": number}]])
            raise

    async def close(self) -> None:
        await self._socket.close()
        await self._reading

    async def _read(self) -> None:
        async for message in self._socket:
            assert message.type is WSMsgType.TEXT, message
            for number, status, body in _decode(message.data):
                self._asked.pop(number).set_result(StreamResponse(status, body))


class OverStream:
    """Wraps a `TestClient`. It sends requests over the stream if possible, and over HTTP otherwise."""

    def __init__(self, client: TestClient) -> None:
        self._client = client
        self._stream: StreamClient | None = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    async def close(self) -> None:
        if self._stream is not None:
            await self._stream.close()
        await self._client.close()

    def post(self, path: str, **options: Any) -> Any:
        operation = OPERATIONS.by_path.get((POST, path))
        headers = options.get("headers", {})
        if operation is None or set(headers) - {KEY, TYPE} or not options.keys() & {"json", "data"}:
            return self._client.post(path, **options)
        body = msgspec.Raw(options["data"]) if "data" in options else options["json"]
        return self._ask(operation.name, body, **({"idempotency_key": headers[KEY]} if KEY in headers else {}))

    def get(self, path: str, **options: Any) -> Any:
        path, _, query = path.partition("?")
        operation = OPERATIONS.by_path.get((GET, path))
        if operation is None or set(options) - {"params"}:
            return self._client.get(f"{path}?{query}" if query else path, **options)
        asked = {**dict(parse_qsl(query, keep_blank_values=True)), **options.get("params", {})}
        with suppress(msgspec.ValidationError):
            read = msgspec.convert(asked, operation.body, strict=False)
            asked = {name: getattr(read, name) for name in asked}
        return self._ask(operation.name, asked)

    @asynccontextmanager
    async def _ask(self, operation: str, body: Any, **options: Any) -> AsyncIterator[StreamResponse]:
        if self._stream is None:
            self._stream = await StreamClient.connect(self._client)
        yield await self._stream.ask(operation, body, **options)
