"""Runs a suspect message alone, so that a crash of the process counts against that message only.

The cluster marks a message as `suspect` if two deliveries in a row ended without an ack or nack. Crashes affect all
messages in the process, so all of them become suspects. Running each suspect alone shows which one is the cause.

    a suspect arrives ──> all consumers of the client pause and requeue their buffered messages
                      ──> running messages finish ──> the suspect runs ──> the consumers resume

The suspect waits for running messages, and the consumers wait for the suspect. Both waits have a time limit,
because one message may depend on another message in the same process.

The paused consumers resume in *waves* of 1, 2, 4 and so on, and a further suspect begins the waves again. If all
resumed at once, each suspect would cost a subscription and a delivery for each consumer.

A consumer is *nested* while the handler of a running message reads from it. A nested consumer is never paused,
because its handler would then wait for the suspect, while the suspect waits for that handler.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, Protocol
from weakref import WeakKeyDictionary, WeakSet, ref

from ..errors import MufakatError
from .last_attempt import LastAttempt

#: Each of the two waits lasts at most this time multiplied by the suspect's delivery count. The limit grows so that a
#: suspect that takes a long time to crash the process is eventually still running alone when it does.
LIMIT_SECONDS = 120.0
#: Polling interval of the waits. Suspects are rare, and polling adds no cost to ordinary messages.
POLL_SECONDS = 0.02
#: A wave gets this many round trips to receive a suspect, before the next wave resumes.
WAVE_ROUND_TRIPS = 3
WAVE_SECONDS_MAX = 1.0
#: The suspects of the latest wave may delay the other consumers for this time. Then those consumers go first.
TURN_SECONDS = 10.0


logger: logging.Logger = logging.getLogger("mufakat")


class Work(Protocol):
    """A message that the application has received."""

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


#: The messages that the current task or thread is handling. Child tasks and sync client calls inherit the value.
_ENTERED: ContextVar[tuple[tuple[Isolation, ref[Work]], ...]] = ContextVar("mufakat_entered", default=())


def _is_running(message: Work | None) -> bool:
    """Returns True if the program is inside the message's `with` block, and the message is not settled or lost."""
    return message is not None and message.is_entered and not message.has_ended and not message.lost


def entered_messages() -> list[Work | None]:
    """Returns the messages whose block the caller has entered, innermost last. It may have left some of them."""
    return [each() for _, each in _ENTERED.get()]


