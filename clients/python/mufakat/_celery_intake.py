"""What a channel of Celery takes from its queues.

    in line ──there is room──> asked ──a message──> came ──> delivered
       ^                         └──nothing there, or others wait──┐
       └───────────────────────────────────────────────────────────┘

The rule of the file: what is asked for and what came take room like what the program has. Where there is less room
than there are queues, these take turns.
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

#: How long one request waits for a message; then another one does.
WAIT_SECONDS = 60.0
#: The same where other queues wait for their turn.
TURN_SECONDS = 0.1


class Bell:
    """Wakes a thread that waits, or the event loop of a Celery worker, which can wait for files alone."""

    def __init__(self) -> None:
        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)

    def ring(self) -> None:
        # It may be closed. Where it is full it has rung often enough.
        with suppress(OSError):
            self._writer.send(b"\0")

    def wait(self, seconds: float | None) -> None:
        """Raises: TimeoutError: it did not ring in time."""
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
    """A request for messages of one queue."""

    #: Whether the queue was empty.
    answer: Future[bool]
    #: So many messages may come.
    messages: int
    #: It waits for long.
    is_resting: bool


class Intake:
    """The queues of one channel. `ring` is called when there is something to look at."""

    def __init__(self, site: sync.Client, visibility: float, ring: Callable[[], None]) -> None:
        self._site = site
        self._visibility = visibility
        self._ring = ring
        #: Whether each queue was empty when it was asked last, which was the longest ago for the first.
        self._line: dict[str, bool] = {}
        self._asked: dict[str, Asked] = {}
        self._came: deque[mufakat.Message[Any]] = deque()
        #: Whether a queue is in line decides where its message goes.
        self._lock = Lock()
        self._consumers: dict[str, Consumer] = {}

    def add(self, queue: str) -> None:
        """Take from this queue, too."""
        self._line.setdefault(queue, False)

    def remove(self, queue: str) -> list[mufakat.Message[Any]]:
        """Take no more from it; what came and was not delivered."""
        with self._lock:
            self._line.pop(queue, None)
            left = [each for each in self._came if each.queue == queue]
            for each in left:
                self._came.remove(each)
        if queue in self._asked:
            self._asked.pop(queue).answer.cancel()
        return left

    def next(self) -> mufakat.Message[Any] | None:
        """What came first."""
        return self._came.popleft() if self._came else None

    def get(self, queue: str) -> mufakat.Message[Any] | None:
        """A message that is there now, whether the queue is in line or not."""
        return self._site.begin(lambda client: client.queue(queue, visibility=self._visibility).take()).result()

    def ask(self, room: float) -> None:
        """Ask for what there is room for beside what the program has."""
        self._look()
        free = room - len(self._came) - sum(asked.messages for asked in self._asked.values())
        waiting = [queue for queue in self._line if queue not in self._asked]
        places = int(min(max(free, 0), len(waiting)))
        chosen, left = waiting[:places], waiting[places:]
        if left:
            for asked in self._asked.values():
                # It has found nothing so far.
                if asked.is_resting:
                    asked.answer.cancel()
        # Who may have something gets what room is left beyond one message for each, and waits for nobody.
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
        """Raises: MufakatError: the cluster does not let this program take messages."""
        for queue, asked in tuple(self._asked.items()):
            if asked.answer.done():
                del self._asked[queue]
                self._line[queue] = asked.answer.cancelled() or asked.answer.result()

    async def _take(self, queue: str, count: int, wait: float, client: mufakat.Client) -> bool:
        """Whether the queue was empty."""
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
