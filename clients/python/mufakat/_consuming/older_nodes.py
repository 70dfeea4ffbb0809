"""Receives from a list of queues while the cluster has nodes that accept only one queue in a request.

The client then polls the queues in turn. After a *period* of polling, it sends the real request again. A prefix or
a strict order cannot be imitated by polling, so these get an error.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import count
from math import inf
from random import randrange
from typing import Any

from .._connection.link import Answer, Events, NodeLost, OnLate
from .._connection.subscription import UNSUPPORTED_SECONDS
from .._connection.unsupported import NOT_UPGRADED, UNKNOWN_FIELD
from .._values import BATCH_MAX
from ..backoff import BETWEEN_CALLS, Backoff
from ..errors import MufakatError, Overloaded, Refused, Unavailable, error_of
from .source import Source

#: The length of the periods. The first ones are short, because a starting node also refuses new requests.
PERIODS = Backoff(first=1.0, factor=2.0, longest=30.0)
#: Duration of a poll while other queues wait for their turn.
SHORT_POLL_SECONDS = 0.1
#: Maximum number of concurrent polls while other queues wait for their turn. It limits the load of an idle consumer.
SHORT_POLLS_MAX = 100
#: The start of an older node's response.
UNKNOWN_FIELDS = tuple(f"{UNKNOWN_FIELD} `{name}`" for name in ("queues", "prefix", "strict"))

Deliveries = Sequence[Mapping[str, Any]]
#: Sends `queue.deq`. The arguments are the fields that name the queues, `max`, `wait`, and `final` of `Calls.ask`.
Dequeue = Callable[[Mapping[str, Any], int, float, Sequence[str]], Awaitable[Deliveries]]

logger: logging.Logger = logging.getLogger("mufakat")


class Fallback:
    """The turns of one consumer's queues. They outlast a period and a pause, so that no queue starves."""

    def __init__(self, source: Source, dequeue: Dequeue) -> None:
        self._source = source
        self._dequeue = dequeue
        self._loop = asyncio.get_running_loop()
        self._periods = 0
        self._until_s = -inf
        #: The index of the queue whose turn is next. A random start also serves short-lived consumers fairly.
        self._turn = randrange(len(source.names) or 1)
        self._can_poll = not source.prefix and not source.strict

    def subscribe(self, credit: Callable[[], int], on_late: OnLate, answer: Answer) -> Events | Refused | None:
        """Returns the replacement for a rejected subscription, or the error. None means an unrelated response."""
        if not self._is_unsupported(error_of(answer.body)):
            return None
        if not self._can_poll:
            return self._refusal()
        self._begin_period()
        turns = [*range(self._turn, len(self._source.names)), *range(self._turn)]
        polls = Polls(turns, self._poll, self._until_s, on_late)
        polls.allow(credit())
        return polls

    async def take(self, most: int, wait: float) -> Deliveries:
        """Sends the real request, or polls each queue at least once until one has messages."""
        until_s = self._loop.time() + wait
        for attempt in count(1):
            if self._loop.time() < self._until_s:
                break
            try:
                return await self._dequeue(self._source.fields, most, wait, (NOT_UPGRADED,))
            except MufakatError as error:
                if not self._is_unsupported(error):
                    raise
            if self._can_poll:
                self._begin_period()
                break
            if attempt * BETWEEN_CALLS.longest > UNSUPPORTED_SECONDS:
                raise self._refusal()
            await asyncio.sleep(BETWEEN_CALLS.longest)
        names, first = self._source.names, self._turn
        for polled in count():
            left_s = until_s - self._loop.time()
            if polled >= len(names) and left_s <= 0:
                break
            seconds = 0.0 if polled < len(names) else min(SHORT_POLL_SECONDS, left_s)
            if deliveries := await self._poll((first + polled) % len(names), most, seconds):
                return deliveries
        return ()

    async def _poll(self, index: int, most: int, wait: float) -> Deliveries:
        self._turn = index + 1
        try:
            return await self._dequeue({"queue": self._source.names[index]}, most, wait, ("quota",))
        except Overloaded as error:
            if error.reason != "quota":
                raise
        # A queue at its limit of deliveries is skipped, as by a newer node.
        await asyncio.sleep(min(wait, PERIODS.first))
        return ()

    @staticmethod
    def _is_unsupported(error: MufakatError) -> bool:
        return error.detail == NOT_UPGRADED or error.detail.startswith(UNKNOWN_FIELDS)

    def _begin_period(self) -> None:
        if not self._periods:
            logger.info("polling %s in turn, until all nodes support a list of queues", self._source)
        self._periods += 1
        self._until_s = self._loop.time() + PERIODS.delay(self._periods)

    def _refusal(self) -> Refused:
        argument = "prefix" if self._source.prefix else "strict"
        detail = f"Some nodes do not support `{argument}` yet. Upgrade all nodes, or use a plain list of queues."
        return Refused(detail, reason="unsupported")


