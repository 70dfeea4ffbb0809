"""Calls a function in a thread, and waits for that thread even after a cancellation."""

import asyncio
import logging
from collections.abc import Callable
from contextvars import copy_context
from functools import partial

from .awaiting import must_be_awaited
from .threads import Call

#: A cancelled call logs after this time that it still waits for its thread.
NOTICE_SECONDS = 2.0

logger: logging.Logger = logging.getLogger("mufakat")


@must_be_awaited
async def to_thread[**Arguments, Result](
    function: Callable[Arguments, Result], /, *args: Arguments.args, **options: Arguments.kwargs
) -> Result:
    """Like `asyncio.to_thread`, but a cancellation takes effect only when the function has ended.

    A thread cannot be stopped. So a job keeps its locks, its message and its place until then, also after its
    `timeout`. A function that still waits for a free thread is not started.

    Raises:
        asyncio.CancelledError: the caller was cancelled. The function's result is dropped, and its error is logged.
    """
    loop, call = asyncio.get_running_loop(), Call(partial(copy_context().run, function, *args, **options))
    loop.run_in_executor(None, call.run, lambda _: None).add_done_callback(lambda _: call.finish())
    try:
        await call.wait()
    except asyncio.CancelledError:
        if not call.withdraw():
            await _outlast(call, getattr(function, "__name__", "a function"))
        raise
    return call.result()


async def _outlast[Result](call: Call[Result], name: str) -> None:
    text = "the call of %s was cancelled, and waits for its thread to finish"
    notice = asyncio.get_running_loop().call_later(NOTICE_SECONDS, logger.warning, text, name)
    while True:
        try:
            await call.wait()
        except asyncio.CancelledError:
            continue
        break
    notice.cancel()
    try:
        call.result()
    except BaseException:
        logger.exception("%s has failed after its call was cancelled", name)
