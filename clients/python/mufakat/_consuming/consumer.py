"""Receives the messages of a source, and extends their visibility timeout until they are settled."""

import asyncio
import logging
from collections import deque
from collections.abc import Mapping
from functools import partial
from math import inf
from typing import Any
from weakref import WeakSet

import msgspec

from .._client.base import ClientBase, Holder
from .._client.isolation import Isolation
from .._connection.calls import Calls
from .._connection.link import deliveries_in
from .._connection.subscription import Subscription
from .._values.arguments import CONCURRENCY_MAX
from .._values.forms import from_stored
from ..backoff import Backoff
from ..errors import MufakatError, OutcomeUnknown, Unavailable
from .message import RETRY, VISIBILITY_SECONDS, Message, reason_of
from .source import Source

#: Fraction of the visibility timeout after which a message is extended.
EXTENDED_SHARE = 1 / 3
#: A consumer that follows the queue's visibility timeout checks its messages at most at this interval.
FOLLOW_SECONDS = 0.1
#: Maximum number of concurrent extensions. It is high, so that thousands of messages are extended in time.
EXTENDED_MAX = 500
#: Warn after `Consumer.next` has blocked this long because the program has not settled its earlier messages.
FORGOTTEN_SECONDS = 10.0

logger: logging.Logger = logging.getLogger("mufakat")


