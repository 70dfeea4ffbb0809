"""Sends the latest progress of a job, at a limited rate."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import msgspec

from .._runtime.tasks import Background
from .._values.encoding import encode
from .._values.forms import as_stored
from ..errors import MufakatError, Refused

#: Maximum size of a progress that the cluster supports, as JSON.
PROGRESS_BYTES_MAX = 4 << 10
#: Minimum time between two requests for one job.
PAUSE_SECONDS = 0.25

logger: logging.Logger = logging.getLogger("mufakat")


def encoded_progress(value: Any) -> msgspec.Raw:
    data = encode(as_stored(value))
    if len(data) > PROGRESS_BYTES_MAX:
        raise ValueError(f"The progress has {len(data):,} bytes of JSON, but the limit is {PROGRESS_BYTES_MAX:,}.")
    return msgspec.Raw(data)


class ProgressReports:
    """The reports of one delivery. It keeps no reference to the message while it has nothing to send."""

    def __init__(self, loop: asyncio.AbstractEventLoop, background: Background) -> None:
        self._loop = loop
        self._background = background
        self._latest = msgspec.Raw()
        #: True if `_latest` must still be sent. It needs no lock: the task resets it before it reads the value.
        self._is_due = False
        self._task: asyncio.Task[None] | None = None

    def report(self, progress: msgspec.Raw, send: Callable[[msgspec.Raw], Awaitable[None]]) -> None:
        """Any thread may call this method."""
        self._latest = progress
        if not self._is_due:
            self._is_due = True
            # RuntimeError means that the event loop is closed.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._start, send)

    def _start(self, send: Callable[[msgspec.Raw], Awaitable[None]]) -> None:
        if self._task is None or self._task.done():
            self._task = self._background.start(self._send_all(send), "mufakat reports the progress of a job")

    async def _send_all(self, send: Callable[[msgspec.Raw], Awaitable[None]]) -> None:
        while self._is_due:
            self._is_due = False
            try:
                await send(self._latest)
            except Refused as error:
                logger.warning("the progress of a job was not stored: %s", error)
                # Later reports would be refused too. While this is set, none of them starts a task.
                self._is_due = True
                return
            except MufakatError:
                self._is_due = True
            await asyncio.sleep(PAUSE_SECONDS)
