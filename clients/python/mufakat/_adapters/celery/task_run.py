"""Follows one task through Celery's pool, and replaces its early acknowledgement.

Without `acks_late`, Celery acknowledges a task at its start, so that it never runs twice. But a crash then loses the
task, and its message group continues while it runs. So the worker *marks* the delivery as the last attempt instead,
and settles the message when the task ends. The cluster makes a dead letter of a marked delivery that times out.

| end of a marked task | its message |
|---|---|
| a result, `Retry`, `Ignore`, a revocation | acknowledged |
| an error | acknowledged; a dead letter if `acks_on_failure_or_timeout` is false |
| `Reject` | requeued or a dead letter, as it requests |
| a lost process, `MemoryError`, a hard time limit, a cold shutdown | a dead letter |
"""

import logging
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

from billiard.einfo import ExceptionWithTraceback  # type: ignore[import-untyped]
from celery.exceptions import Ignore, Reject, Retry, TaskRevokedError, TimeLimitExceeded
from celery.worker import state

import mufakat

from ...errors import MufakatError
from ...messages import Message, reason_of
from ..shared import pause_after
from .bad_messages import End

#: The methods of Celery's `Request` that a run wraps.
_WRAPPED = ("execute_using_pool", "on_success", "on_failure", "on_timeout", "send_event")

logger: logging.Logger = logging.getLogger("mufakat")


