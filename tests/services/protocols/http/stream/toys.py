"""Sample operations for the stream tests, and a node that serves them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import ClientWebSocketResponse
from aiohttp.test_utils import TestClient
from msgspec import Struct

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import Event, Operations, get, post
from mufakat_server.services.base.api.table import Table
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.server.web_app import STREAMS, application
from tests.helpers import serving

toys = Operations("lock")


class Nothing(Struct, forbid_unknown_fields=True):
    pass


class EchoBody(Struct, forbid_unknown_fields=True):
    text: str = ""


class Echoed(Answer, kw_only=True):
    text: str


class WatchBody(Struct, forbid_unknown_fields=True):
    count: int
    since: str | None = None


class Number(Struct):
    number: int


class Toys:
    """State of the sample operations: counters, and the event that ends `lock.wait`."""

    def __init__(self) -> None:
        self.open = asyncio.Event()
        self.waiting = 0
        self.withdrawn = 0
        self.taken_back: list[str] = []


@toys.answers("lock.echo", post("/lock/echo"), example={"text": "a"})
async def echo(call: Call, body: EchoBody) -> Echoed:
    """Echoes the text immediately."""
    call.undo = lambda: call.context.services.lock.taken_back.append(body.text)
    return Echoed(text=body.text)


@toys.answers("lock.wait", post("/lock/wait"), example={"text": "a"})
async def wait(call: Call, body: EchoBody) -> Echoed:
    """Echoes the text after the test sets the `open` event."""
    toy = call.context.services.lock
    toy.waiting += 1
    try:
        await toy.open.wait()
    except asyncio.CancelledError:
        toy.withdrawn += 1
        raise
    finally:
        toy.waiting -= 1
    return Echoed(text=body.text)


@toys.answers("lock.fail", post("/lock/fail"), right="admin")
async def fail(call: Call, body: Nothing) -> Answer:
    """Raises an internal error."""
    raise ZeroDivisionError


@toys.events("lock.numbers", get("/lock/numbers"), of={"number": Number}, example={"count": 3}, refuses=["stopping"])
async def numbers(call: Call, body: WatchBody) -> AsyncIterator[list[Event]]:
    """Emits numbers as events, ten at a time."""
    toy = call.context.services.lock
    toy.waiting += 1
    try:
        for first in range(0, body.count, 10):
            yield [Event("number", Number(n), str(n)) for n in range(first, min(first + 10, body.count))]
    finally:
        toy.waiting -= 1


class Served:
    """A running node with the sample operations."""

    def __init__(self, client: TestClient, context: NodeContext) -> None:
        self.client = client
        self.toys: Toys = context.services.lock
        self.context = context

    @property
    def open_streams(self) -> float | None:
        return self.context.metrics.registry.get_sample_value("mufakat_streams")

    async def connect(self, **options: Any) -> ClientWebSocketResponse:
        """Opens a stream and reads its greeting."""
        socket = await self.client.ws_connect("/stream", **options)
        await socket.receive_json()
        return socket

    async def leave(self) -> None:
        await self.client.server.app[STREAMS].leave()


@asynccontextmanager
async def toy_node(**settings: str) -> AsyncIterator[Served]:
    context = NodeContext(
        settings=load_settings({}, {"groups": "lock", **settings}), metrics=Metrics(), boot="b", nodes={}
    )
    context.services.lock = Toys()
    async with serving(application(context, Table([*toys]))) as client:
        yield Served(client, context)
