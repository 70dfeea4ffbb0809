"""Prefetches messages from the queues of one Celery channel.

Each queue waits in a *wait list* until there is capacity to poll it. The poll puts the messages that it receives into
a buffer, from which Celery takes them. Then the queue waits for its next poll.

The capacity is Celery's prefetch limit. Requested, buffered and delivered messages all count against that limit.
If the free capacity is smaller than the number of queues, the queues are polled in round-robin order.
"""

from __future__ import annotations

import asyncio
import socket
from _thread import RLock
from base64 import b64decode
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Literal, NamedTuple

import msgspec

import mufakat

from .. import sync
from .._adapters import decoded, pause_after
from .._arguments import seconds
from ..errors import MufakatError
from ..messages import END_SECONDS, Consumer

#: Duration of one long poll.
WAIT_SECONDS = 60.0
#: Duration of a poll while other queues are waiting to be polled.
SHORT_POLL_SECONDS = 0.1


class Waker:
    """Wakes a thread or Celery's event loop. Uses a socket pair, because that loop can only wait for descriptors."""

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)

    def notify(self) -> None:
        # Errors are harmless: either the socket is closed, or its buffer is full and a wakeup is already pending.
        with suppress(OSError):
            self._writer.send(b"\0")

    def wait(self, seconds: float | None) -> None:
        """Waits for `notify`. Raises `TimeoutError` after `seconds`."""
        self._reader.settimeout(seconds)
        try:
            self._reader.recv(4096)
        except BlockingIOError:
            raise TimeoutError from None

    def fileno(self) -> int:
        return self._reader.fileno()

    def close(self) -> None:
        self._reader.close()
        self._writer.close()


class Poll(NamedTuple):
    """A pending request for messages of one queue."""

    #: Resolves to True if the queue was empty.
    answer: Future[bool]
    #: Maximum number of messages that the request can return.
    messages: int
    #: True if the request is a long poll.
    is_long: bool