class TaskRun:
    """Calls `on_ended` once, from any thread, when the task no longer needs its place in the pool."""

    def __init__(self, request: Any, on_ended: Callable[[TaskRun], None]) -> None:
        self._request = request
        self._on_ended = on_ended
        self.channel: Any = request.message.channel
        self._tag: str = request.message.delivery_tag
        #: The message to mark. None if Celery settles it: for a task with `acks_late`, or for a broadcast.
        self._message: Message[Any] | None = None if request.task.acks_late else self.channel.queued(self._tag)
        self._marking: Future[bool] | None = None
        #: The latest event that Celery has reported for the task.
        self._event = ""
        self._has_ended = False

    @property
    def is_ready(self) -> bool:
        """True if `start` can be called."""
        return self._message is None or (self._marking is not None and self._marking.done())

    def mark(self, on_ready: Callable[[], None]) -> None:
        """Begins to mark the delivery, if that is needed. The client's thread then calls `on_ready`."""
        if self._message is not None and self._marking is None:
            self._marking = self.channel.connection.site.begin(partial(_mark, self._message))
            self._marking.add_done_callback(lambda _: on_ready())

    def start(self, execute: Callable[[Any], object]) -> None:
        """Passes the task to the pool, unless the cluster has requeued or cancelled it in the meantime.

        Raises:
            MufakatError: access to the queue was denied.
        """
        request = self._request
        if self._marking is not None:
            if not self._marking.result():
                self.give_back()
                return
            # Celery now neither acknowledges nor rejects the message.
            request.acknowledged = True
        for name in _WRAPPED:
            setattr(request, name, partial(getattr(self, f"_{name}"), getattr(request, name)))
        execute(request)

    def give_back(self) -> None:
        """Ends the run of a task that has not started."""
        state.task_ready(self._request)
        self._end(Message.give_back)

    def on_channel_closing(self, *, has_drained: bool) -> None:
        """Keeps kombu from requeuing a task that was passed to the pool. It continues if Celery only reconnects."""
        if self._request.time_start:
            if self._message is not None:
                self.channel.qos.ack(self._tag)
        elif has_drained:
            self.give_back()
        else:
            # Celery forgets such a task, although a pool process may just have begun it.
            self._fail("the worker stopped or reconnected while it started the task")

    # Wrappers. The first argument is the wrapped method.

    def _execute_using_pool(self, inner: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        try:
            job = inner(*arguments, **options)
        except TaskRevokedError:
            self._end(_acknowledge)
            raise
        except BaseException as error:
            self._fail(reason_of(error))
            raise
        # The pools `threads` and `gevent` do not report an error in Celery's own handling of a failed task.
        if isinstance(future := getattr(job, "f", None), Future):
            future.add_done_callback(lambda _: None if future.cancelled() else self._on_job_done(future.exception()))
        elif hasattr(job, "link_exception"):
            job.link_exception(lambda greenlet: self._on_job_done(greenlet.exception))
        return job

    def _on_job_done(self, error: BaseException | None) -> None:
        if error is not None:
            self._fail(reason_of(error))

    def _on_success(self, inner: Callable[..., Any], result: Any, **options: Any) -> Any:
        """Celery also passes a task's error here, and then calls `on_failure`."""
        try:
            return inner(result, **options)
        finally:
            match result:
                # A killed greenlet reports a success without a run time.
                case (failed, _, seconds) if not failed and seconds is not None:
                    self._end(_acknowledge)
                case _:
                    self._fail("the worker stopped the task")

    def _on_failure(self, inner: Callable[..., Any], failure: Any, *arguments: Any, **options: Any) -> Any:
        error = failure.exception.exc if isinstance(failure.exception, ExceptionWithTraceback) else failure.exception
        try:
            return inner(failure, *arguments, **options)
        finally:
            if options.get("return_ok") and not isinstance(error, MemoryError):
                self._on_raised(error)
            # Only these events show that Celery has retried the task of a lost process, or has found its result.
            elif self._event in ("task-retried", "task-succeeded"):
                self._end(_acknowledge)
            # After a hard time limit, the task still runs. Celery calls `on_timeout` just before it kills the task.
            elif not isinstance(error, TimeLimitExceeded):
                self._fail(reason_of(error))

    def _on_raised(self, error: BaseException) -> None:
        task, reason = self._request.task, reason_of(error)
        if isinstance(error, Reject):
            # `retry` also raises this, if it cannot send the next attempt.
            self._end(lambda taken: taken.nack(0, reason=reason) if error.requeue else taken.reject(reason=reason))
        elif isinstance(error, Retry | Ignore) or getattr(task, "acks_on_failure", task.acks_on_failure_or_timeout):
            self._end(_acknowledge)
        else:
            self._fail(reason)

    def _on_timeout(self, inner: Callable[..., Any], soft: bool, timeout: float) -> Any:
        try:
            return inner(soft, timeout)
        finally:
            if not soft:
                self._fail(f"the task exceeded its time limit of {timeout} s")

    def _send_event(self, inner: Callable[..., Any], kind: str, **fields: Any) -> Any:
        self._event = kind
        return inner(kind, **fields)

    def _fail(self, reason: str) -> None:
        is_revoked = self._request._already_revoked or self._request.id in state.revoked
        self._end(_acknowledge if is_revoked else lambda taken: taken.reject(reason=reason))

    def _end(self, end: End) -> None:
        if self._has_ended:
            return
        self._has_ended, request = True, self._request
        # The wrappers form a cycle, which would keep each payload in memory until a garbage collection.
        for name in _WRAPPED:
            vars(request).pop(name, None)
        try:
            if self._message is not None:
                self.channel.settle(self._tag, end)
                # The message is settled, so this only makes Celery and kombu forget it.
                request.acknowledged = False
                request.acknowledge()
        finally:
            self._on_ended(self)


async def _mark(message: Message[Any], client: mufakat.Client) -> bool:
    """Returns True once the mark is committed, or False if the worker no longer has the message."""
    while message.is_held and not message.lost:
        try:
            await message.renew(last_attempt=True)
            break
        except MufakatError as error:
            await pause_after(error, message.queue, client)
    return message.is_held and not message.lost


async def _acknowledge(message: Message[Any]) -> None:
    if not await message.ack():
        logger.warning("%r has run, but the cluster had already cancelled it or made it a dead letter", message)
