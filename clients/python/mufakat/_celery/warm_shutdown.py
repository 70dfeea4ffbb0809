"""Keeps the event loop of a stopping prefork worker running until its tasks have finished.

Celery leaves that loop first, and then reads the last results slowly. If a pool process exits before its result is
read, the task is never acknowledged and runs again. The signals and their meanings stay those of Celery.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from time import monotonic
from typing import Any

from celery.exceptions import WorkerShutdown
from celery.worker import state

#: A pool process gets this time to accept a task that was sent to it just before the shutdown.
ACCEPT_SECONDS = 5.0


def finish_tasks_in_the_loop(consumer: Any) -> None:
    # Only the prefork pool uses the semaphore.
    if consumer.hub is not None and consumer.pool.uses_semaphore:
        consumer.hub.create_loop = partial(_loop, consumer.hub.create_loop, consumer)


def _loop(create_loop: Callable[[], Iterator[None]], consumer: Any) -> Iterator[None]:
    """Yields after each iteration of the event loop. Celery then checks for a shutdown, so a drain does not yield."""
    iterations = create_loop()
    for _ in iterations:
        if _is_warm_shutdown():
            _drain(iterations, consumer)
        yield


def _is_warm_shutdown() -> bool:
    """Raises `WorkerTerminate` after a signal for a cold shutdown, as Celery's own check does."""
    try:
        state.maybe_shutdown()
    except WorkerShutdown:
        return True
    return False


def _drain(iterations: Iterator[None], consumer: Any) -> None:
    consumer.task_consumer.cancel()
    # Forget the prefetched tasks that wait for a free process. They are requeued when the channel closes.
    slots = consumer.controller.semaphore
    free = slots.value
    slots.clear()
    slots.value = free
    until_s = monotonic() + ACCEPT_SECONDS

    def is_busy() -> bool:
        return bool(state.active_requests) or (slots.value < slots.initial_value and monotonic() < until_s)

    if is_busy():
        for _ in iterations:
            if not (_is_warm_shutdown() and is_busy()):
                return
