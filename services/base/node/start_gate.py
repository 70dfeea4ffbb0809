"""Delays the requests for a Raft group until this node has caught up after its start (`raft.requests.startup_read`).

Before an operation proposes a command, it may read local state, such as the attributes of a queue. That state may
be stale just after a start. So the requests of all client protocols wait at this gate first.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from mufakat_server.common.loop_budget import WAKEUP_BUDGET
from mufakat_server.raft.errors import Overloaded, RaftError
from mufakat_server.raft.node import CLOSED_TOPIC
from mufakat_server.raft.requests.deadlines import ENDLESS, StepTimer
from mufakat_server.raft.requests.startup_read import CURRENT_TOPIC
from mufakat_server.services.base.replicated.replica import Replica


class StartGate:
    """Holds requests, then starts them in order of arrival. Writes sent over one WebSocket must keep their order.

    Args:
        on_open: called when the node has caught up and no request waits. Later requests need not call `wait`.
    """

    def __init__(self, node: Replica, on_open: Callable[[], object]) -> None:
        self._node = node
        self._on_open = on_open
        #: The future of each request, and the timer that fails it.
        self._waiting: OrderedDict[asyncio.Future[None], StepTimer] = OrderedDict()
        self._opened = asyncio.Event()
        node.subscribe(CURRENT_TOPIC, self._release)
        node.subscribe(CLOSED_TOPIC, self._fail_all)

    async def wait(self, deadline_ms: int) -> None:
        """Returns when the request may start. Fails if the node has not caught up within `leader_wait_ms`, which a
        deadline can extend.

        Raises:
            NoLeader, NoQuorum, Overloaded, Stopping, StorageFailed: the request was not started.
        """
        node = self._node
        if node.closed is not None:
            raise node.closed
        # Only Redis commands have no deadline. They are limited by their connections, and would not be retried.
        if len(self._waiting) >= node.config.proposals_max and deadline_ms != ENDLESS:
            raise Overloaded("too many requests are waiting for this node to start; retry later")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[None] = loop.create_future()
        timer = self._waiting[future] = StepTimer(
            node.config.leader_wait_ms / 1000, node.deadlines.extension(deadline_ms), partial(self._expire, future)
        )
        try:
            await future
        finally:
            timer.cancel()
            self._waiting.pop(future, None)

    async def run_when_open(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs `work` after the gate has opened. Use it for background tasks that read the state machine."""
        await self._opened.wait()
        # Give `work` its own task. The simulator identifies periodic tasks by the name of their outermost coroutine.
        await asyncio.create_task(work())

    def _release(self, _: object = None) -> None:
        """Lets a limited number of waiting requests start in each iteration of the event loop.

        The gate opens only in an iteration in which no request waits. Otherwise a new request could overtake a
        request that was woken up but has not run yet.
        """
        if not self._waiting:
            self._opened.set()
            self._on_open()
            return
        for _ in range(min(len(self._waiting), WAKEUP_BUDGET)):
            future, _timer = self._waiting.popitem(last=False)
            if not future.done():
                future.set_result(None)
        asyncio.get_running_loop().call_soon(self._release)

    def _expire(self, future: asyncio.Future[None]) -> None:
        if not future.done() and not self._node.is_current:
            future.set_exception(self._node.why_no_leader())

    def _fail_all(self, error: RaftError) -> None:
        for future in self._waiting:
            if not future.done():
                future.set_exception(error)
