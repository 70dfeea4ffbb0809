"""Runs the jobs of one worker in this process: an `async` function in the job's task, and another one in a thread."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from typing import Any

from .._client.base import ClientBase
from .._runtime.threads import Call, Threads
from ..messages import Consumer, Message
from .calling import call_async, call_hooks, call_plain
from .handler import Handler
from .time_limit import TimeLimit

#: A stopping worker logs that it waits for a thread after this time.
WAIT_NOTICE_SECONDS = 2.0

logger: logging.Logger = logging.getLogger("mufakat")


class LocalCaller:
    def __init__(self, client: ClientBase, handler: Handler, threads: Threads) -> None:
        self._client = client
        self._handler = handler
        self._threads = threads
        self._hooks = call_hooks(client.middleware)
        self._is_async = iscoroutinefunction(handler.function)

    async def serve(self, consumer: Consumer) -> None:
        """Tasks and threads are always ready for all messages of the consumer."""

    def close(self) -> None:
        self._threads.close()

    async def call(self, message: Message[Any]) -> None:
        function, hooks, timeout = self._handler.function, self._hooks, self._handler.timeout
        limit = None if timeout is None else TimeLimit(float(timeout), self._handler.name, message)
        if not self._is_async:
            if limit is None:
                result = await self._call_in_thread(function, message)
            else:
                with limit.watching(function) as watched:
                    result = await self._call_in_thread(watched, message)
            if not isawaitable(result):
                return
            _repeat_cancellation()
            function, hooks = lambda _: result, []
        if limit is None:
            await call_async(function, message, hooks)
        else:
            async with limit.cancelling():
                await call_async(function, message, hooks)

    async def _call_in_thread(self, function: Callable[..., Any], message: Message[Any]) -> Any:
        """Runs the function in a thread and returns its result.

        If the calling task is cancelled while the function runs, this method keeps waiting for the thread. That is
        safe, because the task handles only one message and then ends. A second cancellation ends the waiting.
        """
        call = self._threads.call(partial(copy_context().run, call_plain, function, message, self._hooks))
        try:
            await call.wait()
        except asyncio.CancelledError:
            if call.withdraw():
                raise
            await self._outlast_cancellation(call, message)
        return call.result()

    async def _outlast_cancellation(self, call: Call[Any], message: Message[Any]) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine always runs in a task"
        text = "%s is stopping, and waits for its thread to finish"
        notice = task.get_loop().call_later(WAIT_NOTICE_SECONDS, logger.warning, text, self._handler.name)
        try:
            # The loss of the message cancels the task too, but is no second request to stop. A closed client cannot
            # send an ack.
            while task.cancelling() - message.lost < 2 and not self._client.calls.nodes.is_closed:
                with suppress(asyncio.CancelledError):
                    await call.wait()
                    return
        finally:
            notice.cancel()
        raise asyncio.CancelledError


def _repeat_cancellation() -> None:
    """A thread has returned a coroutine, because the function is async but has a synchronous decorator. If
    `_call_in_thread` has ignored a cancellation, it must now stop that coroutine."""
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        task.cancel()
