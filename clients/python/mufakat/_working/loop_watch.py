"""Keeps the messages of a worker while `async def` jobs block its event loop, as `requests.get` does.

The loop extends the visibility timeouts, and the blocking calls of concurrent jobs add up. So a thread watches the
loop. While the loop is blocked, that thread extends the messages through a connection of its own.

The thread does this only as long as the loop moves from task to task. If one call hangs, the messages time out and
other workers get them.
"""

import asyncio
import logging
import sys
from _queue import Empty, SimpleQueue
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from inspect import CO_COROUTINE
from itertools import dropwhile, islice
from math import inf
from os.path import commonprefix
from time import monotonic
from types import FrameType
from typing import Any, Self
from weakref import WeakSet, WeakValueDictionary

from .._client.base import ClientBase, send_from_thread
from .._connection.calls import Calls
from .._runtime.system_threads import original, start_thread
from ..errors import MufakatError
from ..messages import EXTENDED_MAX, Consumer, Message

#: Interval at which the thread checks the loop.
CHECK_SECONDS = 0.1
#: The loop counts as blocked after this fraction of the shortest visibility timeout.
BLOCKED_SHARE = 1 / 12
#: A shorter block of this length endangers no message, but is reported too.
NOTICED_SECONDS = 1.0
#: The thread extends the messages at most once in this fraction of the shortest visibility timeout.
EXTENDED_SHARE = 1 / 6
#: A wait of the thread that lasts this long is a *stall*. One that lasts this fraction of a visibility timeout can
#: lose the message.
STALL_SECONDS = 0.5
STALLED_SHARE = 1 / 2
#: Number of messages in a page of `queue.peek`, which is the most that a node allows.
PEEKED_MAX = 100
#: Maximum number of concurrent `queue.peek` requests. Their responses contain payloads.
PEEKING_MAX = 20
#: For more queues than this, `queue.list` first finds those with messages in flight. It scans all queues of a node.
PEEKED_QUEUES_MAX = 20
#: Number of queues in a page of `queue.list`, which is the most that a node allows.
LISTED_MAX = 1_000
#: For this time after the loop was blocked, messages are checked before they start; see `LoopWatch.before_start`.
CAUTIOUS_SECONDS = 2.0
#: The warning names no functions of these packages.
FRAMEWORKS = frozenset({"mufakat", "taskiq", "asyncio"})

logger: logging.Logger = logging.getLogger("mufakat")


