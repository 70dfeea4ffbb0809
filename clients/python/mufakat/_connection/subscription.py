"""A subscription (`queue.consume` or a watch) that moves to another node when its node fails or is sick."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from itertools import count
from typing import Any

from ..backoff import BETWEEN_CALLS
from ..errors import Unavailable
from .calls import Calls, FailedAttempt
from .link import Ended, Events, NodeLost, OnLate, Unreachable
from .nodes import Link

#: A subscription counts as established after its first event, or after this time without an error. Within this time,
#: a rejection would have arrived, and a node that does not respond would have been detected.
BEGUN_SECONDS = 4.0
#: A warning is logged if no node accepts the subscription for this time. A normal election is shorter.
OUTAGE_SECONDS = 5.0

logger = logging.getLogger("mufakat")


class Subscription:
    """Subscribes on the first call of `next`. Once established, it reconnects until it or the client is closed.

    Args:
        body: returns the request body. It is called again for each new node.
        credit: returns the initial credit, which is the number of events that a new node may send.
        on_late: receives events that arrive after `close`.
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
        self._subscribed_s = 0.0
        self._has_begun = False
        self._outage = _Outage(operation)

    async def next(self) -> dict[str, Any]:
        """Waits for the next event and returns it.

        Raises:
            Unavailable: the subscription was not established within the call timeout, or the client was closed.
            Overloaded: a limit left no room for the subscription within the call timeout.
            MufakatError: the cluster rejected the subscription.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._calls.seconds
        for attempt in count(1):
            try:
                if self._events is None:
                    self._link = self._calls.nodes.chosen(self._group) or await self._calls.nodes.find(self._group)
                    self._events = self._link.subscribe(self._operation, self._body(), self._credit(), self._on_late)
                    self._subscribed_s = loop.time()
                    self._outage.on_subscribed()
                event = await self._events.next()
                self._has_begun = True
                self._outage.end()
                return event
            except (NodeLost, Unreachable, Ended) as trouble:
                is_moving = self._events is not None and self._events.is_moving
                tried = None if is_moving else self._classify(trouble)
            # A busy node or client may take long for a rejection. That must not look like a working subscription.
            is_rejected = tried is not None and tried.error.facts.get("limit") == "stream_waiting_max"
            if self._events is not None and not is_rejected and loop.time() - self._subscribed_s >= BEGUN_SECONDS:
                self._has_begun = True
                self._outage.end()
            self._link = self._events = None
            if self._calls.nodes.is_closed:
                # Report the shutdown, even if the node reported a cancellation before it disconnected.
                raise Unavailable("The client was closed.")
            if tried is None:
                continue
            if not self._has_begun and loop.time() >= until_s:
                raise tried.error
            self._outage.on_failure(tried.error)
            await asyncio.sleep(max(BETWEEN_CALLS.delay(attempt), tried.pause_s))
        raise AssertionError("unreachable")

    def drain(self) -> list[dict[str, Any]]:
        return [] if self._events is None else self._events.drain()

    def allow(self, count: int) -> None:
        """Lets the node send `count` more events. Does nothing during a failover: the next node gets new credit."""
        if self._events is not None:
            self._events.allow(count)

    def close(self) -> list[dict[str, Any]]:
        """Unsubscribes and returns the buffered events. A later `next` subscribes again."""
        self._outage.forget()
        events, self._events, self._link = self._events, None, None
        return [] if events is None else events.close()

    def _classify(self, trouble: NodeLost | Unreachable | Ended) -> FailedAttempt:
        """Describes a failure that is worth a retry. Raises `MufakatError` if another node would not help."""
        if self._link is None or isinstance(trouble, Unreachable):
            return FailedAttempt(Unavailable(f"No node of `{self._group}` can be reached ({trouble})."))
        if isinstance(trouble, Ended):
            if trouble.answer.status != 200:
                return self._calls.classify(self._group, self._link, trouble.answer)
            # Status 200 is a normal end. The client did not request it, so the node is shutting down.
            trouble = NodeLost(f"{self._link.address} has ended `{self._operation}`")
        return self._calls.on_lost(self._group, self._link, trouble)


class _Outage:
    """Logs one warning when no node accepts a subscription, and another warning when the subscription recovers."""

    def __init__(self, operation: str) -> None:
        self._operation = operation
        self._since_s: float | None = None
        self._has_warned = False
        self._recovery_timer: asyncio.TimerHandle | None = None

    def on_subscribed(self) -> None:
        """Starts a timer that ends the outage. An event would also end it, but an idle subscription gets none."""
        if self._has_warned:
            self._recovery_timer = asyncio.get_running_loop().call_later(BEGUN_SECONDS, self.end)

    def on_failure(self, error: Exception) -> None:
        self.forget()
        now_s = asyncio.get_running_loop().time()
        if self._since_s is None:
            self._since_s = now_s
            logger.info("%s is switching to another node: %s", self._operation, error)
        elif not self._has_warned and now_s - self._since_s >= OUTAGE_SECONDS:
            self._has_warned = True
            logger.warning("%s has no available node, and keeps retrying: %s", self._operation, error)

    def end(self) -> None:
        if self._since_s is None:
            return
        self.forget()
        self._since_s = None
        if self._has_warned:
            self._has_warned = False
            logger.warning("%s has reconnected", self._operation)

    def forget(self) -> None:
        """Cancels the timer of `on_subscribed`."""
        if self._recovery_timer is not None:
            self._recovery_timer.cancel()
            self._recovery_timer = None
