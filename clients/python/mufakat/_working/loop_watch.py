"""Keeps the messages of a worker while `async def` jobs block its event loop, as `requests.get` does.

The loop extends the visibility timeouts, and the blocking calls of concurrent jobs add up. So a thread watches the
loop. While the loop is blocked, that thread extends the messages through a connection of its own.

The thread does this only as long as the loop moves from task to task. If one call hangs, the messages time out and
other workers get them.
"""

from __future__ import annotations

import asyncio
import logging
import sys
from _queue import Empty, SimpleQueue
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from inspect import CO_COROUTINE
from itertools import islice
from math import inf
from time import monotonic, sleep
from types import FrameType
from typing import Any, Self
from weakref import WeakValueDictionary

from .._client_base import ClientBase, send_from_thread
from .._connection.calls import Calls
from .._system_threads import original, start_thread
from ..errors import MufakatError
from ..messages import EXTENDED_MAX, Message

#: Interval at which the thread checks the loop.
CHECK_SECONDS = 0.1
#: The loop counts as blocked after this fraction of the shortest visibility timeout.
BLOCKED_SHARE = 1 / 12
#: A shorter block of this length endangers no message, but is reported too.
NOTICED_SECONDS = 1.0
#: The thread extends the messages at most once in this fraction of the shortest visibility timeout.
EXTENDED_SHARE = 1 / 6
#: The assumed visibility timeout of a message that follows its queue, until its first extension reports the real one.
UNKNOWN_VISIBILITY_SECONDS = 1.0
#: Number of messages in a page of `queue.peek`, which is the most that a node allows.
PEEKED_MAX = 100
#: For this time after the loop was blocked, jobs start one at a time; see `LoopWatch.before_start`.
CAUTIOUS_SECONDS = 2.0
#: The warning names no functions of these packages.
FRAMEWORKS = frozenset({"mufakat", "taskiq", "asyncio"})

logger: logging.Logger = logging.getLogger("mufakat")


