"""Delivered messages, and the consumer that receives them and extends their visibility timeout.

    ready ──delivered──> buffered in the client ──taken by the program──> in progress ──succeeds──> acknowledged

To *settle* a message is to ack, nack or reject it. A buffered message is requeued if its consumer closes; that
delivery does not count as an attempt. A message in progress is requeued if its handler fails (after a delay) or if
this process dies. A failure of the delivering node does not requeue it, because the consumer can extend the
visibility timeout through any node. The consumer does so until the message is settled, however long that takes.

A *suspect* is a message that may have crashed an earlier consumer. The client runs it alone, with the exceptions
that `_isolation` describes.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Any, Generic, TypeVar
from weakref import WeakSet

import msgspec

from mufakat._arguments import seconds, several, text
from mufakat._calls import Calls
from mufakat._client_base import ClientBase, Holder
from mufakat._isolation import Isolation
from mufakat._link import deliveries_in
from mufakat._subscription import Subscription
from mufakat._tasks import Body, is_stopped_by
from mufakat._values import as_type
from mufakat.backoff import Backoff
from mufakat.errors import OutcomeUnknown, Overloaded, Refused, Unavailable

#: Fraction of the visibility timeout after which a message is extended.
EXTENDED_SHARE = 1 / 3
#: Maximum number of concurrent extensions. It is high, so that thousands of messages are extended in time.
EXTENDED_MAX = 500
#: Warn after `Consumer.next` has blocked this long because the program has not settled its earlier messages.
FORGOTTEN_SECONDS = 10.0
#: Leaving a `with` block waits at most this long for the ack or nack. A slower request continues in the background.
END_SECONDS = 2.0
#: Delay before a message is redelivered after its handler failed.
RETRY = Backoff(first=1.0, factor=2.0, longest=300.0)
#: Request fields that nodes of older releases reject. `unseen` tells the node not to count a delivery as an attempt.
#: `consumed` ties a message to this connection: if the process dies, it is requeued before its visibility timeout.
LATER_FIELDS = frozenset({"unseen", "consumed", "reason"})
#: Maximum length of a failure reason, in characters.
REASON_MAX = 1_000

Payload = TypeVar("Payload")

logger: logging.Logger = logging.getLogger("mufakat")


@dataclass(frozen=True, slots=True)
class Draft:
    """A message that has not been sent yet. `Queue.draft` creates one."""

    body: Mapping[str, Any]


class Message(Generic[Payload]):
    """A delivered message. `async with` acknowledges it when the body succeeds. If the body raises, the message is
    redelivered later and the error propagates.

    Attributes:
        id: the message id, which is the same in each delivery.
        payload: the value that was sent.
        delivery: the number of deliveries, including this one.
        queue: the name of its queue.
        headers: the headers that were sent with the payload.
    """

    def __init__(self, consumer: Consumer, told: Mapping[str, Any], payload: Payload) -> None:
        self.id: str = str(told["msg_id"])
        self.payload = payload
        self.delivery: int = int(told["delivery"])
        self.queue: str = str(told["queue"])
        self.headers: Mapping[str, Any] = told.get("headers", {})
        self._receipt = str(told["receipt"])
        #: True if earlier deliveries were never settled, so this message may be crashing its consumers.
        self.is_suspect: bool = "suspect" in told
        self._consumer = consumer
        self._has_ended = False
        self._lost = False
        self._body: Body | None = None
        #: True once the program has entered a `with` block that will settle the message.
        self.is_entered: bool = False

    def __repr__(self) -> str:
        return f"<Message {self.id} of {self.queue!r}, delivery {self.delivery}>"

    @property
    def has_ended(self) -> bool:
        """True once the program has settled the message by ack, nack or reject."""
        return self._has_ended

    @property
    def lost(self) -> bool:
        """True if the message was cancelled, or was requeued so that another consumer may have it."""
        return self._lost

    async def ack(self, *, then: Iterable[Draft] = ()) -> bool:
        """Acknowledges the message. Returns False if it had already been cancelled, or requeued for redelivery.

        Args:
            then: follow-up messages. They are sent atomically with the acknowledgement.
        """
        drafts = [draft.body for draft in several(then, "then")]
        return await self._end("queue.ack", {"then": drafts} if drafts else {})

    async def nack(self, delay: float = 0.0, *, reason: str | None = None) -> bool:
        """Requeues the message for redelivery after `delay` seconds. `reason` is stored for operators."""
        return await self._end("queue.nack", {"delay": seconds(delay, "delay"), **_reason_field(reason)})

    async def give_back(self) -> bool:
        """Requeues an unprocessed message immediately. This delivery does not count as an attempt."""
        return await self._end("queue.nack", {"unseen": True})

    async def reject(self, *, reason: str | None = None) -> bool:
        """Moves the message to the dead letters. `reason` is stored with it."""
        return await self._end("queue.reject", _reason_field(reason))

    def on_entered(self) -> None:
        """Called at the start of a `with`, by the task or thread that runs its body."""
        self._consumer.isolation.enter(self)

    async def __aenter__(self) -> Message[Payload]:
        self._body = Body()
        self.on_entered()
        if self._lost:
            self._body.stop()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool:
        assert self._body is not None, "`__aenter__` was called"
        is_stopped = self._body.end(error)
        if not self._has_ended and not self._lost:
            await self.end_by(error)
        # If the message was lost, `on_lost` has cancelled the `with` block. Returning True hides that cancellation.
        return is_stopped

    async def end_by(self, error: BaseException | None) -> None:
        """Settles the message according to the error that ended its handler. None means success."""
        # A shutdown is not a failure, so other consumers may get the message without a delay.
        is_failure = isinstance(error, Exception | asyncio.CancelledError) and not is_stopped_by(error)
        delay = RETRY.delay(self.delivery) if is_failure else 0.0
        end = self.ack() if error is None else self.nack(delay, reason=reason_of(error) if is_failure else None)
        await self._consumer.client.see_through(end, END_SECONDS)

    def __del__(self) -> None:
        if not self._has_ended and not self._lost:
            self._consumer.on_forgotten()

    async def _end(self, operation: str, more: Mapping[str, Any]) -> bool:
        if self._has_ended:
            return not self._lost
        self._has_ended = True
        if self._lost:
            return False
        # The message stays unsettled if the cluster rejects its follow-up messages (`then`). So with follow-ups, wait
        # for the response before calling `on_ended`, which lets the consumer receive another message.
        may_stay = "then" in more
        if not may_stay:
            self._consumer.on_ended()
        body = {"msg_id": self.id, "receipt": self._receipt, **more}
        client = self._consumer.client
        try:
            answer = await _ask_compatibly(client.calls.ask, operation, body)
        except (asyncio.CancelledError, Unavailable, Overloaded, OutcomeUnknown):
            # Retry in the background. Otherwise another consumer would repeat the work.
            retrying = _ask_compatibly(client.calls.ask_until_answered, operation, body)
            client.background.start(retrying, f"mufakat retries settling {self!r}")
            if may_stay:
                self._consumer.on_ended()
            raise
        except Exception:
            # The request was rejected or could not be encoded. The program may retry only an `ack(then=...)`.
            self._has_ended = not may_stay
            raise
        if may_stay:
            self._consumer.on_ended()
        if "warning" in answer:
            logger.warning("follow-up messages of %r: %s", self, answer["warning"])
        return bool(answer["ok"])

    async def extend(self, visibility: float) -> None:
        """Hides the message for another `visibility` seconds. Consumers call this automatically."""
        body = {"msg_id": self.id, "receipt": self._receipt, "visibility": seconds(visibility, "visibility")}
        if self._consumer.is_subscribed:
            body["consumed"] = True
        answer = await _ask_compatibly(partial(self._consumer.client.calls.ask, changes=False), "queue.extend", body)
        if not answer["ok"]:
            self.on_lost()

    def on_lost(self, *, is_closed: bool = False) -> None:
        """Stops the handler, because the message was cancelled or requeued, or because the client was closed."""
        if not self._has_ended and not self._lost:
            self._lost = True
            # Let the consumer receive another message now, and not only when this object is garbage-collected.
            self._consumer.on_ended()
            # A handler that closes the client itself must not be cancelled during that call.
            if self._body is not None and not (is_closed and self._body.is_current_task):
                self._body.stop()


class Consumer(Holder):
    """One subscription to a queue, and the messages that it has delivered."""

    def __init__(self, client: ClientBase, queue: str, visibility: float, concurrency: int) -> None:
        self.client = client
        #: Sends requests. The client replaces its `calls` in a new event loop or after a fork; this is the original.
        self.calls: Calls = client.calls
        self.isolation: Isolation = client.isolation
        self._queue = queue
        self._visibility = visibility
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
        self._window = sys.maxsize
        #: Number of further messages that the consumer has room for, but has not requested because of `_window`.
        self._withheld = 0
        #: True if the latest message was requested from inside the handler of another message.
        self.is_nested: bool = False
        self._has_hinted = self._is_closed = False
        #: True while the program is waiting for the next message, which then bypasses the buffer.
        self._is_awaited = False
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        body = {"queue": queue, "visibility": visibility, "consumer": client.name}
        self._subscription = Subscription(self.calls, "queue.consume", lambda: body, self._credit, self.on_late)
        client.holders[self] = None
        if self.is_subscribed:
            self.isolation.members[self] = None

    async def next(self, kind: Any) -> Message[Any]:
        """Returns the next message. Messages whose payload is not of type `kind` become dead letters."""
        if self._count < self._concurrency or self._has_hinted:
            return await self._next(kind)
        hint = self._loop.call_later(FORGOTTEN_SECONDS, self._hint)
        try:
            return await self._next(kind)
        finally:
            hint.cancel()

    async def _next(self, kind: Any) -> Message[Any]:
        while True:
            self.is_nested = self.isolation.is_in_handler
            receive = self._wait if self.is_nested else partial(self.isolation.receive, self._wait)
            message = self._waiting.popleft() if self._waiting else await receive()
            if message is None or message.lost:
                continue
            mismatch = _convert_payload(message, kind)
            if mismatch is not None:
                await message.reject(reason=mismatch)
            elif self.is_nested and self.isolation.is_in_handler:
                # Check `is_in_handler` again, because the outer handler may have ended during the wait.
                return self._begin(message)
            elif self.isolation.is_active:
                self._return(message)
                self.pause()
            elif not self._begin(message).is_suspect or await self._isolate(message):
                return message

    async def _isolate(self, suspect: Message[Any]) -> bool:
        """Waits until the suspect can run alone. Returns False if it was cancelled or requeued in the meantime."""
        self.is_nested = False
        try:
            await self.isolation.prepare(suspect, partial(suspect.extend, self._visibility))
        except BaseException:
            self._return(suspect)
            raise
        return not suspect.lost

    async def _wait(self) -> Message[Any]:
        self._is_awaited = True
        try:
            return self._receive(await self._subscription.next())
        finally:
            self._is_awaited = False

    async def take(self, kind: Any, count: int, wait: float) -> list[Message[Any]]:
        """Returns up to `count` messages. Messages whose payload is not of type `kind` become dead letters."""
        until_s = self._loop.time() + wait
        while True:
            # Cap the remaining time at `wait`. A rounding error could make it exceed the node's maximum wait.
            messages = await self._take(count, min(wait, max(until_s - self._loop.time(), 0.0)))
            fitting = []
            for message in messages:
                mismatch = _convert_payload(message, kind)
                if mismatch is None:
                    fitting.append(message)
                else:
                    # Reject in the background: a cancellation during an await would lose the other messages.
                    self.client.background.start(message.reject(reason=mismatch), f"mufakat rejects {message!r}")
            if fitting or not messages:
                return [*map(self._begin, fitting)]

    async def take_to_run(self, count: int, wait: float) -> list[Message[Any]]:
        """Like `take`, for a framework that runs each message separately.

        A suspect message is returned alone. While a suspect is running, this call may block longer than `wait`.
        """
        self.isolation.members[self] = None
        messages = await self.isolation.receive(lambda: self.take(Any, min(count, self._window), wait)) or []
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

        body = {"queue": self._queue, "visibility": self._visibility, "consumer": self.client.name}
        body |= {"wait": wait, "max": count}
        # No idempotency key is needed: the node requeues the messages if the caller has disconnected.
        answer = await self.client.calls.ask("queue.deq", body, changes=False, wait=wait, undo=undo)
        return [self._receive({"data": delivery}) for delivery in deliveries_in(answer)]

    def close(self) -> None:
        """Unsubscribes and requeues the buffered messages. Messages in progress are still extended."""
        self._is_closed = True
        self.pause()
        self._stop_timer_if_finished()

    def pause(self) -> None:
        """Requeues the buffered messages, and receives no more until the program requests the next one."""
        self._window = 1
        self._waiting.extend(map(self._receive, self._subscription.close()))
        while self._waiting:
            self._return(self._waiting.popleft())

    def on_ended(self) -> None:
        self._count -= 1
        self._subscription.allow(1)
        self._stop_timer_if_finished()

    def on_forgotten(self) -> None:
        """Called when an unsettled message is garbage-collected. It is redelivered after its visibility timeout."""
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self.on_ended)

    def on_late(self, event: Mapping[str, Any]) -> None:
        self._return(self._receive(event))

    def on_closed(self) -> None:
        self.close()

    def on_lost(self) -> None:
        if not self.calls.nodes.is_closed:
            # A connection was lost. Extend the messages now, before the node requeues them. `call_soon` lets
            # messages that have just arrived reach the program first, so that they are extended too.
            self._loop.call_soon(self._extend_all)
            return
        # The client was closed, so the messages can no longer be extended.
        for message in tuple(self.working):
            message.on_lost(is_closed=True)

    def _receive(self, event: Mapping[str, Any]) -> Message[Any]:
        self._count += 1
        return Message[Any](self, event["data"], event["data"]["payload"])

    def _return(self, message: Message[Any]) -> None:
        self.isolation.returning.add(self.client.background.start(message.give_back(), "mufakat returns a message"))

    def _hint(self) -> None:
        is_entered = any(message.is_entered for message in self.working if not message.has_ended)
        if self._capacity() or is_entered or self.isolation.is_active:
            return
        self._has_hinted = True
        logger.warning(
            "the consumer of %r is blocked by its %d unacknowledged message(s): handle each message in "
            "`with message` or `async with message`, or call its `ack`",
            self._queue,
            self._count,
        )

    def _capacity(self) -> int:
        return max(self._concurrency - self._count, 0)

    def _credit(self) -> int:
        """Returns the number of messages that a node may push on a new subscription. It is at most `_window`."""
        capacity = self._capacity()
        self._withheld = max(capacity - self._window, 0)
        return capacity - self._withheld

    def _begin(self, message: Message[Any]) -> Message[Any]:
        self.working.add(message)
        self._window += 1
        if self._withheld and (self.is_nested or not message.is_suspect):
            self._withheld -= 1
            self._subscription.allow(1)
        if self._timer is None:
            self._extend_later()
        return message

    def _extend_later(self) -> None:
        self._timer = self._loop.call_later(self._visibility * EXTENDED_SHARE, self._extend_all)

    def _extend_all(self) -> None:
        """Extends the visibility timeout of all buffered messages and all messages in progress."""
        self._end_timer()
        if self.calls.nodes.is_closed:
            return
        if not self._is_awaited:
            self._waiting.extend(map(self._receive, self._subscription.drain()))
        kept = [each for each in (*self.working, *self._waiting) if not each.has_ended and not each.lost]
        if kept:
            self.client.background.start(self._extend(kept), f"mufakat extends messages of {self._queue!r}")
        if kept or (self._takes_more and not self._is_awaited):
            # Keep the timer running. Messages that arrive while the program is busy must be extended, too.
            self._extend_later()

    @property
    def _takes_more(self) -> bool:
        """True if the node may still push messages."""
        return self.is_subscribed and not self._is_closed

    def _stop_timer_if_finished(self) -> None:
        """Cancels the timer of a finished consumer. Otherwise the timer could keep it in memory for hours."""
        if not self._count and not self._takes_more:
            self._end_timer()

    def _end_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def _extend(self, messages: list[Message[Any]]) -> None:
        errors: list[BaseException] = []
        for first in range(0, len(messages), EXTENDED_MAX):
            batch = (each for each in messages[first : first + EXTENDED_MAX] if not each.has_ended)
            ends = await asyncio.gather(*(each.extend(self._visibility) for each in batch), return_exceptions=True)
            errors += filter(None, ends)
        if errors:
            raise errors[0]


def reason_of(error: BaseException) -> str:
    # Replace surrogates, which are not valid UTF-8. A file name in the error may contain them.
    return f"{type(error).__name__}: {error}".encode("utf-8", "replace").decode()


def _reason_field(reason: str | None) -> dict[str, str]:
    return {} if reason is None else {"reason": text(reason, "reason")[:REASON_MAX]}


def _convert_payload(message: Message[Any], kind: Any) -> str | None:
    """Converts the payload to `kind`. Returns None on success, otherwise the reason for rejecting the message."""
    try:
        message.payload = as_type(message.payload, kind)
        return None
    except msgspec.ValidationError as error:
        logger.error("%r does not match the type %s, and becomes a dead letter: %s", message, kind, error)
        return f"the payload does not match the type {kind}: {error}"


async def _ask_compatibly(
    ask: Callable[[str, Mapping[str, Any]], Awaitable[dict[str, Any]]], operation: str, body: Mapping[str, Any]
) -> dict[str, Any]:
    """Sends a request. If an older node rejects it, sends it again without `LATER_FIELDS`."""
    try:
        return await ask(operation, body)
    except Refused as error:
        known = {name: value for name, value in body.items() if name not in LATER_FIELDS}
        if error.reason != "bad_request" or known == body:
            raise
        return await ask(operation, known)
