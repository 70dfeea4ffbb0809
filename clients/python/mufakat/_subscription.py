"""What an operation tells that goes on, from one node after the other."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from itertools import count
from typing import Any

from mufakat._calls import Calls, Try
from mufakat._link import Ended, Events, NodeLost, OnLate, Unreachable
from mufakat._nodes import Link
from mufakat.backoff import BETWEEN_CALLS
from mufakat.errors import Unavailable

#: What has stood so long has begun, although nothing was told yet: a node refuses sooner, and one that says nothing
#: is given up sooner.
BEGUN_SECONDS = 4.0
#: Who has had no node for so long is told. An election takes less.
OUTAGE_SECONDS = 5.0

logger = logging.getLogger("mufakat")


class Subscription:
    """It begins with the first `next`. Once it has begun, it goes on through any failure of nodes, until it or
    the client is closed.

    Args:
        body: what to ask for, at each beginning.
        credit: how many events may come then.
        on_late: takes what comes after `close`.
    """

    def __init__(
        self,
        calls: Calls,
        operation: str,
        body: Callable[[], Mapping[str, Any]],
        credit: Callable[[], int],
        on_late: OnLate = lambda _: None,
    ) -> None:
        self._calls = calls
        self._operation = operation
        self._group = operation.partition(".")[0]
        self._body = body
        self._credit = credit
        self._on_late = on_late
        self._link: Link | None = None
        self._events: Events | None = None
        self._asked_s = 0.0
        self._has_begun = False
        self._outage = _Outage(operation)

    async def next(self) -> dict[str, Any]:
        """The next event.

        Raises:
            Unavailable: it has not begun in the time that a call may take, or the client was closed.
            MufakatError: it may not be asked.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._calls.seconds
        for attempt in count(1):
            try:
                if self._events is None:
                    self._link = self._calls.nodes.chosen(self._group) or await self._calls.nodes.find(self._group)
                    self._events = self._link.subscribe(self._operation, self._body(), self._credit(), self._on_late)
                    self._asked_s = loop.time()
                    self._outage.on_asked()
                event = await self._events.next()
                self._has_begun = True
                self._outage.end()
                return event
            except (NodeLost, Unreachable, Ended) as trouble:
                tried = self._judge(trouble)
            if self._events is not None and loop.time() - self._asked_s >= BEGUN_SECONDS:
                self._has_begun = True
                self._outage.end()
            self._link = self._events = None
            if self._calls.nodes.is_closed:
                # A node may have said before it hung up that this was withdrawn.
                raise Unavailable("The client was closed.")
            if not self._has_begun and loop.time() >= until_s:
                raise tried.error
            self._outage.on_trouble(tried.error)
            await asyncio.sleep(max(BETWEEN_CALLS.delay(attempt), tried.pause_s))
        raise AssertionError("it counts for ever")

    def came(self) -> list[dict[str, Any]]:
        """What came and was not taken by `next`. It is now."""
        return [] if self._events is None else self._events.came()

    def allow(self, count: int) -> None:
        """Let so many more come. Where nothing is asked now, the next beginning says it."""
        if self._events is not None:
            self._events.allow(count)

    def close(self) -> list[dict[str, Any]]:
        """Let nothing more come; what came and was not taken by `next`. A later `next` subscribes again."""
        self._outage.forget()
        events, self._events, self._link = self._events, None, None
        return [] if events is None else events.close()

    def _judge(self, trouble: NodeLost | Unreachable | Ended) -> Try:
        """Why it does not go on at this node. Raises: MufakatError, nor at any other."""
        if self._link is None or isinstance(trouble, Unreachable):
            return Try(Unavailable(f"No node of `{self._group}` can be reached ({trouble})."))
        if isinstance(trouble, Ended):
            if trouble.answer.status != 200:
                return self._calls.judge(self._group, self._link, trouble.answer)
            # Nobody here wished for that: the node stops, and says no more.
            trouble = NodeLost(f"{self._link.address} has ended `{self._operation}`")
        return self._calls.on_lost(self._group, self._link, trouble)


class _Outage:
    """Says once that no node serves, and once that one does again."""

    def __init__(self, operation: str) -> None:
        self._operation = operation
        self._since_s: float | None = None
        self._is_told = False
        self._standing: asyncio.TimerHandle | None = None

    def on_asked(self) -> None:
        """A node was asked. Where there is nothing to tell, only time shows that it serves."""
        if self._is_told:
            self._standing = asyncio.get_running_loop().call_later(BEGUN_SECONDS, self.end)

    def on_trouble(self, error: Exception) -> None:
        """It did not serve."""
        self.forget()
        now_s = asyncio.get_running_loop().time()
        if self._since_s is None:
            self._since_s = now_s
            logger.info("%s looks for another node: %s", self._operation, error)
        elif not self._is_told and now_s - self._since_s >= OUTAGE_SECONDS:
            self._is_told = True
            logger.warning("%s has no node, and tries until there is one: %s", self._operation, error)

    def end(self) -> None:
        """A node serves."""
        if self._since_s is None:
            return
        self.forget()
        self._since_s = None
        if self._is_told:
            self._is_told = False
            logger.warning("%s has a node again, and goes on", self._operation)

    def forget(self) -> None:
        """Nobody waits for the node that was asked."""
        if self._standing is not None:
            self._standing.cancel()
            self._standing = None
