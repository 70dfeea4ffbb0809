"""The messages that a broker has passed to taskiq.

taskiq can only acknowledge a message. If a middleware raises an error, or if the worker stops before it starts a
task, taskiq drops the message without telling the broker. So this module settles a message when its ack function is
garbage-collected.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from weakref import finalize

from .._adapters import acknowledge
from .._client_base import ClientBase
from ..messages import Message

#: A dropped message is settled after this time. A stopping worker may drop a message just before it stops listening.
DROPPED_SECONDS = 0.1
DROPPED_REASON = "taskiq dropped the task without acknowledging it; see the log of the worker"


class Deliveries:
    """The unsettled messages of one call of `listen`."""

    def __init__(self, client: ClientBase) -> None:
        self._client = client
        self._loop = asyncio.get_running_loop()
        self._unsettled: dict[Message[Any], None] = {}
        self.is_listening = True

    def ack_function(self, message: Message[Any]) -> Callable[[], Awaitable[None]]:
        async def ack() -> None:
            self._unsettled.pop(message, None)
            await acknowledge(message)

        self._unsettled[message] = None
        finalize(ack, self._on_collected, message).atexit = False
        return ack

    async def give_back(self) -> None:
        """Requeues all unsettled messages."""
        messages, self._unsettled = self._unsettled, {}
        await give_back(*messages)

    def _on_collected(self, message: Message[Any]) -> None:
        # The garbage collector may run in any thread. RuntimeError means that the event loop is closed.
        if message in self._unsettled:
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._loop.call_later, DROPPED_SECONDS, self._on_dropped, message)

    def _on_dropped(self, message: Message[Any]) -> None:
        if message in self._unsettled:
            del self._unsettled[message]
            end = message.fail(DROPPED_REASON) if self.is_listening else message.give_back()
            self._client.background.start(end, f"mufakat requeues {message!r}")


async def give_back(*messages: Message[Any]) -> None:
    # Ignore errors: a message that cannot be requeued now is redelivered after its visibility timeout.
    await asyncio.gather(*(message.give_back() for message in messages), return_exceptions=True)
