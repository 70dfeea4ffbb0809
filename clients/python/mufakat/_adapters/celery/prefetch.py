"""Receives the messages of one Celery channel, through one subscription to all its queues.

The client's thread puts the messages into a buffer, from which Celery takes them. Requested, buffered and delivered
messages all count against the subscription's capacity. Each ack makes room for the next message.
"""

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any

import mufakat

from ... import sync
from ..._consuming.source import Source
from ..._values.arguments import seconds
from ...errors import MufakatError
from ...messages import END_SECONDS, Consumer, Message
from ..shared import decoded, pause_after
from .envelope import checked_message_in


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


class Prefetcher:
    """Subscribes to a fixed set of queues. Calls `notify` when the buffer has new messages, or after an error."""

    def __init__(
        self, site: sync.Client, source: Source, visibility: float | None, notify: Callable[[], None]
    ) -> None:
        visibility = None if visibility is None else seconds(visibility, "visibility", above=True)
        self._site = site
        self._notify = notify
        self._buffer: deque[Message[Any]] = deque()
        #: The latest argument of `ask`. None becomes 0 when its message arrives.
        self._capacity: int | None = 0
        #: Only the client's thread uses these. That thread starts `_receive` before the other coroutines.
        self._consumer: Consumer
        self._task: asyncio.Task[Any]
        self._receiving = site.begin(lambda client: self._receive(client, source, visibility))
        self._receiving.add_done_callback(lambda _: notify())

    def next(self) -> Message[Any] | None:
        """Returns a buffered message. Skips those that the cluster has requeued or cancelled in the meantime."""
        while self._buffer:
            if not (message := self._buffer.popleft()).lost:
                message.stage = "running"
                return message
        return None

    def next_of(self, queue: str) -> Message[Any] | None:
        """Like `next`, for one queue."""
        # The client's thread may append meanwhile, so iterate a copy.
        message = next((each for each in self._buffer.copy() if each.queue == queue and not each.lost), None)
        if message is not None:
            self._buffer.remove(message)
            message.stage = "running"
        return message

    def ask(self, capacity: int | None) -> None:
        """Sets the maximum number of unsettled messages. Raises `MufakatError` if access to a queue is denied.

        None requests one more message. Unlimited credit would move a whole backlog into the buffer of one program.
        """
        if self._receiving.done():
            self._receiving.result()
        if capacity != self._capacity:
            self._capacity = capacity
            self._site.begin(self._resize)

    def close(self) -> Future[None]:
        """Unsubscribes. The future ends once the buffered messages, and those in transit, are requeued."""
        return self._site.begin(self._close)

    async def _receive(self, client: mufakat.Client, source: Source, visibility: float | None) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine always runs in a task"
        self._task, self._consumer = task, Consumer(client, source, visibility, 1)
        await self._resize(client)
        # The channel's previous subscription may still be requeuing messages, which must keep their order.
        await client.wait_requests(END_SECONDS)
        while True:
            try:
                message = await self._consumer.next_to_run()
            except MufakatError as error:
                await pause_after(error, source, client)
                continue
            if decoded(message, checked_message_in, client):
                self._add(message)

    def _add(self, message: Message[Any]) -> None:
        if self._capacity is None:
            self._capacity = 0
            self._consumer.resize(0)
        message.stage = "buffered"
        self._buffer.append(message)
        if len(self._buffer) <= 1:
            # Buffer the rest of the batch first. Otherwise the threads would switch for each message.
            self._task.get_loop().call_soon(self._notify)

    async def _resize(self, client: mufakat.Client) -> None:
        if (capacity := self._capacity) is None:
            self._consumer.resize_to_one_more()
        else:
            self._consumer.resize(capacity)

    async def _close(self, client: mufakat.Client) -> None:
        self._task.cancel()
        self._consumer.close()
        while message := self.next():
            client.background.start(message.give_back(), f"mufakat requeues {message!r}")
        await asyncio.wait({self._task})
        await client.wait_requests(END_SECONDS)


async def take_one(client: mufakat.Client, queue: str, visibility: float | None) -> Message[Any] | None:
    """Receives one message, without a subscription and without waiting."""
    while (message := await client.queue(queue, visibility=visibility).take()) is not None:
        if decoded(message, checked_message_in, client):
            return message
    return None
