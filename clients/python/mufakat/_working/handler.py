"""A registered worker function, and its call in a task or in a thread."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from inspect import isawaitable, iscoroutine, iscoroutinefunction
from types import AsyncGeneratorType, GeneratorType
from typing import Any, Protocol

import msgspec

from .._connection.calls import Calls
from .._consuming.source import Source
from .._runtime.threads import Call, Threads
from .._values.arguments import seconds
from .._values.conversion import as_type
from ..backoff import Backoff
from ..holds import Hold
from ..outcomes import Reject, Snooze
from .annotations import NOT_RUN
from .time_limit import TimeLimit

#: A stopping worker logs that it waits for a thread after this time.
WAIT_NOTICE_SECONDS = 2.0

logger: logging.Logger = logging.getLogger("mufakat")


class Delivered(Protocol):
    """A message."""

    payload: Any
    has_succeeded: bool

    @property
    def lost(self) -> bool: ...

    def on_returned(self, value: Any) -> None: ...


@dataclass(frozen=True, slots=True)
class Handler:
    """A function with the arguments of `Queue.worker` and of its queues."""

    name: str
    function: Callable[..., Any]
    source: Source
    visibility: float | None
    type: Any
    #: True if `type` is the function's annotation. A payload that does not match it then only fails an attempt.
    is_inferred: bool
    retry: Backoff | None
    concurrency: int
    timeout: float | None = None

    def __post_init__(self) -> None:
        if self.timeout is not None:
            seconds(self.timeout, "timeout", above=True)

    def check_beside(self, other: Handler) -> None:
        """Raises `TypeError` if the two workers would get the same messages, but expect different types."""
        if self.type == other.type or not self.source.overlaps(other.source):
            return
        # A prefix skips dead-letter queues, whose workers need no type because any payload may arrive there.
        for named, by_prefix in ((self, other), (other, self)):
            if named.type is Any and named.source.names and by_prefix.source.prefix:
                return
        raise TypeError(
            f"The worker {self.name} takes {self.type!r} from {self.source}, and the worker {other.name} takes "
            f"{other.type!r} from {other.source}. Either worker can get any message of a queue that they share. "
            "Use a queue for each type, or one worker for all types."
        )

    async def call(self, message: Delivered, threads: Threads, calls: Calls) -> None:
        if self.is_inferred:
            message.payload = self._converted(message.payload)
        if self.timeout is not None:
            result = await self._call_within(
                TimeLimit(float(self.timeout), self.name, message), message, threads, calls
            )
        elif iscoroutinefunction(self.function):
            result = await self.function(message.payload)
        elif isawaitable(result := await self._call_in_thread(self.function, message, threads, calls)):
            _repeat_cancellation()
            result = await result
        # An async decorator may have returned the coroutine of its function, which has not run yet.
        while iscoroutine(result):
            result = await result
        _check_has_run(result)
        message.on_returned(result)

    async def _call_within(self, limit: TimeLimit, message: Delivered, threads: Threads, calls: Calls) -> Any:
        if iscoroutinefunction(self.function):
            result = self.function(message.payload)
        else:
            with limit.watching(self.function) as function:
                result = await self._call_in_thread(function, message, threads, calls)
            if not isawaitable(result):
                return result
            _repeat_cancellation()
        async with limit.cancelling():
            result = await result
            while iscoroutine(result):
                result = await result
        return result

    def _converted(self, payload: Any) -> Any:
        try:
            return as_type(payload, self.type)
        except msgspec.ValidationError as error:
            raise TypeError(
                f"The payload does not match the annotation {self.type!r}: {error}. Correct the annotation or the "
                "sender, or pass `type=Any` for plain JSON."
            ) from None

    async def _call_in_thread(
        self, function: Callable[..., Any], message: Delivered, threads: Threads, calls: Calls
    ) -> Any:
        """Runs the function in a thread and returns its result.

        If the calling task is cancelled while the function runs, this method keeps waiting for the thread. That is
        safe, because the task handles only one message and then ends. A second cancellation ends the waiting.
        """
        call = threads.call(partial(copy_context().run, _call, function, message))
        try:
            await call.wait()
        except asyncio.CancelledError:
            if call.withdraw():
                raise
            await self._outlast_cancellation(call, message, calls)
        return call.result()

    async def _outlast_cancellation(self, call: Call[Any], message: Delivered, calls: Calls) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine always runs in a task"
        text = "%s is stopping, and waits for its thread to finish"
        notice = task.get_loop().call_later(WAIT_NOTICE_SECONDS, logger.warning, text, self.name)
        try:
            # The loss of the message cancels the task too, but is no second request to stop. A closed client cannot
            # send an ack.
            while task.cancelling() - message.lost < 2 and not calls.nodes.is_closed:
                with suppress(asyncio.CancelledError):
                    await call.wait()
                    return
        finally:
            notice.cancel()
        raise asyncio.CancelledError


def _repeat_cancellation() -> None:
    """A thread has returned a coroutine, because the function is async but has a synchronous decorator. If
    `_call_in_thread` has ignored a cancellation, it must now stop that coroutine."""
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        task.cancel()


def _check_has_run(result: Any) -> None:
    """Fails the attempt if its result shows that the function has not done what it was meant to do."""
    if result is None:
        return
    if isinstance(result, (Hold, Reject, Snooze)):
        raise TypeError(f"The worker has returned `{type(result).__name__}`, which has no effect. Raise it instead.")
    # A decorator or a lambda has hidden a generator function from the registration.
    if isinstance(result, (GeneratorType, AsyncGeneratorType)) and not isawaitable(result):
        raise TypeError(f"The worker has returned a generator. {NOT_RUN}")


def _call(function: Callable[..., Any], message: Delivered) -> Any:
    """Calls the function, and converts `StopIteration` to `RuntimeError` because a coroutine cannot raise it."""
    try:
        result = function(message.payload)
    except StopIteration as error:
        raise RuntimeError("The function raised StopIteration.") from error
    _check_has_run(result)
    # Record the success here, because a blocked event loop may not see it before the process ends.
    if not isawaitable(result):
        message.on_returned(result)
        message.has_succeeded = True
    return result
