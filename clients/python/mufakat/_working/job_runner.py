"""Runs the job of one message: the checks before it, the call of the function, and the report of its end."""

import asyncio
import logging
from collections.abc import Callable
from time import monotonic
from typing import Any, Protocol

from .._client.base import ClientBase
from .._client.hooks import around
from .._consuming.consumer import convert_payload
from .._runtime.tasks import is_failure
from .._runtime.threads import LoopPortal
from ..holds import Hold
from ..messages import END_SECONDS, Consumer, Message
from ..outcomes import Outcome, Reject, Snooze, outcome_of
from .current import CURRENT_JOB
from .handler import Handler
from .logs import enable_logger
from .loop_watch import LoopWatch

logger: logging.Logger = logging.getLogger("mufakat")


class Caller(Protocol):
    """Runs the function of one worker: in this process, or in a pool of child processes."""

    async def serve(self, consumer: Consumer) -> None: ...

    def close(self) -> None: ...

    async def call(self, message: Message[Any]) -> None: ...


class JobRunner:
    """Runs the jobs of one call of `run`. `on_outcome` gets each outcome, with its error."""

    def __init__(
        self, client: ClientBase, watch: LoopWatch, on_outcome: Callable[[Outcome], object] = lambda _: None
    ) -> None:
        self._on_outcome = on_outcome
        self._client = client
        self._watch = watch
        self._hooks = [each.around_job for each in client.middleware]
        self._portal = LoopPortal()
        #: Any thread may set this. No function is called afterwards.
        self.is_stopping: bool = False

    async def work(self, handler: Handler, message: Message[Any], caller: Caller) -> None:
        isolation, began_s = self._client.isolation, monotonic()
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
                    await self._attempt(handler, message, caller)
        finally:
            isolation.last_attempt.after_end(message)
        if message.is_taken_away:
            self._watch.explain_loss(message, began_s)

    async def _attempt(self, handler: Handler, message: Message[Any], caller: Caller) -> None:
        CURRENT_JOB.set((message, self._portal))
        try:
            await self._call(handler, message, caller)
        except BaseException as error:
            if not is_failure(error):
                raise
            _log_end(handler.name, message, error)
            await message.end_by(error)
            if message.state_after_nack == "dead":
                logger.warning("%r has reached the queue's `max_deliveries`, and is now a dead letter", message)

    async def _call(self, handler: Handler, message: Message[Any], caller: Caller) -> None:
        """A thread gets a copy of this task's context, with the variables that the middleware has set."""
        mismatch = None if handler.type is Any else convert_payload(message, handler.type)
        with around(self._hooks, message):
            try:
                if mismatch is not None:
                    raise mismatch
                await caller.call(message)
                message.check_awaited()
            except BaseException as error:
                self._on_outcome(message.conclude(error))
                raise
            self._on_outcome(message.conclude(None))


def _log_end(name: str, message: Message[Any], error: BaseException) -> None:
    """Logs what the function has raised, also if its message is lost or a drain has cancelled it."""
    # The job itself may have set up logging, as a migration of Alembic does.
    enable_logger()
    asked = outcome_of(error)
    if asked.kind == "failed":
        logger.error(
            "%s failed on %r%s", name, message, " for the last time" * message.is_last_attempt, exc_info=error
        )
    elif asked.kind == "snoozed":
        logger.info("%s snoozes %r for %g s", name, message, asked.seconds)
    elif isinstance(error, BaseExceptionGroup) and error.split((Hold, Reject, Snooze))[1]:
        logger.error("%s failed on %r, which is %s", name, message, asked.kind, exc_info=error)
    elif asked.kind == "rejected":
        logger.warning("%s rejects %r: %s", name, message, asked.reason, exc_info=error.__cause__)
    else:
        logger.info("%s holds on %r: the %s must wait for %g s", name, message, asked.hold, asked.seconds)
