"""The messages that a broker has passed to taskiq.

taskiq can only acknowledge a message. If a middleware raises an error, or if the worker stops before it starts a
task, taskiq drops the message without telling the broker. So this module observes the asyncio task that reads the
message's `data`, which is the first step of its processing.

taskiq also acknowledges a task whose result the backend has failed to store. The backend therefore reports that error
through `unsaved`, and the message becomes a dead letter. A redelivery would repeat finished work.
"""

import asyncio
import logging
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from weakref import WeakSet

from taskiq import AckableMessage

from ..._client.base import ClientBase
from ...messages import Message, reason_of
from ..shared import acknowledge

logger: logging.Logger = logging.getLogger("mufakat")

#: Why the current task has no stored result. taskiq reads a message, stores its result and acknowledges it in one
#: asyncio task.
unsaved: ContextVar[str | None] = ContextVar("unsaved", default=None)


class _Observed(AckableMessage):
    on_read: Callable[[], None]

    def __getattribute__(self, name: str) -> Any:
        if name == "data":
            self.on_read()
        return super().__getattribute__(name)


class Deliveries:
    """Calls `on_begun` with each message and the asyncio task that processes it."""

    def __init__(self, client: ClientBase, on_begun: Callable[[Message[Any], asyncio.Task[Any]], None]) -> None:
        self._client = client
        self._on_begun = on_begun
        self._unread: set[Message[Any]] = set()
        #: A task with a manual ack may forget its message. The message is then redelivered after its timeout.
        self._read: WeakSet[Message[Any]] = WeakSet()

    def ackable(self, message: Message[Any], data: bytes) -> AckableMessage:
        reader: asyncio.Task[Any] | None = None

        def on_read() -> None:
            nonlocal reader
            if message in self._unread:
                self._unread.remove(message)
                self._read.add(message)
                unsaved.set(None)
                if (reader := _current_task()) is not None:
                    reader.add_done_callback(on_reader_done)
                    self._on_begun(message, reader)

        def on_reader_done(task: asyncio.Task[Any]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                logger.error("taskiq failed on %r", message, exc_info=error)
                self._client.background.start(message.fail(reason_of(error)), f"mufakat requeues {message!r}")

        async def ack() -> None:
            self._unread.discard(message)
            if reader is not None:
                reader.remove_done_callback(on_reader_done)
            if (reason := unsaved.get()) is None:
                await acknowledge(message)
            else:
                unsaved.set(None)
                logger.error("%r becomes a dead letter: %s", message, reason)
                await message.reject(reason=reason)

        self._unread.add(message)
        return _Observed(data=data, ack=ack, on_read=on_read)

    async def give_back(self) -> None:
        """Requeues all unsettled messages."""
        messages, self._unread = (*self._unread, *self._read), set()
        await give_back(*(message for message in messages if not message.has_ended))


async def give_back(*messages: Message[Any]) -> None:
    # Ignore errors: a message that cannot be requeued now is redelivered after its visibility timeout.
    await asyncio.gather(*(message.give_back() for message in messages), return_exceptions=True)


def _current_task() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        # The caller is another thread.
        return None
