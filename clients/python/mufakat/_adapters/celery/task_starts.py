"""Decides when a Celery worker takes a task, and when it passes the task to its pool.

A rate limit counts deliveries, so prefetched tasks could start faster than it allows. By default, a worker therefore
holds only as many tasks as it can run.

A task without `acks_late` starts only after the cluster has committed its mark (see `task_run`). It is marked only
when the pool has room for it, because a crash makes a dead letter of each marked task.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Any

from celery.app.defaults import DEFAULTS

from .routing import RoutingChannel
from .task_run import TaskRun
from .warm_shutdown import is_stopping, is_warm_shutdown


def control_starts(consumer: Any) -> None:
    """Lowers the default prefetch limit, and wraps the function with which Celery's consumer starts a task."""
    if consumer.prefetch_multiplier == DEFAULTS["worker_prefetch_multiplier"]:
        consumer.prefetch_multiplier = 1
        # `max_concurrency` is the upper limit of `--autoscale`. The pool `solo` ignores `--concurrency`.
        consumer.initial_prefetch_count = consumer.controller.max_concurrency or consumer.pool.limit
    consumer.on_task_request = _Starts(consumer).add
    consumer.on_close = partial(_close_for_reconnect, consumer.on_close, consumer)


def _close_for_reconnect(on_close: Callable[[], None], consumer: Any) -> None:
    """Corrects two faults of Celery 5.5."""
    pool = consumer.pool
    # The pool `prefork` forgets its running jobs, so their messages would never be settled.
    jobs = getattr(pool._pool, "_cache", {})
    running = {number: job for number, job in jobs.items() if job.accepted()}
    on_close()
    jobs.update({number: job for number, job in running.items() if not job.ready()})
    # The prefetch limit would follow the wrong `num_processes` of the pool `gevent`, and stay at one task.
    if pool.is_green and pool.num_processes != pool._pool.size:
        consumer.initial_prefetch_count = pool._pool.size * consumer.prefetch_multiplier
        consumer._maximum_prefetch_restored = True


def _places_of(consumer: Any) -> int:
    """Returns the number of tasks that the pool can run at once."""
    pool = consumer.pool
    # In Celery 5.5, `num_processes` of the pool `gevent` counts only the running tasks.
    size: int = pool._pool.size if pool.is_green else pool.num_processes
    return max(size, consumer.controller.max_concurrency or 0)


class _Starts:
    """Starts the tasks in the order of their arrival."""

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer
        self._execute = consumer.on_task_request
        self._waiting: deque[TaskRun] = deque()
        #: The tasks that were passed to the pool. Its threads remove them, so iterate a copy.
        self._running: set[TaskRun] = set()
        #: The channel of the latest task. Celery opens another one when it reconnects.
        self._channel: Any = None

    def add(self, request: Any) -> None:
        if not isinstance(request.message.channel, RoutingChannel):
            self._execute(request)
            return
        run = TaskRun(request, self._on_ended)
        if run.channel.closed:
            # A timer has kept the task across a reconnect, and its message is requeued.
            run.give_back()
            return
        self._channel, run.channel.on_closing = run.channel, self._on_channel_closing
        if run.is_ready and not self._waiting:
            self._start(run)
        else:
            self._waiting.append(run)
            self._advance_soon()

    def _advance_soon(self) -> None:
        self._channel.call_soon(self._advance)

    def _advance(self) -> None:
        """Starts at most one task, so that a worker that runs tasks in its loop can shut down between them."""
        if is_stopping():
            # The supervisor may kill the worker while it drains, which would make dead letters of the marked tasks.
            while self._waiting:
                self._waiting.popleft().give_back()
            return
        free = max(_places_of(self._consumer) - len(self._running), 0)
        for run in [*islice(self._waiting, free)]:
            run.mark(self._advance_soon)
        if self._waiting and self._waiting[0].is_ready:
            self._start(self._waiting.popleft())
            if self._waiting:
                self._advance_soon()

    def _start(self, run: TaskRun) -> None:
        self._running.add(run)
        run.start(self._execute)

    def _on_ended(self, run: TaskRun) -> None:
        self._running.discard(run)
        # This also wakes Celery's loop, in which the acks of other threads may wait.
        if self._channel is not None:
            self._advance_soon()

    def _on_channel_closing(self) -> None:
        # kombu requeues these.
        self._waiting.clear()
        for run in self._running.copy():
            run.on_channel_closing(has_drained=is_warm_shutdown())
