"""Keeps the tasks with an `eta` out of the timer of a Celery worker.

Celery raises its prefetch limit for each task in that timer, and the task stays in flight. Enough such tasks would
fill the subscription and stop the worker. A task arrives early if its `eta` exceeds the longest delay, or if the
clocks of the worker and the cluster differ.
"""

from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import Any

from celery import signals
from celery.utils.time import maybe_iso8601, maybe_make_aware

from .routing import RoutingChannel

#: A task that is due within this time waits in the worker. The clocks of a worker and a node may differ.
EARLY_SECONDS_MAX = 5.0
#: A longer wait returns to the cluster several times.
DELAY_SECONDS_MAX = 365 * 86_400.0


def return_early_tasks(consumer: Any) -> None:
    """Wraps the handler of Celery's consumer."""
    create = consumer.create_task_handler
    consumer.create_task_handler = lambda *arguments: partial(_receive, consumer.app, create(*arguments))
    signals.task_received.connect(_start_if_due)


def _receive(app: Any, handle: Callable[[Any], Any], message: Any) -> Any:
    early_s = _seconds_until(app, message, "eta") if isinstance(message.channel, RoutingChannel) else None
    if early_s is None or early_s <= EARLY_SECONDS_MAX:
        return handle(message)
    # Celery revokes an expired task when it receives it, so the task need not wait longer than that.
    if (expires_s := _seconds_until(app, message, "expires")) is not None:
        if expires_s < 0:
            return handle(message)
        early_s = min(early_s, expires_s)
    message.channel.settle(message.delivery_tag, lambda taken: taken.give_back(min(early_s, DELAY_SECONDS_MAX)))
    # The message is settled, so this only makes kombu forget it.
    return message.ack()


def _seconds_until(app: Any, message: Any, header: str) -> float | None:
    """Reads a date as Celery's `Request` does. Returns None if it is missing or invalid, which Celery handles."""
    try:
        if text := message.headers.get(header):
            due: datetime = maybe_make_aware(maybe_iso8601(text), app.conf.timezone)
            return (due - datetime.now(UTC)).total_seconds()
    except AttributeError, OverflowError, TypeError, ValueError:
        pass
    return None


def _start_if_due(request: Any, **_: Any) -> None:
    """A due task in the timer would make a busy worker prefetch another. The task still sees its `eta`."""
    if isinstance(request.message.channel, RoutingChannel) and request.eta and request.eta <= datetime.now(UTC):
        request._eta = None