class Prefetcher:
    """Fetches messages from the queues of one channel. Calls `notify` whenever a request finishes."""

    def __init__(self, site: sync.Client, visibility: float | None, notify: Callable[[], None]) -> None:
        self._site = site
        self._visibility = visibility
        self._notify = notify
        #: The wait list of queues, least recently polled first. The value is True if the last poll was empty.
        self._wait_list: dict[str, bool] = {}
        self._polls: dict[str, Poll] = {}
        self._buffer: deque[mufakat.Message[Any]] = deque()
        #: Ensures that no message is buffered for a queue that is being removed from the wait list.
        #: gevent does not replace this class, so the lock works between a greenlet and the client's thread.
        self._lock = RLock()
        self._consumers: dict[str, Consumer] = {}
        #: The tasks of the polls, including cancelled polls. Only the client's thread uses this set.
        self._polling: set[asyncio.Task[Any]] = set()

    def add(self, queue: str) -> None:
        self._wait_list.setdefault(queue, False)

    def remove(self, queue: str) -> list[mufakat.Message[Any]]:
        """Stops consuming from the queue, and returns its buffered messages."""
        with self._lock:
            self._wait_list.pop(queue, None)
            left = [each for each in self._buffer if each.queue == queue]
            for each in left:
                self._buffer.remove(each)
        if queue in self._polls:
            self._polls.pop(queue).answer.cancel()
        return left

    def requeue_late(self) -> Future[None]:
        """Returns a future that ends once the messages that crossed the cancellation of a poll are requeued."""

        async def wait(client: mufakat.Client) -> None:
            if self._polling:
                await asyncio.wait(self._polling, timeout=END_SECONDS)
            await client.wait_requests(END_SECONDS)

        return self._site.begin(wait)

    def next(self) -> mufakat.Message[Any] | None:
        return self._buffer.popleft() if self._buffer else None

    def get(self, queue: str) -> mufakat.Message[Any] | None:
        """Fetches one message without waiting. The queue need not be in the wait list."""

        async def take(client: mufakat.Client) -> mufakat.Message[Any] | None:
            while (message := await client.queue(queue, visibility=self._visibility).take()) is not None:
                if decoded(message, _checked_envelope, client):
                    return message
            return None

        return self._site.begin(take).result()

    def ask(self, capacity: float) -> None:
        """Requests more messages. `capacity` is the number of further messages that the channel may deliver."""
        self._collect()
        free = capacity - len(self._buffer) - sum(poll.messages for poll in self._polls.values())
        waiting = [queue for queue in self._wait_list if queue not in self._polls]
        poll_count = int(min(max(free, 0), len(waiting)))
        chosen, left = waiting[:poll_count], waiting[poll_count:]
        if left:
            for poll in self._polls.values():
                # Cancel idle long polls, to free their capacity for the waiting queues.
                if poll.is_long:
                    poll.answer.cancel()
        # Request one message from each chosen queue. The queues whose last poll had messages share the rest of the
        # capacity. A queue whose last poll was empty gets a long poll, unless some queue is still waiting for a poll.
        full = sum(not self._wait_list[queue] for queue in chosen)
        more = int(free - poll_count) // full if full and free < inf else 0
        short_wait = SHORT_POLL_SECONDS if all(self._wait_list[queue] for queue in left) else 0.0
        for queue in chosen:
            if self._wait_list[queue]:
                self._begin(queue, 1, short_wait if left else WAIT_SECONDS)
            else:
                self._begin(queue, 1 + more, short_wait)

    def _begin(self, queue: str, count: int, wait: float) -> None:
        self._wait_list[queue] = self._wait_list.pop(queue)
        answer = self._site.begin(partial(self._take, queue, count, wait))
        self._polls[queue] = Poll(answer, count, wait == WAIT_SECONDS)
        answer.add_done_callback(lambda _: self._notify())

    def _collect(self) -> None:
        """Collects finished requests. Raises `MufakatError` if the cluster denies access to a queue."""
        for queue, poll in tuple(self._polls.items()):
            if poll.answer.done():
                del self._polls[queue]
                self._wait_list[queue] = poll.answer.cancelled() or poll.answer.result()

    async def _take(self, queue: str, count: int, wait: float, client: mufakat.Client) -> bool:
        """Fetches messages into the buffer. Returns True if the queue was empty."""
        task = asyncio.current_task()
        assert task is not None, "a coroutine always runs in a task"
        self._polling.add(task)
        task.add_done_callback(self._polling.discard)
        try:
            received = await self._consumer(queue, client).take_to_run(count, wait)
        except MufakatError as error:
            await pause_after(error, queue, client)
            return True
        taken = [message for message in received if decoded(message, _checked_envelope, client)]
        with self._lock:
            is_wanted = queue in self._wait_list
            if is_wanted:
                self._buffer.extend(taken)
        if not is_wanted:
            for message in taken:
                client.background.start(message.give_back(), f"mufakat requeues {message!r}")
        return not received

    def _consumer(self, queue: str, client: mufakat.Client) -> Consumer:
        if queue not in self._consumers or self._consumers[queue].calls is not client.calls:
            visibility = None if self._visibility is None else seconds(self._visibility, "visibility", above=True)
            self._consumers[queue] = Consumer(client, queue, visibility, 0)
        return self._consumers[queue]


class _Properties(msgspec.Struct):
    delivery_info: dict[str, Any]
    body_encoding: Literal["base64", ""] | None = None


class _Envelope(msgspec.Struct, rename="kebab"):
    properties: _Properties
    body: Any = None
    headers: dict[str, Any] | None = None
    content_type: str | None = None
    content_encoding: str | None = None


def _checked_envelope(payload: Any) -> Any:
    """Returns the payload, or raises if it lacks kombu's format. Any client can send other JSON to the queue."""
    envelope = msgspec.convert(payload, _Envelope)
    if envelope.body and envelope.properties.body_encoding:
        b64decode(envelope.body.encode())
    return payload
