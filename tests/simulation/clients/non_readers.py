"""Clients that ask for a large response, and read it slowly or not at all. They work on real and simulated sockets.

A *way* is a protocol and an operation, such as "stream deq". `name` is a queue, or a key for the ways of the cache.
"""

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from typing import Any
from unittest.mock import patch

from mufakat_server.services.base.node.response_budget import ResponseBudget
from mufakat_server.services.simulation.node import Node
from tests.services.protocols.redis.tools import said

#: `read` counts this character, so the payloads and values must consist of it.
FILLER = "^"

QUEUE_WAYS = (
    "http deq", "http keyed-deq", "http pop", "http peek", "slow-path deq", "sqs receive",
    "stream deq", "stream keyed-deq", "stream pop", "stream consume", "stream peek",
)  # fmt: skip
CACHE_WAYS = ("http get", "slow-path get", "stream get", "redis get", "redis mget", "redis transaction")
WAYS = (*QUEUE_WAYS, *CACHE_WAYS)

_HANDSHAKE = (
    b"GET /stream HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)
_CHUNK_BYTES = 32 << 10


class RawClient:
    """A connection that has sent its request. It reads only during `read`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    async def read(self, size: int, bytes_per_s: float = inf) -> bool:
        """Reads until `size` bytes of payloads have arrived. Returns False after a rejection or a disconnect."""
        while size > 0:
            try:
                data = await self._reader.read(_CHUNK_BYTES)
            except ConnectionError:
                return False
            if not data or b"node_response_bytes_max" in data:
                return False
            size -= data.count(FILLER.encode())
            await asyncio.sleep(len(data) / bytes_per_s)
        return True

    def close(self) -> None:
        self._writer.transport.abort()


async def request(host: str, port: int, way: str, name: str, *, count: int = 1, key: str = "") -> RawClient:
    """Connects and asks for up to `count` messages or values. The result is a client that does not read.
    `port` is the Redis port for the ways of Redis. The keyed ways need an idempotency `key`."""
    reader, writer = await asyncio.open_connection(host, port, limit=_CHUNK_BYTES // 2)
    protocol, operation = way.split()
    if protocol == "stream":
        writer.write(_HANDSHAKE)
        await reader.readuntil(b"\r\n\r\n")
    build = {"redis": _redis, "sqs": _sqs, "stream": _frame}.get(protocol)
    key = key if operation.startswith("keyed-") else ""
    writer.write(build(operation, name, count, key) if build else _http(protocol, operation, name, count, key))
    return RawClient(reader, writer)


def held_bytes(node: Node) -> int:
    """Returns the bytes that a simulated node holds for large responses."""
    return node.context.responses.used


@contextmanager
def without_budget() -> Iterator[None]:
    """Removes the limit for the sum of the responses. `held_bytes` still counts them."""
    with patch.object(ResponseBudget, "bytes_max", 1 << 60):
        yield


def _operation(operation: str, name: str, count: int) -> tuple[str, dict[str, Any]]:
    return {
        "deq": ("queue.deq", {"queue": name, "max": count}),
        "several": ("queue.deq", {"queue": name, "max": count, "several_per_group": True}),
        "pop": ("queue.pop", {"queue": name}),
        "peek": ("queue.peek", {"queue": name, "limit": count}),
        "consume": ("queue.consume", {"queue": name}),
        "get": ("cache.get", {"key": name}) if count == 1 else ("cache.mget", {"keys": [name] * count}),
    }[operation.removeprefix("keyed-")]


def _post(path: str, headers: str, body: Any, content_type: str = "application/json") -> bytes:
    text = json.dumps(body)
    head = f"POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: {content_type}\r\nContent-Length: {len(text)}"
    return f"{head}\r\n{headers}\r\n{text}".encode()


def _http(protocol: str, operation: str, name: str, count: int, key: str) -> bytes:
    if operation == "peek":
        return f"GET /queue/peek?queue={name}&limit={count} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode()
    called, body = _operation(operation, name, count)
    # The fast path leaves a request with this `Connection` header to aiohttp.
    headers = "Connection: close\r\n" * (protocol == "slow-path") + f"Idempotency-Key: {key}\r\n" * bool(key)
    return _post("/" + called.replace(".", "/"), headers, body)


def _sqs(operation: str, name: str, count: int, key: str) -> bytes:
    body = {"QueueUrl": f"http://127.0.0.1/000000000000/{name}", "MaxNumberOfMessages": count}
    return _post("/", "X-Amz-Target: AmazonSQS.ReceiveMessage\r\n", body, "application/x-amz-json-1.0")


def _frame(operation: str, name: str, count: int, key: str) -> bytes:
    called, body = _operation(operation, name, count)
    options = {"credit": count} if operation == "consume" else {"idempotency_key": key or None}
    requests = [[id + 1, called, body, options] for id in range(count if operation == "pop" else 1)]
    text = json.dumps(requests).encode().ljust(126)
    return b"\x81\xfe" + len(text).to_bytes(2) + bytes(4) + text


def _redis(operation: str, name: str, count: int, key: str) -> bytes:
    if operation == "mget":
        return said("MGET", *[name] * count)
    gets = said("GET", name) * count
    return gets if operation == "get" else said("MULTI") + gets + said("EXEC")
