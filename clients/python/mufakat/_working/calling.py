"""Calls a worker function in the current task, thread or child process.

Whatever the function raises is the outcome of its job. So an exception that would stop the program is replaced here,
unless it comes from outside the job.
"""

import asyncio
import signal
import threading
from collections.abc import Callable, Iterable, Sequence
from inspect import isawaitable, iscoroutine
from types import AsyncGeneratorType, GeneratorType
from typing import Any

from .._client.hooks import Hook, around
from .._runtime.tasks import is_failure, is_from_outside
from ..holds import Hold
from ..messages import Message
from ..middleware import Middleware
from ..outcomes import Reject, Snooze
from .annotations import NOT_RUN

EXITED = "The job has called `sys.exit(0)`. To succeed, a job must return instead."


def call_hooks(middleware: Iterable[object]) -> list[Hook]:
    """Omits the methods that do nothing, so that their objects need not be sent to child processes."""
    found = (getattr(each, "around_call", None) for each in middleware)
    return [each for each in found if each and getattr(each, "__func__", None) is not Middleware.around_call]


def call_plain(function: Callable[[Any], Any], message: Message[Any], hooks: Sequence[Hook]) -> Any:
    """Returns the function's result. That is awaitable if a synchronous decorator hides an `async` function."""
    with around(hooks, message):
        try:
            result = function(message.payload)
        except BaseException as error:
            # A coroutine cannot pass on `StopIteration`. Nobody can cancel a plain function.
            if isinstance(error, StopIteration | asyncio.CancelledError) or _would_stop(error):
                raise _replacement(error) from error
            raise
        _check_has_run(result)
    # Record the success here, because a blocked event loop may not see it before the process ends.
    if not isawaitable(result):
        message.on_returned(result)
        message.has_succeeded = True
    return result


async def call_async(function: Callable[[Any], Any], message: Message[Any], hooks: Sequence[Hook]) -> None:
    task = asyncio.current_task()
    with around(hooks, message):
        try:
            result = await function(message.payload)
            # An async decorator may have returned the coroutine of its function, which has not run yet.
            while iscoroutine(result):
                result = await result
        except asyncio.CancelledError:
            raise
        except BaseException as error:
            # The garbage collector closes the coroutine of an abandoned task with `GeneratorExit`.
            if asyncio._get_running_loop() and asyncio.current_task() is task and _would_stop(error):
                raise _replacement(error) from error
            raise
        _check_has_run(result)
    message.on_returned(result)


def _would_stop(error: BaseException) -> bool:
    """Returns True if the error would stop the worker, although the job itself has raised it."""
    if isinstance(error, Exception) or is_from_outside(error):
        return False
    if isinstance(error, BaseExceptionGroup):
        return any(map(_would_stop, error.exceptions))
    if isinstance(error, KeyboardInterrupt):
        # Python's own handler of Ctrl-C leaves no frame in the traceback.
        is_main = threading.current_thread() is threading.main_thread()
        return not (is_main and signal.getsignal(signal.SIGINT) is signal.default_int_handler)
    return not is_failure(error)


def _replacement(error: BaseException) -> Exception:
    if isinstance(error, SystemExit):
        # The exit may have skipped a part of the work. A retry would repeat the other part, and exit again.
        return Reject(EXITED)
    return RuntimeError(f"The function raised {type(error).__name__}.")


def _check_has_run(result: Any) -> None:
    """Fails the attempt if its result shows that the function has not done what it was meant to do."""
    if result is None:
        return
    if isinstance(result, (Hold, Reject, Snooze)):
        raise TypeError(f"The worker has returned `{type(result).__name__}`, which has no effect. Raise it instead.")
    # A decorator or a lambda has hidden a generator function from the registration.
    if isinstance(result, (GeneratorType, AsyncGeneratorType)) and not isawaitable(result):
        raise TypeError(f"The worker has returned a generator. {NOT_RUN}")
