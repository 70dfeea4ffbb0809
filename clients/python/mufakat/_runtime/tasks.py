"""Task helpers: the start of a task, background tasks, and cancellation of an `async with` block."""

import asyncio
import logging
from collections.abc import Coroutine
from inspect import getargvalues
from itertools import pairwise
from traceback import walk_tb
from typing import Any

from ..errors import MufakatError

_HAS_STOPPED_LOOP = "_mufakat_has_stopped_loop"

logger: logging.Logger = logging.getLogger("mufakat")


def start_task[Result](
    work: Coroutine[Any, Any, Result], *, name: str | None = None, group: asyncio.TaskGroup | None = None
) -> asyncio.Task[Result]:
    """Creates a task that runs only after this call has returned, even with `asyncio.eager_task_factory`.

    The library creates all its tasks here. So a caller can always store the task and update its own state first.
    """
    loop = asyncio.get_running_loop()
    create = loop.create_task if group is None else group.create_task
    if loop.get_task_factory() is None:
        return create(work, name=name)
    is_eager = True

    # `eager_start=False` would be simpler, but uvloop 0.22 and some task factories reject that argument.
    async def later() -> Result:
        if is_eager:
            await asyncio.sleep(0)
        return await work

    task = create(later(), name=name)
    is_eager = False
    # If the task is cancelled before its start, Python would warn that `work` was never awaited.
    task.add_done_callback(lambda _: work.close())
    return task


def finished[Result](work: Coroutine[Any, Any, Result]) -> Result:
    """Runs a coroutine that blocks instead of suspending, and returns its result."""
    try:
        work.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    raise AssertionError("this coroutine needs an event loop")


class Background:
    """Keeps references to background tasks, logs their errors, and waits for them at shutdown."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[object]] = set()

    def start[Result](self, work: Coroutine[Any, Any, Result], name: str) -> asyncio.Task[Result]:
        task = start_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    async def wait(self, seconds: float) -> None:
        """Waits up to `seconds` for the current tasks."""
        if self._tasks:
            await asyncio.wait(tuple(self._tasks), timeout=seconds)

    def cancel(self) -> None:
        for task in tuple(self._tasks):
            task.cancel()

    def _on_done(self, task: asyncio.Task[object]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            return
        error = task.exception()
        if isinstance(error, MufakatError):
            logger.warning("%s: %s", task.get_name(), error)
        elif error is not None:
            logger.error("%s failed", task.get_name(), exc_info=error)


class Body:
    """Cancels the body of an `async with`, as `asyncio.timeout` does. Create it in the task that enters the block."""

    __slots__ = ("_cancelling", "_has_ended", "_is_stopped", "_task")

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None, "an `async with` runs in a task"
        self._task = task
        self._cancelling = task.cancelling()
        self._is_stopped = self._has_ended = False

    @property
    def is_current_task(self) -> bool:
        """True if the current task is the task that runs the body."""
        return self._task is asyncio.current_task()

    @property
    def is_cancelled(self) -> bool:
        """True if anyone has cancelled the task since the start of the body."""
        return self._task.cancelling() > self._cancelling

    def stop(self) -> None:
        """Cancels the body."""
        # The body itself may call `stop`. A direct `cancel` could then take effect at an await after the block.
        self._task.get_loop().call_soon(self._cancel)

    def _cancel(self) -> None:
        if not self._has_ended and not self._is_stopped:
            self._is_stopped = True
            self._task.cancel()

    def end(self, error: BaseException | None) -> bool:
        """Marks the end of the body. Must be called on exit, before the first await.

        Returns True if `error` is the cancellation from `stop`, and nobody else has cancelled the task. Always
        returns False if the caller is not the task that entered the block.
        """
        self._has_ended = True
        if not self._is_stopped:
            return False
        is_ours_alone = self._task.uncancel() <= self._cancelling
        return self.is_current_task and is_ours_alone and isinstance(error, asyncio.CancelledError)


def is_failure(error: BaseException) -> bool:
    """Returns True if a handler that ends with this error has failed. Other errors mean that the program stops."""
    if isinstance(error, Exception):
        return True
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_failure, error.exceptions))
    if isinstance(error, asyncio.CancelledError):
        # The handler has failed if only something that it awaited was cancelled.
        task = asyncio.current_task() if asyncio._get_running_loop() else None
        return task is None or not task.cancelling()
    is_clean_exit = isinstance(error, SystemExit) and error.code in (0, None)
    return not (is_clean_exit or isinstance(error, KeyboardInterrupt | GeneratorExit) or is_from_outside(error))


def on_loop_stopped(error: BaseException) -> None:
    """Marks an exit in a task. It stops the program, also if a handler has awaited that task."""
    setattr(error, _HAS_STOPPED_LOOP, True)


def is_from_outside(error: BaseException) -> bool:
    """Returns True if the error was raised by a signal handler, or has stopped an event loop."""
    return hasattr(error, _HAS_STOPPED_LOOP) or _is_from_signal_handler(error)


def _is_from_signal_handler(error: BaseException) -> bool:
    """Returns True if a signal handler has raised the error, as `lambda *_: sys.exit(143)` does.

    Python calls a signal handler in the middle of other code, and passes it the frame of that code.
    """
    for (interrupted, _), (frame, _) in pairwise(walk_tb(error.__traceback__)):
        names, rest, _, values = getargvalues(frame)
        more = values.get(rest or "")
        if any(each is interrupted for each in (*map(values.get, names), *(more if type(more) is tuple else ()))):
            return True
    return False