class Consumer(Holder):
    """One subscription to a queue or a set of queues, and the messages that it has delivered.

    If `visibility` is None, or `retry` is None or `RETRY`, the queue's setting applies.
    """

    def __init__(
        self,
        client: ClientBase,
        source: Source | str,
        visibility: float | None,
        concurrency: int,
        retry: Backoff | None = RETRY,
    ) -> None:
        self.retry = retry
        self.client = client
        #: Sends requests. The client replaces its `calls` in a new event loop or after a fork; this is the original.
        self.calls: Calls = client.calls
        self.isolation: Isolation = client.isolation
        self.source: Source = Source((source,)) if isinstance(source, str) else source
        self.visibility = visibility
        #: The shortest visibility timeout so far. It is the estimate for messages that have not been read yet.
        self.visibility_min: float = visibility or VISIBILITY_SECONDS
        self._concurrency = concurrency
        #: True if the node pushes messages. Otherwise each `take` sends a request.
        self.is_subscribed: bool = concurrency > 0
        #: Received messages that the program has not taken yet.
        self._waiting: deque[Message[Any]] = deque()
        #: Messages that the program has taken.
        self.working: WeakSet[Message[Any]] = WeakSet()
        #: Number of unsettled messages in `_waiting` and `working`.
        self._count = 0
        #: Maximum number of messages to request at once. When a suspect arrives, the buffered messages are requeued
        #: and this limit drops to 1. It grows by 1 per taken message, so that a further suspect requeues only a few.
        self._window = CONCURRENCY_MAX
        #: Number of messages that the node may still push, including those that the subscription has buffered.
        self._granted = 0
        #: True until the program first requests a message, and again after `pause`. The node then gets no credit.
        self._is_paused = True
        #: True if the latest message was requested from inside the handler of another message.
        self.is_nested: bool = False
        self._has_hinted = False
        #: True while the program is waiting for the next message, which then bypasses the buffer.
        self._is_awaited = False
        self.loop: asyncio.AbstractEventLoop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        #: The time of `_timer`, or infinity without one. Used only if the queue's visibility timeout applies.
        self._timer_s = inf
        #: Number of running calls of `_extend`.
        self._extending = 0
        body = self._body = {**self.source.fields, "visibility": visibility, "consumer": client.name}
        self._subscription = Subscription(self.calls, "queue.consume", lambda: body, self._credit, self.on_late)
        client.holders[self] = None

    async def next(self, kind: Any) -> Message[Any]:
        """Returns the next message. Messages whose payload is not of type `kind` fail their attempt."""
        if self._count < self._concurrency or self._has_hinted:
            return await self._next(kind)
        hint = self.loop.call_later(FORGOTTEN_SECONDS, self._hint)
        try:
            return await self._next(kind)
        finally:
            hint.cancel()

    async def next_to_run(self) -> Message[Any]:
        """Like `next`, for a framework that runs each message separately."""
        message = await self._next(Any)
        message.is_entered = True
        return message

    async def _next(self, kind: Any) -> Message[Any]:
        while True:
            self.is_nested = self.isolation.is_in_handler
            receive = self._wait if self.is_nested else partial(self.isolation.receive, self, self._wait)
            message = self._waiting.popleft() if self._waiting else await receive()
            if message is None or message.lost:
                continue
            mismatch = _mismatch_of(message, kind)
            if mismatch is not None:
                await message.fail(mismatch)
            elif self.is_nested and self.isolation.is_in_handler:
                # Check `is_in_handler` again, because the outer handler may have ended during the wait.
                return self._begin(message)
            elif self.isolation.is_active:
                self._return(message)
                self.pause()
            elif not self._begin(message).is_suspect or await self._isolate(message):
                await self._unmark_others(message)
                if not message.lost:
                    return message

    async def _unmark_others(self, message: Message[Any]) -> None:
        """Ensures that a crash by this message does not count against the last attempt of another message."""
        try:
            await self.isolation.last_attempt.before_start(message, marks=False)
        except BaseException:
            self._return(message)
            raise

    async def _isolate(self, suspect: Message[Any]) -> bool:
        """Waits until the suspect can run alone. Returns False if it was cancelled or requeued in the meantime."""
        self.is_nested, suspect.stage = False, "buffered"
        try:
            await self.isolation.prepare(self, suspect, suspect.renew)
        except BaseException:
            self._return(suspect)
            raise
        suspect.stage = "taken"
        return not suspect.lost

    async def _wait(self) -> Message[Any]:
        if self._is_paused:
            self._is_paused = False
            self.isolation.members[self] = None
            self._grant()
        self._is_awaited = True
        try:
            event = await self._subscription.next()
            self._granted -= 1
            return self._receive(event)
        except MufakatError:
            self._unsubscribe()
            raise
        finally:
            self._is_awaited = False

    async def take(self, kind: Any, count: int, wait: float) -> list[Message[Any]]:
        """Returns up to `count` messages. Messages whose payload is not of type `kind` fail their attempt."""
        until_s, failed = self.loop.time() + wait, set[str]()
        while True:
            # Cap the remaining time at `wait`. A rounding error could make it exceed the node's maximum wait.
            messages = await self._take(count, min(wait, max(until_s - self.loop.time(), 0.0)))
            fitting = []
            for message in messages:
                mismatch = _mismatch_of(message, kind)
                if mismatch is None:
                    fitting.append(message)
                else:
                    # A cancellation during an await would lose the other messages.
                    self.client.background.start(message.fail(mismatch), f"mufakat requeues {message!r}")
            # Messages that are retried without a delay and without a limit must not prolong the wait for ever.
            ids = {each.id for each in messages}
            if fitting or not messages or (ids <= failed and self.loop.time() >= until_s):
                return [*map(self._begin, fitting)]
            failed |= ids

    async def take_to_run(self, count: int, wait: float) -> list[Message[Any]]:
        """Like `take`, for a framework that runs each message separately.

        A suspect message is returned alone. While a suspect is running, this call may block longer than `wait`.
        """

        async def take() -> list[Message[Any]]:
            self.isolation.members[self] = None
            return await self.take(Any, min(count, self._window), wait)

        messages = await self.isolation.receive(self, take) or []
        suspects = [message for message in messages if message.is_suspect]
        kept = [] if self.isolation.is_active else suspects[:1] or messages
        if kept is not messages:
            for message in messages:
                if message not in kept:
                    self._return(message)
            if kept and not await self._isolate(kept[0]):
                return []
        for message in kept:
            message.is_entered = True
        return kept

    async def _take(self, count: int, wait: float) -> list[Message[Any]]:
        def undo(answer: Mapping[str, Any] | None) -> None:
            for delivery in deliveries_in(answer or {}):
                self.on_late({"data": delivery})

        body = {**self._body, "wait": wait, "max": count}
        # No idempotency key is needed: the node requeues the messages if the caller has disconnected.
        answer = await self.client.calls.ask("queue.deq", body, changes=False, wait=wait, undo=undo)
        return [self._receive({"data": delivery}) for delivery in deliveries_in(answer)]

    def resize(self, concurrency: int) -> None:
        """Changes the capacity of a subscription. Call it in the event loop; `next` may be waiting.

        A node keeps the credit that it already has. So a lower capacity takes effect as messages are settled.
        """
        assert self.is_subscribed, "only a subscription has a capacity"
        self._concurrency = concurrency
        self._grant()

    def resize_to_one_more(self) -> None:
        """Makes room for one message in addition to the unsettled ones."""
        self.resize(self._count + 1)

    def close(self) -> None:
        """Unsubscribes and requeues the buffered messages. Messages in progress are still extended."""
        self._unsubscribe()
        self.pause()
        self._stop_timer_if_finished()

    def pause(self) -> None:
        """Requeues the buffered messages, and receives no more until the program requests the next one."""
        self._window, self._is_paused = 1, True
        self._buffer_events()
        # A subscription without credit delivers nothing. It stays, because a new one would resend a list of queues.
        if self._granted:
            self._unsubscribe()
        while self._waiting:
            self._return(self._waiting.popleft())

    def _buffer_events(self) -> None:
        events = self._subscription.drain()
        self._granted -= len(events)
        self._waiting.extend(map(self._receive, events))

    def _unsubscribe(self) -> None:
        self._is_paused, self._granted = True, 0
        self._waiting.extend(map(self._receive, self._subscription.close()))

    def on_ended(self) -> None:
        self._count -= 1
        self._grant()
        self._stop_timer_if_finished()

    def on_forgotten(self) -> None:
        """Called when an unsettled message is garbage-collected. It is redelivered after its visibility timeout."""
        if not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self.on_ended)

    def discard(self, delivery: Mapping[str, str]) -> None:
        """Ends the delivery of a cancelled message. A nack removes such a message."""
        if not self.calls.nodes.is_closed:
            nack = self.calls.ask_until_answered("queue.nack", delivery)
            self.client.background.start(nack, "mufakat discards a cancelled message")

    def discard_soon(self, delivery: Mapping[str, str]) -> None:
        """Like `discard`, for the garbage collector, which runs in any thread."""
        if not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self.discard, delivery)

    def on_late(self, event: Mapping[str, Any]) -> None:
        self._return(self._receive(event))

    def on_closed(self) -> None:
        self.close()

    def on_lost(self) -> None:
        if not self.calls.nodes.is_closed:
            # A connection was lost. Extend the messages now, before the node requeues them. `call_soon` lets
            # messages that have just arrived reach the program first, so that they are extended too.
            self.loop.call_soon(self._extend_all)
            return
        # The client was closed, so the messages can no longer be extended.
        for message in tuple(self.working):
            message.on_lost(is_closed=True)

    def _receive(self, event: Mapping[str, Any]) -> Message[Any]:
        self._count += 1
        message = Message[Any](self, event["data"], event["data"]["payload"])
        if self.visibility is None:
            message.renew_at_s = self.loop.time() + message.visibility * EXTENDED_SHARE
            self.visibility_min = min(self.visibility_min, message.visibility)
        return message

    def _return(self, message: Message[Any]) -> None:
        self.isolation.returning.add(self.client.background.start(message.give_back(), "mufakat returns a message"))

    def _hint(self) -> None:
        is_entered = any(message.is_entered for message in self.working if not message.has_ended)
        if self._capacity() or not self._count or is_entered or self.isolation.is_active:
            return
        self._has_hinted = True
        logger.warning(
            "the consumer of %s is blocked by its %d unacknowledged message(s): handle each message in "
            "`with message` or `async with message`, or call its `ack`",
            self.source,
            self._count,
        )

    def _capacity(self) -> int:
        return max(self._concurrency - self._count, 0)

    def _credit(self) -> int:
        """Returns the number of messages that a node may push on a new subscription. It is at most `_window`."""
        self._granted = 0 if self._is_paused else min(self._capacity(), self._window)
        return self._granted

    def _grant(self) -> None:
        """Gives the node credit for the free capacity."""
        credit = min(self._concurrency - self._count, self._window - len(self._waiting)) - self._granted
        if credit > 0 and not self._is_paused:
            self._granted += credit
            self._subscription.allow(credit)
            if self.visibility is None:
                self._extend_later(inf)

    def _begin(self, message: Message[Any]) -> Message[Any]:
        self.working.add(message)
        message.stage = "taken"
        self._window += 1
        if self._window <= self._concurrency and (self.is_nested or not message.is_suspect):
            self._grant()
        self._extend_later(message.renew_at_s)
        return message

    def _extend_later(self, due_s: float) -> None:
        """Starts the timer, or advances it to `due_s`. With an own `visibility`, it has a fixed interval instead."""
        if self.visibility is not None:
            self._timer = self._timer or self.loop.call_later(self.visibility * EXTENDED_SHARE, self._extend_all)
            return
        if self._granted and not self._is_awaited:
            # A message with any timeout may arrive while the program is busy.
            due_s = 0.0
        due_s = max(due_s, self.loop.time() + min(FOLLOW_SECONDS, self.visibility_min * EXTENDED_SHARE))
        if due_s < self._timer_s:
            self._end_timer()
            self._timer, self._timer_s = self.loop.call_at(due_s, partial(self._extend_all, due_s)), due_s

    def _extend_all(self, due_s: float = inf) -> None:
        """Extends the buffered messages and the messages in progress, if they are due by `due_s`."""
        self._end_timer()
        if self.calls.nodes.is_closed:
            return
        if not self._is_awaited:
            self._buffer_events()
        kept = [each for each in (*self.working, *self._waiting) if each.is_held]
        now_s = self.loop.time()
        if due := [each for each in kept if each.renew_at_s <= max(due_s, now_s)]:
            for each in due:
                each.renew_at_s = now_s + each.visibility * EXTENDED_SHARE
            self.client.background.start(self._extend(due), f"mufakat extends messages of {self.source}")
        if kept or not (self._is_paused or self._is_awaited):
            # Keep the timer running. Messages that arrive while the program is busy must be extended, too.
            self._extend_later(min((each.renew_at_s for each in kept), default=inf))

    def _stop_timer_if_finished(self) -> None:
        """Cancels the timer of a finished consumer. Otherwise the timer could keep it in memory for hours."""
        if not self._count and self._is_paused:
            self._end_timer()

    def _end_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer, self._timer_s = None, inf

    async def _extend(self, messages: list[Message[Any]]) -> None:
        errors: list[BaseException] = []
        self._extending += 1
        try:
            for first in range(0, len(messages), EXTENDED_MAX):
                batch = (each for each in messages[first : first + EXTENDED_MAX] if each.is_held)
                ends = await asyncio.gather(*(each.renew() for each in batch), return_exceptions=True)
                errors += filter(None, ends)
        finally:
            self._extending -= 1
        if not self._extending and any(isinstance(each, Unavailable | OutcomeUnknown) for each in errors):
            # The old node may return from an outage, and then requeues the messages long before their timeout.
            self._end_timer()
            self._timer_s = self.loop.time() + FOLLOW_SECONDS
            self._timer = self.loop.call_at(self._timer_s, self._extend_all)
        if errors:
            raise errors[0]


def convert_payload(message: Message[Any], kind: Any) -> TypeError | None:
    """Converts the payload to `kind`. Returns the error if it does not match.

    That only fails the attempt, because a newer consumer may know the payload's type.
    """
    try:
        message.payload = from_stored(message.payload, kind)
        return None
    except Exception as error:
        # A `__post_init__` or a validator may raise any error.
        detail = str(error) if isinstance(error, msgspec.ValidationError) else reason_of(error)
        return TypeError(f"The payload does not match the type {kind!r}: {detail}")


def _mismatch_of(message: Message[Any], kind: Any) -> str | None:
    """Like `convert_payload`, but logs the error, and returns it as the reason for a nack."""
    if (error := convert_payload(message, kind)) is None:
        return None
    logger.error("%r has failed: %s", message, error)
    return reason_of(error)