class _Line:
    """The consumers that wait for the end of a suspect. One timer resumes them in waves."""

    def __init__(self, is_blocked: Callable[[], bool]) -> None:
        self._is_blocked = is_blocked
        self._waiting: OrderedDict[asyncio.Future[None], Member] = OrderedDict()
        #: The consumers of the latest wave. They keep their place, because they may have further suspects.
        self._wave: WeakSet[Member] = WeakSet()
        self._wave_size = 1
        self.wave_seconds: float = POLL_SECONDS
        #: The event loop time at which the line was last empty, or a wave received no suspect.
        self._advanced_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def on_suspect(self, member: Member) -> None:
        self._wave.add(member)
        self._wave_size = 1
        if self._timer is not None:
            self._timer.cancel()
            self._resume_after(POLL_SECONDS)

    async def wait(self, member: Member) -> None:
        loop = asyncio.get_running_loop()
        if self._timer is None:
            self._advanced_s = loop.time()
            self._resume_after(POLL_SECONDS)
        turn = loop.create_future()
        self._waiting[turn] = member
        if member in self._wave and loop.time() - self._advanced_s < TURN_SECONDS:
            self._waiting.move_to_end(turn, last=False)
        try:
            await turn
        finally:
            self._waiting.pop(turn, None)

    def _resume_after(self, seconds: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(seconds, self._resume)

    def _resume(self) -> None:
        if not self._waiting:
            self._timer, self._wave_size = None, 1
        elif self._is_blocked():
            # Polling is needed: isolation also ends on a timeout, or when the suspect is garbage-collected.
            self._resume_after(POLL_SECONDS)
        else:
            if self._wave_size > 1:
                self._advanced_s = asyncio.get_running_loop().time()
            self._wave.clear()
            for _ in range(min(self._wave_size, len(self._waiting))):
                turn, member = self._waiting.popitem(last=False)
                self._wave.add(member)
                if not turn.done():
                    turn.set_result(None)
            self._wave_size *= 2
            self._resume_after(self.wave_seconds)


class Isolation:
    """Coordinates the consumers of one client."""

    def __init__(self) -> None:
        #: The consumers that may receive messages or have unsettled ones. A paused consumer adds itself again.
        self.members: WeakKeyDictionary[Member, None] = WeakKeyDictionary()
        self.last_attempt: LastAttempt = LastAttempt()
        #: Tasks that are requeueing messages.
        self.returning: WeakSet[asyncio.Task[Any]] = WeakSet()
        #: One timeout for each consumer that is waiting for messages. A new suspect makes them expire at once.
        self._waits: dict[asyncio.Timeout, None] = {}
        self._line = _Line(lambda: self.is_active)
        self._is_preparing = False
        self._suspect: ref[Work] | None = None
        #: The event loop time at which the application received the suspect.
        self._since_s = 0.0

    @property
    def is_active(self) -> bool:
        """True while other messages must wait for a suspect."""
        if self._is_preparing or self._suspect is None:
            return self._is_preparing
        suspect, age_s = self._suspect(), asyncio.get_running_loop().time() - self._since_s
        if suspect is None or suspect.has_ended or age_s >= LIMIT_SECONDS * suspect.delivery:
            self._suspect = None
            return False
        # A suspect that was just delivered counts as running, because its `with` block is about to start.
        return _is_running(suspect) or age_s < POLL_SECONDS

    def is_alone(self, message: Work) -> bool:
        """Returns True if the application has no other unsettled message."""
        working = (each for member in self.members for each in member.working)
        return all(each is message or each.has_ended or each.lost for each in working)

    def enter(self, message: Work) -> None:
        """Marks the current task or thread as the handler of the message, until the message ends."""
        message.is_entered = True
        outer = [(isolation, each) for isolation, each in _ENTERED.get() if _is_running(each())]
        _ENTERED.set((*outer, (self, ref(message))))

    @property
    def is_in_handler(self) -> bool:
        """True if the caller runs inside the handler of a running message of this client."""
        return any(isolation is self and _is_running(each()) for isolation, each in _ENTERED.get())

    async def receive[Received](
        self, member: Member, receiving: Callable[[], Awaitable[Received]]
    ) -> Received | None:
        """Waits until no suspect runs, then awaits `receiving()`. Returns None if a new suspect interrupts that."""
        while self.is_active:
            await self._line.wait(member)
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

    async def prepare(self, receiver: Member, suspect: Work, round_trip: Callable[[], Awaitable[None]]) -> None:
        """Pauses the consumers and waits until the suspect may run.

        Args:
            round_trip: sends a write request and waits for its response. The response proves that all earlier
                acks are stored and will survive a crash, and that messages in transit to this client have arrived.
        """
        logger.warning("%r runs alone, because earlier deliveries of it ended without an ack or nack", suspect)
        loop = asyncio.get_running_loop()
        self._is_preparing = True
        self._line.on_suspect(receiver)
        try:
            waits, self._waits = self._waits, {}
            for wait in waits:
                wait.reschedule(0)
            for member in tuple(self.members):
                if not member.is_nested:
                    member.pause()
                    if all(each.has_ended or each.lost for each in member.working):
                        del self.members[member]
            with suppress(TimeoutError, MufakatError):
                async with asyncio.timeout(LIMIT_SECONDS * suspect.delivery):
                    await self._wait_idle(suspect)
                    sent_s = loop.time()
                    await round_trip()
                    seconds = POLL_SECONDS + WAVE_ROUND_TRIPS * (loop.time() - sent_s)
                    self._line.wave_seconds = min(seconds, WAVE_SECONDS_MAX)
                    if self.returning:
                        await asyncio.wait(set(self.returning))
        finally:
            self._is_preparing = False
        self._suspect, self._since_s = ref(suspect), loop.time()

    async def _wait_idle(self, suspect: Work) -> None:
        while not suspect.lost:
            # Sleep first, because the task of the previous message may not have entered its `with` block yet.
            await asyncio.sleep(POLL_SECONDS)
            if not any(_is_running(each) for member in self.members for each in member.working):
                return
