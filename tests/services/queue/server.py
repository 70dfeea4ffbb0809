"""Serves the queue routes from a single in-memory state machine, without Raft."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.floor import FLOOR
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.routes import FAST_PATH
from mufakat_server.services.queue.local.parts import local_queues
from mufakat_server.services.queue.local.waiting import WaitLists
from mufakat_server.services.queue.service import attach
from mufakat_server.services.server.web_app import application
from tests.helpers import serving
from tests.services.cluster import Replica, SharedLog
from tests.services.over_stream import Over, over_http


class LoneNode(Replica):
    """Applies each proposal in a later iteration of the event loop, like a single-node Raft group."""

    is_current = True

    def __init__(self) -> None:
        super().__init__("node1", SharedLog("queue"))
        #: Total number of proposals.
        self.proposed = 0
        #: Number of proposals that were cancelled before their result arrived.
        self.deserted = 0
        self.applied: list[bytes] = []
        #: Proposals block until this event is set.
        self.open = asyncio.Event()
        self.open.set()

    async def propose(self, command: bytes, *, is_cleanup: bool = False, on_undelivered: Any = None, **_: Any) -> Any:
        if self.closed is not None and not is_cleanup:
            raise self.closed
        self.proposed += 1
        deciding = asyncio.create_task(self._decide(command))
        try:
            return await asyncio.shield(deciding)
        except asyncio.CancelledError:
            self.deserted += 1
            if on_undelivered is not None:
                deciding.add_done_callback(lambda _: on_undelivered(deciding.result()))
            raise

    async def _decide(self, command: bytes) -> Any:
        await self.open.wait()
        return self.apply(command)

    def apply(self, command: bytes) -> Any:
        """Applies a command immediately, as if another node had proposed it."""
        self.applied.append(command)
        return self.log.commit(command)[self.id]


class Queues:
    """A running test server, with its node and shortcuts for requests."""

    def __init__(self, client: Any, node: LoneNode, host: NodeContext) -> None:
        self.client = client
        self.node = node
        self.host = host
        #: Holds the waiting consumers.
        self.wait_lists: WaitLists = local_queues(host).wait_lists

    def upgrade(self) -> Queues:
        """Raises the log version to the newest version."""
        self.node.apply(encode_command(RaiseVersion(KNOWN)))
        return self

    async def post(self, path: str, body: Any = None, **options: Any) -> tuple[int, Any]:
        """Returns the status and JSON body of the response."""
        async with self.client.post("/queue/" + path, json={} if body is None else body, **options) as response:
            return response.status, await response.json()

    async def ok(self, path: str, body: Any = None, **options: Any) -> Any:
        """Asserts status 200 and returns the JSON body of the response."""
        status, answer = await self.post(path, body, **options)
        assert status == 200, answer
        return answer

    async def delivery(self, queue: str = "default") -> dict[str, str]:
        """Receives a message, and returns the fields that name its delivery."""
        message = await self.ok("deq", {"queue": queue})
        return {"msg_id": message["msg_id"], "receipt": message["receipt"]}

    async def get(self, path: str, **query: Any) -> tuple[int, Any]:
        """Returns the status and JSON body of the response."""
        async with self.client.get("/queue/" + path, params=query) as response:
            return response.status, await response.json()


@asynccontextmanager
async def queues(over: Over = over_http, **settings: Any) -> AsyncIterator[Queues]:
    """Serves only the queue group on a loopback port. `over` can wrap the client to use another transport."""
    node = LoneNode()
    node.log.apply(RaiseVersion(FLOOR))
    metrics = Metrics()
    known = Settings(**{"groups": ("queue",), "cluster": {"node1": ("127.0.0.1", 8100)}, **settings})
    context = NodeContext(settings=known, metrics=metrics, boot="b", nodes={"queue": node})
    app = application(context, OPERATIONS)
    attach(context, node)
    async with serving(app, app[FAST_PATH]) as client:
        asking = over(client)
        yield Queues(asking, node, context)
        await asking.close()
