"""Keeps the event loop of a stopping prefork worker running until its tasks have finished.

Celery leaves that loop first, and then reads the last results slowly. If a pool process exits before its result is
read, the task is never acknowledged and runs again. The signals and their meanings stay those of Celery.

No task starts after the signal. The unstarted tasks are requeued when the channel closes.
"""

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from celery.concurrency.prefork import TaskPool
from celery.worker import state


def finish_tasks_in_the_loop(consumer: Any) -> None:
    if consumer.hub is not None and isinstance(consumer.pool, TaskPool):
        consumer.hub.create_loop = partial(_loop, consumer.hub.create_loop, consumer)
        consumer.pool.apply_async = partial(_apply, consumer.pool.apply_async)


def is_stopping() -> bool:
    return _is_set(state.should_stop) or _is_set(state.should_terminate)


def is_warm_shutdown() -> bool:
    return _is_set(state.should_stop) and not _is_set(state.should_terminate)


def _is_set(flag: int | None) -> bool:
    # A signal sets its flag to the exit code, which may be 0.
    return flag is not None and flag is not False


def _apply(apply_async: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    return None if is_warm_shutdown() else apply_async(*arguments, **options)


def _loop(create_loop: Callable[[], Iterator[None]], consumer: Any) -> Iterator[None]:
    """Yields after each iteration of the event loop. Celery then checks for a shutdown, so a drain does not yield."""
    for _ in create_loop():
        if not (is_warm_shutdown() and _is_draining(consumer)):
            yield


def _is_draining(consumer: Any) -> bool:
    """Stops the supply of tasks, and returns True if a pool process still has one."""
    consumer.task_consumer.cancel()
    pool = consumer.pool._pool
    while pool.outbound_buffer:
        pool.outbound_buffer.popleft().discard()
    # Celery's own shutdown waits for the same jobs.
    return bool(pool._cache)