class LoopWatch:
    """Watches the running loop during a `with` block, and afterwards until its messages are settled.

    Args:
        queues: the visibility timeout of each consumed queue, or None if the queue's setting applies.
    """

    def __init__(self, client: ClientBase, queues: Mapping[str, float | None]) -> None:
        self._client = client
        self._queues = queues
        self._loop = asyncio.get_running_loop()
        self._loop_thread = original("_thread", "get_ident")()
        self._messages: WeakValueDictionary[int, Message[Any]] = WeakValueDictionary()
        self._starting = asyncio.Lock()
        self._is_open = True
        #: The last times at which the loop was seen blocked, and at which the thread extended the messages.
        self._blocked_s = self._extended_s = -inf
        #: The functions that a warning has named.
        self._warned: set[str] = set()

    def __enter__(self) -> Self:
        self.start_thread()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_open = False

    def start_thread(self) -> None:
        """A simulation replaces this method, because the thread uses real time and real sockets."""
        start_thread(self._watch, "mufakat watches the event loop")

    def keep(self, *messages: Message[Any]) -> None:
        """Includes each message while it exists. That covers the time in which its ack waits for the loop."""
        for message in messages:
            self._messages[id(message)] = message

    async def before_start(self, message: Message[Any]) -> None:
        """Extends the message if the loop was blocked a moment ago. The caller must then check `message.lost`.

        The message may have timed out while it was still unread in the socket. The wait for the response also lets
        the loop send the acks of earlier jobs, before this job blocks it again.
        """
        if monotonic() - self._blocked_s < CAUTIOUS_SECONDS:
            async with self._starting:
                with suppress(MufakatError):
                    await message.renew()

    # These methods run outside the thread of the loop.

    def settle_all(self, seconds: float) -> None:
        """Settles the messages without the loop, because the process ends within `seconds`. An unfinished message
        is requeued with that delay, so that its next job starts after this one has ended."""
        if messages := self._kept():
            self._send(lambda calls: _in_batches(each.end_through(calls, seconds) for each in messages), seconds)

    def _send(self, requests: Callable[[Calls], Awaitable[None]], seconds: float | None = None) -> None:
        # The loop reports an unavailable cluster when it runs again.
        with suppress(TimeoutError, MufakatError):
            send_from_thread(self._client, lambda calls: asyncio.wait_for(requests(calls), seconds))

    def _kept(self) -> list[Message[Any]]:
        # `valuerefs` copies atomically. An iteration would fail if the loop added a message.
        return [message for each in self._messages.valuerefs() if (message := each()) and not message.lost]

    def _watch(self) -> None:
        while self._is_open or any(message.is_held for message in self._kept()):
            sleep(CHECK_SECONDS)
            if self._loop.is_closed():
                return
            if self._messages:
                # Unlike `threading.Event`, this class is not replaced by gevent.
                answered: SimpleQueue[None] = SimpleQueue()
                # RuntimeError means that the loop has just been closed.
                with suppress(RuntimeError):
                    self._loop.call_soon_threadsafe(answered.put, None)
                    self._stand_in_until(answered)

    def _stand_in_until(self, answered: SimpleQueue[None]) -> None:
        asked_s = monotonic()
        #: The tasks that were running at the previous check, and at the last extension.
        seen: object = None
        extended_in: object = self
        while not _has_answered(answered) and not self._loop.is_closed() and (messages := self._kept()):
            task, now_s = asyncio.current_task(self._loop), monotonic()
            visibility = min(each.visibility or UNKNOWN_VISIBILITY_SECONDS for each in messages)
            visibility = min(visibility, *(each or inf for each in self._queues.values()))
            is_blocked = now_s - asked_s >= visibility * BLOCKED_SHARE
            if is_blocked or now_s - asked_s >= NOTICED_SECONDS:
                self._blocked_s = now_s
                if task is not None and task is seen and any(each.is_held for each in messages):
                    self._warn()
            if is_blocked and task is not extended_in and now_s - self._extended_s >= visibility * EXTENDED_SHARE:
                self._extended_s, extended_in = now_s, task
                self._send(partial(self._extend, messages))
                self._blocked_s = monotonic()
            seen = task

    async def _extend(self, messages: list[Message[Any]], calls: Calls) -> None:
        await _in_batches(each.renew_through(calls) for each in messages)
        for queue in self._queues:
            await self._extend_unread(queue, {each.id for each in messages}, calls)

    async def _extend_unread(self, queue: str, known: set[str], calls: Calls) -> None:
        """Extends the messages that a node has delivered into the socket of the blocked loop. Otherwise the node
        would deliver them again after each timeout, until they have no attempt left."""
        page: dict[str, Any] = {"queue": queue, "state": "in_flight", "limit": PEEKED_MAX}
        while True:
            answer = await calls.ask("queue.peek", page, changes=False)
            ours = {each["msg_id"] for each in answer["messages"] if each.get("consumer") == self._client.name}
            bodies = ({"msg_id": each, "visibility": self._queues[queue]} for each in ours - known)
            await _in_batches(calls.ask("queue.extend", body, changes=False) for body in bodies)
            if not answer["next"]:
                return
            page["after"] = answer["next"]

    def _warn(self) -> None:
        frames = _coroutines_of_program(sys._current_frames().get(self._loop_thread))
        if frames and frames[0].f_code.co_qualname not in self._warned:
            self._warned.add(frames[0].f_code.co_qualname)
            names = " > ".join(each.f_code.co_name for each in frames)
            logger.warning(
                "%s blocks the event loop at %s:%s, so all other jobs wait: move the blocking call into "
                "`await asyncio.to_thread(...)`, or write the job without `async`",
                names,
                frames[-1].f_code.co_filename,
                frames[-1].f_lineno,
            )


def _has_answered(answered: SimpleQueue[None]) -> bool:
    try:
        answered.get(timeout=CHECK_SECONDS)
    except Empty:
        return False
    return True


async def _in_batches(requests: Iterable[Awaitable[object]]) -> None:
    """Sends the requests, and ignores their errors."""
    remaining = iter(requests)
    while batch := [*islice(remaining, EXTENDED_MAX)]:
        await asyncio.gather(*batch, return_exceptions=True)


def _coroutines_of_program(frame: FrameType | None) -> list[FrameType]:
    """Returns the frames of the program's `async def` functions in a stack, outermost first."""
    found = []
    while frame is not None:
        package = frame.f_globals.get("__name__", "").partition(".")[0]
        if frame.f_code.co_flags & CO_COROUTINE and package not in FRAMEWORKS:
            found.append(frame)
        frame = frame.f_back
    return found[::-1]
