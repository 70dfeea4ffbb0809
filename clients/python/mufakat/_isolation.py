"""Runs a suspect message alone, so that a crash of the process counts against that message only.

The cluster marks a delivery as `suspect` if earlier ones ended without an answer. After a crash, this is true of all
messages that the process held, not only of the one that caused it.

    a suspect arrives ──> all consumers of the client stop, and give back what the program has not begun
                      ──> running messages finish ──> the suspect runs ──> the consumers continue

Both waits have a limit, because one message may wait for another one in the same process.

A consumer is *nested* while the handler of a running message reads from it. It is exempt from all of this, because
the handler cannot finish without it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Protocol, TypeVar
from weakref import WeakKeyDictionary, WeakSet, ref

from mufakat.errors import MufakatError

#: The limit of each wait, per delivery of the suspect. It grows, so that a crash after long work is isolated, too.
LIMIT_SECONDS = 120.0
#: Interval at which the waits check their conditions. They are rare, so ordinary messages need not announce anything.
POLL_SECONDS = 0.02

Received = TypeVar("Received")

logger: logging.Logger = logging.getLogger("mufakat")


class Work(Protocol):
    """A message that the program has."""

    delivery: int
    is_entered: bool

    @property
    def has_ended(self) -> bool: ...

    @property
    def lost(self) -> bool: ...


class Member(Protocol):
    """A consumer."""

    is_nested: bool

    @property
    def working(self) -> Iterable[Work]: ...

    def pause(self) -> None: ...


#: The messages that the current task or thread has entered. Tasks and calls of the sync client inherit the value.
_ENTERED: ContextVar[tuple[tuple[Isolation, ref[Work]], ...]] = ContextVar("mufakat_entered", default=())


def _is_running(message: Work | None) -> bool:
    """A message outside a `with` does not count: the program may collect several before it acknowledges them."""
    return message is not None and message.is_entered and not message.has_ended and not message.lost


class Isolation:
    """Coordinates the consumers of one client."""

    def __init__(self) -> None:
        self.members: WeakKeyDictionary[Member, None] = WeakKeyDictionary()
        #: Tasks that give messages back.
        self.returning: WeakSet[asyncio.Task[Any]] = WeakSet()
        #: One for each consumer that waits for messages. Expiring it interrupts that wait.
        self._waits: dict[asyncio.Timeout, None] = {}
        self._is_preparing = False
        self._suspect: ref[Work] | None = None
        #: When the program got the suspect, by the clock of the event loop.
        self._since_s = 0.0

    @property
    def is_active(self) -> bool:
        """Whether other messages have to wait."""
        if self._is_preparing or self._suspect is None:
            return self._is_preparing
        suspect, age_s = self._suspect(), asyncio.get_running_loop().time() - self._since_s
        if suspect is None or suspect.has_ended or age_s >= LIMIT_SECONDS * suspect.delivery:
            self._suspect = None
            return False
        # The program needs a moment to enter it.
        return _is_running(suspect) or age_s < POLL_SECONDS

    def enter(self, message: Work) -> None:
        """Marks the current task or thread as the handler of the message, until the message ends."""
        message.is_entered = True
        outer = [(isolation, each) for isolation, each in _ENTERED.get() if _is_running(each())]
        _ENTERED.set((*outer, (self, ref(message))))

    @property
    def is_in_handler(self) -> bool:
        """Whether the caller is part of the handler of a running message of this client."""
        return any(isolation is self and _is_running(each()) for isolation, each in _ENTERED.get())

    async def receive(self, receiving: Callable[[], Awaitable[Received]]) -> Received | None:
        """Calls `receiving` once no suspect runs. Returns None if a suspect of another consumer interrupted it."""
        # No event can replace the poll: the isolation also ends by time, or when the program drops the suspect.
        while self.is_active:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        wait = asyncio.timeout(None)
        try:
            async with wait:
                self._waits[wait] = None
                return await receiving()
        except TimeoutError:
            if not wait.expired():
                raise
            return None
        finally:
            self._waits.pop(wait, None)

    async def prepare(self, suspect: Work, round_trip: Callable[[], Awaitable[None]]) -> None:
        """Returns when the suspect may run.

        Args:
            round_trip: a write to the queue. When it is answered, earlier acknowledgements are stored, and messages
                that were on their way have arrived.
        """
        logger.warning("%r runs alone, because earlier deliveries of it ended without an answer", suspect)
        self._is_preparing = True
        try:
            waits, self._waits = self._waits, {}
            for wait in waits:
                wait.reschedule(0)
            for member in tuple(self.members):
                if not member.is_nested:
                    member.pause()
            with suppress(TimeoutError, MufakatError):
                async with asyncio.timeout(LIMIT_SECONDS * suspect.delivery):
                    await self._wait_idle(suspect)
                    await round_trip()
                    if self.returning:
                        await asyncio.wait(set(self.returning))
        finally:
            self._is_preparing = False
        self._suspect, self._since_s = ref(suspect), asyncio.get_running_loop().time()

    async def _wait_idle(self, suspect: Work) -> None:
        while not suspect.lost:
            # This comes first: the task of the previous message may not have entered it yet.
            await asyncio.sleep(POLL_SECONDS)
            if not any(_is_running(each) for member in self.members for each in member.working):
                return