class Polls(Events):
    """Imitates a subscription for one period. A pending poll holds credit for each message that it may return."""

    def __init__(
        self,
        queues: Sequence[int],
        poll: Callable[[int, int, float], Awaitable[Deliveries]],
        until_s: float,
        on_late: OnLate,
    ) -> None:
        super().__init__("queue.consume", on_late)
        self._poll = poll
        self._until_s = until_s
        self._credit = 0
        #: The index of each queue without a pending poll, oldest poll first. The value is True if it was empty.
        self._waiting_queues = OrderedDict.fromkeys(queues, False)
        #: Number of waiting queues that may have messages.
        self._busy = len(queues)
        self._polls: set[asyncio.Task[bool]] = set()
        self._long_polls: dict[asyncio.Task[bool], None] = {}
        self._failure: Exception | None = None

    def allow(self, count: int) -> None:
        self._credit += count
        self._advance()

    def close(self) -> list[dict[str, Any]]:
        for task in self._polls:
            task.cancel()
        events = super().close()
        self.on_end(NodeLost("the subscription was closed"))
        return events

    def _advance(self) -> None:
        if self._end is not None:
            return
        left_s = self._until_s - asyncio.get_running_loop().time()
        if left_s > 0 and self._failure is None:
            self._start_polls(left_s)
        elif not self._polls:
            self.is_moving = self._failure is None
            self.on_end(self._failure or NodeLost("the period of polling has ended"))
        if self._waiting_queues and (left_s > 0 or self._failure):
            # The idle queues must share their credit with the waiting ones.
            while self._long_polls:
                self._long_polls.popitem()[0].cancel()

    def _start_polls(self, left_s: float) -> None:
        waiting = self._waiting_queues
        started = len(waiting)
        if started > self._credit:
            started = min(self._credit, SHORT_POLLS_MAX - len(self._polls))
        chosen = [waiting.popitem(last=False) for _ in range(started)]
        busy = sum(not was_empty for _, was_empty in chosen)
        self._busy -= busy
        # Each poll asks for one message. The queues that may have more share the remaining credit.
        share = min(1 + (self._credit - len(chosen)) // max(busy, 1), BATCH_MAX)
        for queue, was_empty in chosen:
            most, is_long = 1 if was_empty else share, was_empty and not waiting
            wait = left_s if is_long else 0.0 if self._busy else SHORT_POLL_SECONDS
            self._credit -= most
            task = asyncio.create_task(self._fetch(queue, most, wait), name="mufakat polls a queue")
            task.add_done_callback(partial(self._on_polled, queue, most))
            self._polls.add(task)
            if is_long:
                self._long_polls[task] = None

    async def _fetch(self, queue: int, most: int, wait: float) -> bool:
        """Returns True if the queue was empty."""
        deliveries: Deliveries = ()
        try:
            deliveries = await self._poll(queue, most, wait)
        except (Unavailable, Overloaded) as error:
            if self._failure is None:
                logger.warning("cannot receive from a list of queues, will retry: %s", error)
                self._failure = NodeLost(str(error))
        except Exception as error:
            self._failure = error
        self._credit -= len(deliveries)
        for delivery in deliveries:
            self.on_event({"data": delivery})
        return not deliveries

    def _on_polled(self, queue: int, most: int, task: asyncio.Task[bool]) -> None:
        self._polls.remove(task)
        self._long_polls.pop(task, None)
        was_empty = self._waiting_queues[queue] = task.cancelled() or task.result()
        self._busy += not was_empty
        self.allow(most)
