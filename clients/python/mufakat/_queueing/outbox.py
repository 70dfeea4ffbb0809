"""Sends the members of a batch in the background and in order, with few requests.

One request is in flight at a time, and the members that arrive meanwhile share the next one. So no timer is needed,
and a member waits for at most one request.
"""

import asyncio
import logging
import os
from collections import deque
from collections.abc import Mapping
from typing import Any

import msgspec

from .._client.base import ClientBase
from .._runtime.tasks import start_task
from .._values.encoding import encode
from .._values.forms import BATCH_BYTES_MAX, BATCH_MAX
from ..errors import Unavailable
from .sending import enqueue

logger: logging.Logger = logging.getLogger("mufakat")


class Outbox:
    """After a failed request, each call raises its error. So a batch that lacks members cannot be closed."""

    def __init__(self, client: ClientBase) -> None:
        self._client = client
        #: The unsent messages, with their sizes.
        self._waiting: deque[tuple[Mapping[str, Any], int]] = deque()
        self._waiting_bytes = 0
        self._task: asyncio.Task[None] | None = None
        self._error: Exception | None = None
        self._process = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """True in a forked child. The parent would not wait for the messages of that child."""
        return self._process != os.getpid()

    async def put(self, body: Mapping[str, Any]) -> None:
        """Waits only if the unsent messages fill a request."""
        self._check()
        # The program may change the payload after this call.
        message = {**body, "payload": msgspec.Raw(encode(body["payload"]))}
        self._waiting.append((message, size := len(encode(message))))
        self._waiting_bytes += size
        if self._task is None or self._task.done():
            self._task = start_task(self._send_all(), name="mufakat sends the members of a batch")
        if len(self._waiting) >= BATCH_MAX or self._waiting_bytes >= BATCH_BYTES_MAX:
            await self.flush()

    async def flush(self) -> None:
        """Waits until all messages are stored. A cancellation ends only the wait."""
        self._check()
        while self._task is not None and not self._task.done():
            await asyncio.wait({self._task})
        self._check()

    def abandon(self) -> None:
        """Stops sending. A request in flight may still take effect."""
        if self._task is not None:
            self._task.cancel()

    def _check(self) -> None:
        if self.is_inherited:
            raise RuntimeError("A forked child cannot use this block. Send to `get_batch(name)`, with a `member`.")
        if self._error is not None:
            raise self._error
        if self._task is not None and self._task.cancelled():
            raise Unavailable("Members of the batch were not sent, because their task was cancelled.")

    async def _send_all(self) -> None:
        try:
            while self._waiting:
                answer = await enqueue(self._client, "queue.enq_batch", {"messages": self._take()}, None)
                if "warning" in answer:
                    logger.warning("members of a batch: %s", answer["warning"])
        except Exception as error:
            self._error = error

    def _take(self) -> list[Mapping[str, Any]]:
        taken: list[Mapping[str, Any]] = []
        room = BATCH_BYTES_MAX
        while self._waiting and len(taken) < BATCH_MAX and (not taken or self._waiting[0][1] <= room):
            message, size = self._waiting.popleft()
            taken.append(message)
            room -= size
            self._waiting_bytes -= size
        return taken