class LoopWatch:
    """Watches the running loop during a `with` block, and afterwards until its messages are settled."""

    def __init__(self, client: ClientBase) -> None:
        self._client = client
        self._consumers: list[Consumer] = []
        self._loop = asyncio.get_running_loop()
        self._loop_thread = original("_thread", "get_ident")()
        #: The messages in the order of their arrival, which is also the order in which they start.
        self._messages: WeakValueDictionary[int, Message[Any]] = WeakValueDictionary()
        #: The messages whose jobs wait for a check. The result is true for the first message of a round.
        self._waiting: dict[Message[Any], asyncio.Future[bool]] = {}
        self._checking: asyncio.Task[None] | None = None
        #: The messages of the last round of checks, and the times at which it began and ended.
        self._checked: WeakSet[Message[Any]] = WeakSet()
        self._round_began_s = self._round_ended_s = -inf
        #: Maximum number of messages in the next round.
        self._round_size = 1
        self._is_open = True
        #: The last times at which the loop was seen blocked, and at which the thread extended the messages.
        self._blocked_s = self._extended_s = -inf
        #: The end and the length of the last time in which the thread could not run either.
        self._stall = (-inf, 0.0)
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

    def follow(self, consumer: Consumer) -> None:
        """Includes the messages that a node has sent to this consumer, and that the loop has not read yet."""
        self._consumers.append(consumer)

    def keep(self, *messages: Message[Any]) -> None:
        """Includes each message while it exists. That covers the time in which its ack waits for the loop."""
        for message in messages:
            self._messages[id(message)] = message

    async def before_start(self, message: Message[Any]) -> None:
        """Checks a kept message if the loop was blocked a moment ago. The caller must then read `message.lost`.

        A *check* extends the message, which may have timed out while it was still unread in the socket. The wait for
        the response also lets the loop send the acks of earlier jobs, before this job blocks it again.

        A round trip for each job would make the worker serial. So one *round* checks several messages. A job that
        blocks the loop makes the other checks of its round useless. The size therefore doubles with each round, and
        returns to 1 after a block.
        """
        if monotonic() - self._blocked_s >= CAUTIOUS_SECONDS:
            return
        while not message.lost and not self._take_check(message):
            self._waiting[message] = checked = self._loop.create_future()
            if self._checking is None or self._checking.done():
                self._checking = self._client.background.start(self._check_waiting(), "mufakat checks messages")
            try:
                # The first job of a round always starts. Otherwise a job that blocks again and again would stop it.
                if await checked:
                    return
            finally:
                self._waiting.pop(message, None)

    def explain_loss(self, message: Message[Any], began_s: float) -> None:
        """Logs why a job has lost its message, if the whole process has stood still since the job began."""
        ended_s, seconds = self._stall
        if ended_s > began_s and seconds >= message.visibility * STALLED_SHARE:
            logger.error(
                "%r has timed out during its job, because no thread of this process could run for %.1f s. If a job "
                "holds the GIL in a long call, register its worker with `processes=True`.",
                message,
                seconds,
            )

    def _take_check(self, message: Message[Any]) -> bool:
        """Returns True if the last round has checked the message, and the loop was not blocked since."""
        if message not in self._checked:
            return False
        # The thread misses a block while it sends requests, or if the whole process is suspended.
        age_max = min(NOTICED_SECONDS, message.visibility * BLOCKED_SHARE)
        if self._blocked_s <= self._round_began_s and monotonic() - self._round_ended_s < age_max:
            return True
        self._checked.clear()
        self._round_size = 1
        return False

    async def _check_waiting(self) -> None:
        try:
            while self._waiting:
                await self._check_round()
                # Let the jobs start. Those that need another check keep their place before later messages.
                await asyncio.sleep(0)
        finally:
            # A closing client cancels this task, and its messages are lost afterwards.
            self._wake([*self._waiting])

    async def _check_round(self) -> None:
        # Include messages that do not wait yet, because taskiq starts its messages one after another.
        later = dropwhile(lambda each: each not in self._waiting, self._all())
        messages = [*islice((each for each in later if each in self._waiting or each.is_held), self._round_size)]
        assert messages, "a message is kept before it starts"
        began_s = monotonic()
        # Ignore errors: a job can run while the cluster is unavailable.
        await _in_batches(each.renew() for each in messages if not each.lost)
        self._checked, self._round_began_s, self._round_ended_s = WeakSet(messages), began_s, monotonic()
        self._round_size = min(2 * len(messages), EXTENDED_MAX)
        self._wake(messages)

    def _wake(self, messages: list[Message[Any]]) -> None:
        for message in messages:
            if (checked := self._waiting.pop(message, None)) is not None and not checked.done():
                checked.set_result(message is messages[0])

    # These methods run outside the thread of the loop.

    def settle_all(self, delay: float, seconds: float) -> None:
        """Settles the messages within `seconds` and without the loop, because the process is about to end. An
        unfinished message is requeued with the `delay`, so that its next job starts after this one has ended."""
        if messages := self._kept():
            self._send(lambda calls: _in_batches(each.end_through(calls, delay) for each in messages), seconds)

    def _send(self, requests: Callable[[Calls], Awaitable[None]], seconds: float | None = None) -> None:
        # The loop reports an unavailable cluster when it runs again.
        with suppress(TimeoutError, MufakatError):
            send_from_thread(self._client, lambda calls: asyncio.wait_for(requests(calls), seconds))

    def _all(self) -> list[Message[Any]]:
        # `valuerefs` copies atomically. An iteration would fail if the loop added a message.
        return [message for each in self._messages.valuerefs() if (message := each())]

    def _kept(self) -> list[Message[Any]]:
        return [each for each in self._all() if each.is_held or not each.lost]

    def _watch(self) -> None:
        while self._is_open or any(message.is_held for message in self._kept()):
            self._wait(SimpleQueue())
            if self._loop.is_closed():
                return
            if self._messages:
                # Unlike `threading.Event`, this class is not replaced by gevent.
                answered: SimpleQueue[None] = SimpleQueue()
                # RuntimeError means that the loop has just been closed.
                with suppress(RuntimeError):
                    self._loop.call_soon_threadsafe(answered.put, None)
                    self._stand_in_until(answered)

    def _wait(self, answered: SimpleQueue[None]) -> bool:
        """Waits until the next check. Returns True if the loop has answered."""
        began_s = monotonic()
        try:
            answered.get(timeout=CHECK_SECONDS)
        except Empty:
            return False
        finally:
            if (seconds := monotonic() - began_s) >= STALL_SECONDS:
                self._stall = (began_s + seconds, seconds)
        return True

    def _stand_in_until(self, answered: SimpleQueue[None]) -> None:
        asked_s = monotonic()
        #: The tasks that were running at the previous check, and at the last extension.
        seen: object = None
        extended_in: object = self
        while not self._wait(answered) and not self._loop.is_closed() and (messages := self._kept()):
            task, now_s = asyncio.current_task(self._loop), monotonic()
            visibility = min(each.visibility for each in messages)
            visibility = min(visibility, *(each.visibility_min for each in self._consumers))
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
        known, queues = {each.id for each in messages}, await self._busy_queues(calls)
        await _in_batches((self._extend_unread(*each, known, calls) for each in queues.items()), PEEKING_MAX)

    async def _busy_queues(self, calls: Calls) -> dict[str, float | None]:
        """Returns the consumed queues that may have messages in flight, each with the visibility of its consumer."""
        named = {name: each.visibility for each in self._consumers for name in each.source.names}
        prefixes = {each.source.prefix: each.visibility for each in self._consumers if each.source.prefix}
        if not prefixes and len(named) <= PEEKED_QUEUES_MAX:
            return named
        busy = await _queues_in_flight(commonprefix([*named, *prefixes]), calls)  # noqa: RUF071  # not paths
        matching = {name: each for prefix, each in prefixes.items() for name in busy if name.startswith(prefix)}
        return matching | {name: named[name] for name in busy if name in named}

    async def _extend_unread(self, queue: str, visibility: float | None, known: set[str], calls: Calls) -> None:
        """Extends the messages that a node has delivered into the socket of the blocked loop. Otherwise the node
        would deliver them again after each timeout, until they have no attempt left."""
        page: dict[str, Any] = {"queue": queue, "state": "in_flight", "limit": PEEKED_MAX}
        while True:
            answer = await calls.ask("queue.peek", page, changes=False)
            bodies = (
                {"msg_id": each["msg_id"], "receipt": each["receipt"], "visibility": visibility}
                for each in answer["messages"]
                if each.get("consumer") == self._client.name and each["msg_id"] not in known
            )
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
                "`await mufakat.to_thread(...)`, or write the job without `async`",
                names,
                frames[-1].f_code.co_filename,
                frames[-1].f_lineno,
            )


async def _queues_in_flight(prefix: str, calls: Calls) -> list[str]:
    """Returns the queues with this prefix that have messages in flight."""
    page: dict[str, Any] = {"prefix": prefix, "sort": "in_flight", "limit": LISTED_MAX}
    names: list[str] = []
    while True:
        answer = await calls.ask("queue.list", page, changes=False)
        names += (each["queue"] for each in answer["queues"] if each["in_flight"])
        if not answer["next"] or not answer["queues"][-1]["in_flight"]:
            return names
        page["after"] = answer["next"]


async def _in_batches(requests: Iterable[Awaitable[object]], size: int = EXTENDED_MAX) -> None:
    """Sends the requests, and ignores their errors."""
    remaining = iter(requests)
    while batch := [*islice(remaining, size)]:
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
