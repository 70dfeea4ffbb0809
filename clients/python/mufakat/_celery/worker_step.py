"""Adapts each Celery worker that uses `mufakat://`. Importing this module registers the step."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from celery import bootsteps, signals

from .routing import RoutingChannel


class MufakatStep(bootsteps.Step):
    def __init__(self, consumer: Any, **options: Any) -> None:
        super().__init__(consumer, **options)
        # Imported late, because a program that only sends tasks does not need Celery's worker.
        from .bad_messages import keep_bad_messages
        from .warm_shutdown import finish_tasks_in_the_loop

        keep_bad_messages(consumer)
        finish_tasks_in_the_loop(consumer)
        signals.task_received.connect(_start_if_due)


def _start_if_due(request: Any, **_: Any) -> None:
    """Keeps a due task out of Celery's timer, for which Celery raises its prefetch limit.

    A node cannot return that credit. So another task would wait in a busy worker, and use up a delivery limit.
    The task's own `request.eta` does not change.
    """
    if isinstance(request.message.channel, RoutingChannel) and request.eta and request.eta <= datetime.now(UTC):
        request._eta = None


def _on_worker_init(sender: Any, **_: Any) -> None:
    # The program may also have workers for other brokers.
    if getattr(sender.app.connection_for_read().get_transport_cls(), "driver_type", "") == "mufakat":
        sender.app.steps["consumer"].add(MufakatStep)


signals.worker_init.connect(_on_worker_init)
