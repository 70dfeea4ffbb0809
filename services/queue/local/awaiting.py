"""Lets the requests at this node wait for the end of a job or a batch. Waiting writes nothing, and has no timer
besides the request's own."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import refused

from ..replica import QueueReplica, store_of
from ..replicated.machine import QueueMachine
from ..replicated.model.events import ENDED_TOPIC
from ..replicated.storage.store import QueueStore
from .waiting import WAITING_MAX


class AwaitedEnds:
    def __init__(self, node: QueueReplica) -> None:
        self._node = node
        #: By the body of `ENDED_TOPIC`. A future's result is True if this node's state can be trusted.
        self._waiters: dict[int, dict[asyncio.Future[bool], None]] = {}
        self.count = 0
        node.subscribe(ENDED_TOPIC, lambda key: self._wake(key, is_current=True))
        node.subscribe(CLOSED_TOPIC, self._wake_all)
        node.subscribe(UNAVAILABLE_TOPIC, self._wake_all)
        node.subscribe(RESTORED_TOPIC, self._wake_all)

    async def wait(
        self, call: Call[QueueMachine], key: int, has_ended: Callable[[QueueStore], bool], wait_s: float
    ) -> QueueStore:
        """Waits until `has_ended` is true or the time is over, and returns the store. Call it right after a
        linearizable read. The caller must drop its references to the store first. Otherwise a node that installs a
        snapshot cannot free its old state.

        Raises:
            ApiError: 429, too many requests wait.
            RaftError: see `Call.linearizable`.
        """
        loop = asyncio.get_running_loop()
        call.waits_until_s = give_up = loop.time() + wait_s
        while not has_ended(store_of(self._node)) and loop.time() < give_up:
            # A restore replaces the store.
            store_of(self._node).awaited = self._waiters
            if not await self._sleep(key, give_up):
                await call.linearizable()
        return store_of(self._node)

    async def _sleep(self, key: int, give_up: float) -> bool:
        if self.count >= WAITING_MAX:
            detail = f"{WAITING_MAX} requests are already waiting for jobs at this node; try another node."
            raise refused("quota", detail, limit="node_waiting_max", limit_value=WAITING_MAX)
        if self._node.closed is not None:
            raise self._node.closed
        woken: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        waiters = self._waiters.setdefault(key, {})
        waiters[woken] = None
        self.count += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(give_up):
                    return await woken
            return False
        finally:
            self.count -= 1
            del waiters[woken]
            if not waiters:
                del self._waiters[key]

    def _wake(self, key: int, *, is_current: bool) -> None:
        for waiter in self._waiters.get(key, ()):
            if not waiter.done():
                waiter.set_result(is_current)

    def _wake_all(self, _: object) -> None:
        for key in self._waiters:
            self._wake(key, is_current=False)
