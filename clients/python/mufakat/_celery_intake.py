"""Prefetches messages from the queues of one Celery channel.

    wait list of queues ──free capacity──> request sent ──a message──> buffered ──> delivered to Celery
       ^                                        └──the queue is empty, or other queues are waiting──┐
       └────────────────────────────────────────────────────────────────────────────────────────────┘

Requested and buffered messages count against the prefetch limit, like delivered messages. If the free capacity is
smaller than the number of queues, the queues are polled in round-robin order.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from math import inf
from threading import Lock
from typing import Any, NamedTuple

import mufakat
from mufakat import sync
from mufakat._adapters import pause_after
from mufakat._arguments import seconds
from mufakat.errors import MufakatError
from mufakat.messages import Consumer

#: Duration of one long poll.
WAIT_SECONDS = 60.0
#: Duration of a poll while other queues are waiting to be polled.
TURN_SECONDS = 0.1


class Bell:
    """A socket pair that wakes a waiting thread or Celery's event loop, which can only wait for file descriptors."""

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)

    def ring(self) -> None:
        # The socket may be closed. If its buffer is full, a wakeup is already pending.
        with suppress(OSError):
            self._writer.send(b"\0")

    def wait(self, seconds: float | None) -> None:
        """Waits for `ring`. Raises `TimeoutError` after `seconds`."""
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


class Asked(NamedTuple):
    """A pending request for messages of one queue."""

    #: Resolves to True if the queue was empty.
    answer: Future[bool]
    #: Maximum number of messages that the request can return.
    messages: int
    #: True if the request is a long poll.
    is_resting: bool


class Intake:
    """Fetches messages from the queues of one channel. Calls `ring` whenever a request finishes."""

    def __init__(self, site: sync.Client, visibility: float, ring: Callable[[], None]) -> None:
        self._site = site
        self._visibility = visibility
        self._ring = ring
        #: The wait list of queues, least recently polled first. True means that the last poll found the queue
        #: empty.
        self._line: dict[str, bool] = {}
        self._asked: dict[str, Asked] = {}
        self._came: deque[mufakat.Message[Any]] = deque()
        #: Ensures that no message is buffered for a queue that is being removed from the wait list.
        self._lock = Lock()
        self._consumers: dict[str, Consumer] = {}

    def add(self, queue: str) -> None:
        """Starts consuming from the queue."""
        self._line.setdefault(queue, False)

    def remove(self, queue: str) -> list[mufakat.Message[Any]]:
        """Stops consuming from the queue, and returns its buffered messages."""
        with self._lock:
            self._line.pop(queue, None)
            left = [each for each in self._came if each.queue == queue]
            for each in left:
                self._came.remove(each)
        if queue in self._asked:
            self._asked.pop(queue).answer.cancel()
        return left

    def next(self) -> mufakat.Message[Any] | None:
        """Returns the oldest buffered message, or None."""
        return self._came.popleft() if self._came else None

    def get(self, queue: str) -> mufakat.Message[Any] | None:
        """Fetches one message without waiting. The queue need not be in the wait list."""
        return self._site.begin(lambda client: client.queue(queue, visibility=self._visibility).take()).result()

    def ask(self, room: float) -> None:
        """Requests more messages. `room` is the number of further messages that the channel may deliver."""
        self._look()
        free = room - len(self._came) - sum(asked.messages for asked in self._asked.values())
        waiting = [queue for queue in self._line if queue not in self._asked]
        places = int(min(max(free, 0), len(waiting)))
        chosen, left = waiting[:places], waiting[places:]
        if left:
            for asked in self._asked.values():
                # Cancel idle long polls, to free their capacity for the waiting queues.
                if asked.is_resting:
                    asked.answer.cancel()
        # Each chosen queue may return one message. Queues that were not empty share the remaining capacity, and
        # never use a long poll.
        full = sum(not self._line[queue] for queue in chosen)
        more = int(free - places) // full if full and free < inf else 0
        turn = TURN_SECONDS if all(self._line[queue] for queue in left) else 0.0
        for queue in chosen:
            if self._line[queue]:
                self._begin(queue, 1, turn if left else WAIT_SECONDS)
            else:
                self._begin(queue, 1 + more, turn)

    def _begin(self, queue: str, count: int, wait: float) -> None:
        self._line[queue] = self._line.pop(queue)
        answer = self._site.begin(partial(self._take, queue, count, wait))
        self._asked[queue] = Asked(answer, count, wait == WAIT_SECONDS)
        answer.add_done_callback(lambda _: self._ring())

    def _look(self) -> None:
        """Collects finished requests. Raises `MufakatError` if the cluster denies access to a queue."""
        for queue, asked in tuple(self._asked.items()):
            if asked.answer.done():
                del self._asked[queue]
                self._line[queue] = asked.answer.cancelled() or asked.answer.result()

    async def _take(self, queue: str, count: int, wait: float, client: mufakat.Client) -> bool:
        """Fetches messages into the buffer. Returns True if the queue was empty."""
        try:
            taken = await self._consumer(queue, client).take_to_run(count, wait)
        except MufakatError as error:
            await pause_after(error, queue, client)
            return True
        with self._lock:
            is_wanted = queue in self._line
            if is_wanted:
                self._came.extend(taken)
        if not is_wanted:
            await asyncio.gather(*(message.give_back() for message in taken))
        return not taken

    def _consumer(self, queue: str, client: mufakat.Client) -> Consumer:
        if queue not in self._consumers or self._consumers[queue].calls is not client.calls:
            self._consumers[queue] = Consumer(client, queue, seconds(self._visibility, "visibility", above=True), 0)
        return self._consumers[queue]
