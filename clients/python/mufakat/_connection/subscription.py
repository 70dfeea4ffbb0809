"""A subscription (`queue.consume` or a watch) that moves to another node when its node fails, is sick or is full.

A full node rejects only further subscriptions. So the client's calls and its other subscriptions stay there.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from itertools import count
from typing import Any

from ..backoff import BETWEEN_CALLS
from ..errors import MufakatError, Unavailable
from .calls import Calls, FailedAttempt
from .link import Ended, Events, NodeLost, OnLate, Unreachable
from .nodes import Link, Nodes

#: A subscription counts as established after its first event, or after this time without an error. Within this time,
#: a rejection would have arrived, and a node that does not respond would have been detected.
BEGUN_SECONDS = 4.0
#: A warning is logged if no node accepts the subscription for this time. A normal election is shorter.
OUTAGE_SECONDS = 5.0
#: Limits of one connection or one client. A subscription treats them like the limit of a full node.
CLIENT_LIMITS = ("stream_waiting_max", "http_waiting_max")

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
            Overloaded: no node had room within the call timeout. An established consumer keeps retrying instead,
                because its messages wait in the queue, and an error would end its running jobs.
            MufakatError: the cluster rejected the subscription.
        """
        loop = asyncio.get_running_loop()
        until_s = loop.time() + self._calls.seconds
        search: _Search | None = None
        other: Link | None = None
        for attempt in count(1):
            try:
                if self._events is None:
                    nodes = self._calls.nodes
                    self._link = other or nodes.chosen(self._group) or await nodes.find(self._group)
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
            is_full = tried is not None and (tried.full_node or tried.error.facts.get("limit") in CLIENT_LIMITS)
            may_have_worked = self._events is not None and not self._events.is_unanswered and not is_full
            if may_have_worked and loop.time() - self._subscribed_s >= BEGUN_SECONDS:
                self._has_begun, search = True, None
                self._outage.end()
            search = search or _Search(self._calls.nodes, self._group)
            link, self._link, self._events = self._link, None, None
            if tried is not None and is_full:
                search.on_full(tried.error)
            other = await search.after(link)
            if self._calls.nodes.is_closed:
                # Report the shutdown, even if the node reported a cancellation before it disconnected.
                raise Unavailable("The client was closed.")
            if tried is None or other is not None:
                continue
            error = search.rejection or tried.error
            if not self._has_begun and loop.time() >= until_s:
                raise error
            if search.end_round() >= self._calls.seconds and self._operation != "queue.consume":
                raise error
            # The first redirect is how a client finds the nodes of a group.
            if attempt > 1 or not tried.is_redirect:
                self._outage.on_failure(error)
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
                return self._calls.classify(self._operation, self._link, trouble.answer)
            # Status 200 is a normal end. The client did not request it, so the node is shutting down.
            trouble = NodeLost(f"{self._link.address} has ended `{self._operation}`")
        return self._calls.on_lost(self._operation, self._link, trouble)


class _Search:
    """Searches for a node with room. A *round* begins when a node is full, and tries each other node once."""

    def __init__(self, nodes: Nodes, group: str) -> None:
        self._nodes = nodes
        self._group = group
        #: The error of a full node in the current round, or None between rounds.
        self.rejection: MufakatError | None = None
        self._tried: set[str] = set()
        self._began_s: float | None = None

    def on_full(self, rejection: MufakatError) -> None:
        self.rejection = rejection
        if self._began_s is None:
            self._began_s = asyncio.get_running_loop().time()

    async def after(self, failed: Link | None) -> Link | None:
        """Returns the next node of the round. Returns None between rounds, and after the last node."""
        if self.rejection is None or failed is None:
            return None
        self._tried.add(failed.address)
        return await self._nodes.find_other(self._group, self._tried)

    def end_round(self) -> float:
        """Returns the seconds since the first round began, or 0 between rounds."""
        rejection, self.rejection = self.rejection, None
        self._tried.clear()
        if rejection is None or self._began_s is None:
            return 0.0
        return asyncio.get_running_loop().time() - self._began_s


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
