"""A scripted fake node. Tests control its responses and their timing, to reproduce rare situations."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import msgspec
from aiohttp import WSMsgType, web
from aiohttp.test_utils import TestServer

import mufakat
from tests.helpers import eventually

#: An immediate response: a body, or a status and a body. With None, the test sends the response later.
ScriptedResponse = dict[str, Any] | tuple[int, dict[str, Any]] | None


def granted(ttl: float = 30.0, token: int = 1) -> dict[str, Any]:
    """Returns the response body of a granted lock."""
    return {"token": token, "mode": "exclusive", "expires_in_s": ttl}


def given(payload: Any = 1, *, message: str = "1", delivery: int = 1) -> dict[str, Any]:
    """Returns the response body of a delivered message."""
    named = {"msg_id": message, "receipt": "1", "queue": "q"}
    return {**named, "payload": payload, "delivery": delivery, "visibility": 30.0, "age_s": 0.0}


#: The default script, in which these operations succeed.
DEFAULT_SCRIPT: dict[str, ScriptedResponse] = {
    "lock_acquire": granted(),
    "lock_release": {},
    "queue_push": {"msg_id": "1"},
    "queue_ack": {},
    "queue_nack": {},
    "queue_reject": {},
    "queue_extend": {},
}
STALE = {"ok": False, "reason": "stale_receipt"}
NOT_HELD = {"ok": False, "reason": "not_held"}
CANCELLED = (499, {"ok": False, "reason": "cancelled", "detail": "The request was cancelled."})
#: With this script, the test itself sends the last responses of cancelled requests.
LATE: dict[str, Any] = {"$cancel": None}
NO_LEADER = (503, {"reason": "no_leader", "detail": "There is no leader."})


class ReceivedRequest:
    """A request that the node has received."""

    def __init__(self, socket: web.WebSocketResponse, number: int, operation: str, body: Any, options: Any) -> None:
        self.socket = socket
        self.number = number
        self.operation = operation
        self.body: dict[str, Any] = body
        self.options: dict[str, Any] = options

    async def answer(self, status: int = 200, **body: Any) -> None:
        body = {"ok": status < 300, **body}
        await self.socket.send_str(msgspec.json.encode([(self.number, status, body)]).decode())

    async def push(self, *payloads: Any) -> None:
        """Delivers messages to this consumer, with the ids 1, 2 and so on."""
        await self.send(*(given(payload, message=str(number)) for number, payload in enumerate(payloads, 1)))

    async def send(self, *deliveries: dict[str, Any]) -> None:
        """Sends these results of `given` to this consumer."""
        for delivery in deliveries:
            event = {"event": "message", "position": "", "data": delivery}
            await self.socket.send_str(msgspec.json.encode([(self.number, 100, event)]).decode())


class ScriptedNode:
    """A WebSocket server that records requests and responds according to a script.

    Args:
        script: the response per operation (`lock_acquire` for `lock.acquire`), or a function that computes it from
            the request. A cancelled request ends with status 499, except with `LATE`.
    """

    def __init__(self, **script: ScriptedResponse | Callable[[ReceivedRequest], ScriptedResponse]) -> None:
        self.script = {**DEFAULT_SCRIPT, **script}
        self.groups = ["lock", "queue", "cache"]
        #: The node ids to report in the greeting.
        self.nodes = ["n"]
        self.site: dict[str, list[str]] = {}
        self.cluster: str | None = None
        self.asked: list[ReceivedRequest] = []
        self.streams = 0
        #: Further fields of the greeting.
        self.greeting: dict[str, Any] = {}
        self._server = TestServer(self.application())

    def application(self) -> web.Application:
        app = web.Application()
        app.router.add_get("/stream", self._stream)
        app.router.add_get("/health", self._health)
        return app

    @property
    def address(self) -> str:
        return str(self._server.make_url("/")).rstrip("/")

    @property
    def port(self) -> int:
        assert self._server.port is not None
        return self._server.port

    def of(self, operation: str) -> list[ReceivedRequest]:
        """Returns the received requests for this operation."""
        return [asked for asked in self.asked if asked.operation == operation]

    def values_of(self, operation: str, field: str) -> list[Any]:
        """Returns the value of one field in each request for this operation."""
        return [asked.body.get(field) for asked in self.of(operation)]

    async def wait_asked(self, operation: str, count: int = 1) -> ReceivedRequest:
        """Waits for request number `count` of this operation and returns it. The first request is number 1."""
        await eventually(lambda: len(self.of(operation)) >= count)
        return self.of(operation)[count - 1]

    async def deliver(self, *payloads: Any) -> ReceivedRequest:
        """Waits for a consumer and delivers the payloads to it."""
        consumer = await self.wait_asked("queue.consume")
        await consumer.push(*payloads)
        return consumer

    async def start(self) -> None:
        await self._server.start_server()

    async def close(self) -> None:
        await self._server.close()

    async def _health(self, request: web.Request) -> web.Response:
        return web.json_response({"id": "n", "groups": self.groups, "cluster": self.cluster})

    async def _stream(self, request: web.Request) -> web.WebSocketResponse:
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        self.streams += 1
        greeting = {"node": "n", "nodes": self.nodes, "groups": self.groups, "version": "1"}
        greeting |= {"site": self.site, "cluster": self.cluster, "sick": None, "crowded": True, **self.greeting}
        limits = {"frame_bytes": 1 << 20, "requests": 100_000} | self.greeting.get("limits", {})
        greeting["limits"] = {"cache_frame_bytes": limits["frame_bytes"], **limits}
        await socket.send_str(msgspec.json.encode([(0, 100, greeting)]).decode())
        async for frame in socket:
            if frame.type is not WSMsgType.TEXT:
                break
            for number, operation, body, *options in msgspec.json.decode(frame.data):
                asked = ReceivedRequest(socket, number, operation, body, options[0] if options else {})
                self.asked.append(asked)
                said = self.script.get(operation.replace(".", "_"))
                said = said(asked) if callable(said) else said
                if operation == "$cancel" and operation not in self.script:
                    await socket.send_str(msgspec.json.encode([(body["of"], *CANCELLED)]).decode())
                elif said is not None:
                    status, told = said if isinstance(said, tuple) else (200, said)
                    await asked.answer(status, **told)
        return socket


@asynccontextmanager
async def scripted(
    *, timeout: float = 3, **script: ScriptedResponse | Callable[[ReceivedRequest], ScriptedResponse]
) -> AsyncIterator[tuple[mufakat.Client, ScriptedNode]]:
    """Yields a client and the only node that it knows."""
    node = ScriptedNode(**script)
    await node.start()
    try:
        async with mufakat.connect(node.address, timeout=timeout) as client:
            yield client, node
    finally:
        await node.close()


@asynccontextmanager
async def two_nodes(
    *, timeout: float = 1, **script: ScriptedResponse | Callable[[ReceivedRequest], ScriptedResponse]
) -> AsyncIterator[tuple[mufakat.Client, ScriptedNode, ScriptedNode]]:
    """Yields a client and the two nodes that it knows."""
    async with (
        scripted(**script) as (_, one),
        scripted(**script) as (_, other),
        mufakat.connect([one.address, other.address], timeout=timeout) as client,
    ):
        yield client, one, other


@asynccontextmanager
async def concurrently(work: Coroutine[Any, Any, Any]) -> AsyncIterator[asyncio.Task[Any]]:
    """Runs `work` concurrently with the block, and cancels it when the block ends."""
    task = asyncio.create_task(work)
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


async def first_of(messages: AsyncGenerator[Any], node: ScriptedNode, *payloads: Any) -> mufakat.Message[Any]:
    """Delivers the payloads to the consumer `messages`, and returns its first message."""
    coming = asyncio.create_task(anext(messages))
    await node.deliver(*payloads)
    return await coming
