"""Makes a Celery worker keep the messages that it cannot run, and record why.

| message | Celery alone | with this module |
|---|---|---|
| an unknown task | rejects it | retries it with a backoff, because a newer worker may know it |
| a body that cannot be decoded | acknowledges it, so it is lost | a dead letter |
| a malformed task | rejects it, or crashes | a dead letter |

Celery's own handlers still run, so its log lines, signals and the result `NotRegistered` are unchanged. Their ack or
reject has no effect, because the message is already settled.

A worker can fail over to another kind of broker, so the handlers check the channel of each message.
"""

import logging
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any
from weakref import ref

import msgspec
from celery import signals

from ...messages import Message, reason_of
from ..shared import retry_unknown, undecodable
from .routing import RoutingChannel

#: The errors of Celery's parsing. Other errors, such as those of a result backend, are not the message's fault.
MALFORMED = (AttributeError, LookupError, TypeError, ValueError)

End = Callable[[Message[Any]], Coroutine[Any, Any, object]]

logger: logging.Logger = logging.getLogger("mufakat")


def keep_bad_messages(consumer: Any) -> None:
    """Wraps the handlers of Celery's consumer."""
    for name, settle in _BEFORE.items():
        setattr(consumer, name, partial(_call_both, settle, getattr(consumer, name)))
    create = consumer.create_task_handler
    consumer.create_task_handler = lambda *arguments: partial(_receive, create(*arguments))
    signals.task_received.connect(_on_task_received)


def _settle(message: Any, end: End) -> None:
    if isinstance(message.channel, RoutingChannel):
        message.channel.settle(message.delivery_tag, end)


def _reject(message: Any, reason: str) -> None:
    _settle(message, lambda taken: taken.reject(reason=reason))


#: For each handler of Celery, the function that is called before it, with the same arguments.
_BEFORE: dict[str, Callable[..., None]] = {
    "on_unknown_task": lambda _, message, error: _settle(message, partial(retry_unknown, task=error.args[0])),
    "on_unknown_message": lambda _, message: _reject(message, "the message is not a Celery task"),
    "on_invalid_task": lambda _, message, error: _reject(message, undecodable(error)),
    "on_decode_error": lambda message, error: _reject(message, undecodable(error)),
}


def _call_both(first: Callable[..., None], second: Callable[..., Any], *arguments: Any) -> Any:
    first(*arguments)
    return second(*arguments)


class _LateHeaders(msgspec.Struct):
    """The headers that Celery reads only in its pool. An error there would stall or crash the worker."""

    timelimit: list[float | None] | None = None
    stamped_headers: list[str] | None = None
    stamps: dict[str, Any] | None = None


def _receive(handle: Callable[[Any], Any], message: Any) -> Any:
    if not isinstance(message.channel, RoutingChannel):
        return handle(message)
    try:
        if len(msgspec.convert(message.headers, _LateHeaders).timelimit or (None, None)) != 2:
            raise ValueError("`timelimit` must have a hard and a soft limit")
        return handle(message)
    except (*MALFORMED, msgspec.ValidationError) as error:
        logger.exception("Celery cannot read the message %s", message.delivery_tag)
        _reject(message, undecodable(error))
        if not message.acknowledged:
            # This frees the message's share of the prefetch limit.
            message.reject()
        return None


def _on_failure(request: Any, failure: Any, *arguments: Any, **options: Any) -> Any:
    """Records the error of a task, because Celery passes no reason when it rejects the message."""
    # billiard wraps an exception from a pool process.
    error = getattr(failure.exception, "exc", None) or failure.exception
    request.message.channel.note_failure(request.message.delivery_tag, reason_of(error))
    return type(request).on_failure(request, failure, *arguments, **options)


def _on_success(request: Any, result: Any, **options: Any) -> Any:
    """The pools `threads` and `solo` pass a `sys.exit` here, where Celery would never settle the message."""
    if hasattr(result, "exception"):
        return request.on_failure(result)
    return type(request).on_success(request, result, **options)


def _on_task_received(request: Any, **_: Any) -> None:
    if isinstance(request.message.channel, RoutingChannel):
        # A strong reference would form a cycle, which keeps each payload in memory until a garbage collection. The
        # pool refers to the request through its other callbacks.
        request.on_failure = partial(_call_with, _on_failure, ref(request))
        request.on_success = partial(_call_with, _on_success, ref(request))


def _call_with(function: Callable[..., Any], request: ref[Any], *arguments: Any, **options: Any) -> Any:
    return function(request(), *arguments, **options)
