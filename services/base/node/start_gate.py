"""Delays the requests for a Raft group until this node has caught up after its start (`raft.requests.startup_read`).

Before an operation proposes a command, it may read local state, such as the attributes of a queue. That state may
be stale just after a start. So the requests of all client protocols wait at this gate first. The same holds
while the log version is below the floor (`services.base.replicated.floor`).

The gate closes again while the node has no state, because it is installing a leader's snapshot.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from mufakat_server.common.loop_budget import WAKEUP_BUDGET
from mufakat_server.raft.errors import Overloaded, RaftError
from mufakat_server.raft.events import CLOSED_TOPIC, CURRENT_TOPIC, DROPPED_TOPIC, RESTORED_TOPIC
from mufakat_server.raft.requests.deadlines import ENDLESS, StepTimer
from mufakat_server.services.base.replicated.replica import Replica


class StartGate:
    """Holds requests, then starts them in order of arrival. Writes sent over one WebSocket must keep their order.

    Args:
        closed: the table of closed gates by group. The gate lists itself there while requests must call `wait`.
    """

    def __init__(self, node: Replica, closed: dict[str, StartGate]) -> None:
        self._node = node
        self._closed = closed
        #: The future of each request, and the timer that fails it.
        self._waiting: OrderedDict[asyncio.Future[None], StepTimer] = OrderedDict()
        self._opened = asyncio.Event()
        self._chore: asyncio.Task[None] | None = None
        #: True from the start of the node, or the drop of its state, until the waiting requests may start.
        self._holds = True
        closed[node.group] = self
        node.subscribe(DROPPED_TOPIC, self._close)
        node.subscribe(RESTORED_TOPIC, self._maybe_open)
        node.subscribe(CURRENT_TOPIC, self._maybe_open)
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
        """Runs `work` while the gate is open. Use it for the group's background task that reads the state machine.
        The task is cancelled when the gate closes, and starts anew when it opens."""
        caller = asyncio.current_task()
        assert caller is not None
        while True:
            while not self._opened.is_set():
                await self._opened.wait()
            # `work` needs its own task. The simulator identifies periodic tasks by their outermost coroutine.
            self._chore = asyncio.create_task(work())
            try:
                return await self._chore
            except asyncio.CancelledError:
                if caller.cancelling():
                    raise

    def _close(self, _: object) -> None:
        self._holds = True
        self._closed[self._node.group] = self
        self._opened.clear()
        if self._chore is not None:
            self._chore.cancel()

    def _maybe_open(self, _: object) -> None:
        if self._holds and self._node.is_current and self._node.machine.has_state:
            self._holds = False
            self._release()

    def _release(self) -> None:
        """Lets a limited number of waiting requests start in each iteration of the event loop.

        The gate opens only in an iteration in which no request waits. Otherwise a new request could overtake a
        request that was woken up but has not run yet.
        """
        if self._holds:
            return
        if not self._waiting:
            self._opened.set()
            self._closed.pop(self._node.group, None)
            return
        for _ in range(min(len(self._waiting), WAKEUP_BUDGET)):
            future, _timer = self._waiting.popitem(last=False)
            if not future.done():
                future.set_result(None)
        asyncio.get_running_loop().call_soon(self._release)

    def _expire(self, future: asyncio.Future[None]) -> None:
        if not future.done() and self._holds:
            future.set_exception(self._node.why_no_leader())

    def _fail_all(self, error: RaftError) -> None:
        for future in self._waiting:
            if not future.done():
                future.set_exception(error)
