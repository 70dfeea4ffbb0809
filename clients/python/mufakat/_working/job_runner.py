"""Runs the job of one message: the checks before it, the call of the function, and the report of its end."""

import asyncio
import logging
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from .._client.base import ClientBase
from .._client.hooks import around_job
from .._consuming.message import handled_message
from .._runtime.tasks import is_failure
from .._runtime.threads import LoopPortal, Threads
from ..holds import Hold
from ..messages import END_SECONDS, Message
from ..outcomes import SUCCEEDED, Reject, Snooze, outcome_of
from .handler import Handler
from .loop_watch import LoopWatch

logger: logging.Logger = logging.getLogger("mufakat")

#: The message of the running job, and the way from another thread to its event loop.
_current: ContextVar[tuple[Message[Any], LoopPortal]] = ContextVar("mufakat_job")


def current_message() -> Message[Any]:
    """Returns the message that the calling worker function handles, for its `id`, `group` or `is_last_attempt`.

    Its methods must be awaited. In a function without `async`, `mufakat.sync.current_message()` returns the message
    with blocking methods, under either client.

    Raises:
        RuntimeError: no worker has called this code.
    """
    return current_job()[0]


def current_job() -> tuple[Message[Any], LoopPortal]:
    job = _current.get(None)
    if job is None:
        raise RuntimeError("`current_message` works only while a worker calls its function.")
    return job


def calling_job() -> Message[Any] | None:
    """Like `handled_message`. A task or thread that outlives a failed attempt also counts, because a retry repeats
    its work."""
    if (message := handled_message()) is not None or (job := _current.get(None)) is None:
        return message
    return None if job[0].outcome is SUCCEEDED else job[0]


class JobRunner:
    """Runs the jobs of one call of `run`. `on_exit` is called if a job fails with `sys.exit`."""

    def __init__(self, client: ClientBase, watch: LoopWatch, on_exit: Callable[[SystemExit], None]) -> None:
        self._client = client
        self._watch = watch
        self._on_exit = on_exit
        self._portal = LoopPortal()
        #: Any thread may set this. No function is called afterwards.
        self.is_stopping: bool = False

    async def work(self, handler: Handler, message: Message[Any], threads: Threads) -> None:
        isolation = self._client.isolation
        is_last = handler.retry is not None and handler.retry.is_last(message.delivery)
        try:
            async with message:
                marks = is_last and (message.is_suspect or isolation.is_alone(message))
                try:
                    await isolation.last_attempt.before_start(message, marks=marks)
                    await self._watch.before_start(message)
                except asyncio.CancelledError:
                    await self._client.see_through(message.give_back(), END_SECONDS)
                    raise
                if self.is_stopping:
                    await self._client.see_through(message.give_back(), END_SECONDS)
                elif not message.lost:
                    await self._attempt(handler, message, threads)
        finally:
            isolation.last_attempt.after_end(message)

    async def _attempt(self, handler: Handler, message: Message[Any], threads: Threads) -> None:
        _current.set((message, self._portal))
        try:
            if self._client.middleware:
                await self._call_observed(handler, message, threads)
            else:
                await handler.call(message, threads, self._client.calls)
                message.check_awaited()
                message.conclude(None)
        except BaseException as error:
            if not is_failure(error):
                raise
            if isinstance(error, SystemExit):
                self._on_exit(error)
            _log_end(handler.name, message, error)
            await message.end_by(error)
            if message.state_after_nack == "dead":
                logger.warning("%r has reached the queue's `max_deliveries`, and is now a dead letter", message)

    async def _call_observed(self, handler: Handler, message: Message[Any], threads: Threads) -> None:
        """A thread gets a copy of this task's context, with the variables that the middleware has set."""
        with around_job(self._client.middleware, message):
            try:
                await handler.call(message, threads, self._client.calls)
                message.check_awaited()
            except BaseException as error:
                message.conclude(error)
                raise
            message.conclude(None)


def _log_end(name: str, message: Message[Any], error: BaseException) -> None:
    """Logs what the function has raised, also if its message is lost or a drain has cancelled it."""
    asked = outcome_of(error)
    if asked.kind == "failed":
        logger.error(
            "%s failed on %r%s", name, message, " for the last time" * message.is_last_attempt, exc_info=error
        )
    elif asked.kind == "snoozed":
        logger.info("%s snoozes %r for %g s", name, message, asked.seconds)
    elif isinstance(error, ExceptionGroup) and error.split((Hold, Reject, Snooze))[1]:
        logger.error("%s failed on %r, which is %s", name, message, asked.kind, exc_info=error)
    elif asked.kind == "rejected":
        logger.warning("%s rejects %r: %s", name, message, asked.reason, exc_info=error.__cause__)
    else:
        logger.info("%s holds on %r: the %s must wait for %g s", name, message, asked.hold, asked.seconds)
