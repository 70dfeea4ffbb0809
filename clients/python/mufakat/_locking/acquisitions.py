"""Ends the lock requests of a closing client. A later grant would stay held, because nothing could release it."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from .._runtime.tasks import Body
from ..errors import Unavailable

CLOSED = "The client was closed."


class Acquisitions:
    """The acquisitions that are in progress. A cancelled one releases the lock that it may have been granted."""

    def __init__(self) -> None:
        self._running: dict[Body, None] = {}
        #: Exists once the client closes, and is set when the last acquisition has ended.
        self._ended: asyncio.Event | None = None

    @contextmanager
    def running(self) -> Iterator[None]:
        """Encloses one acquisition. Raises `Unavailable` if the client closes before it has succeeded."""
        if self._ended is not None:
            raise Unavailable(CLOSED)
        body = Body()
        self._running[body] = None
        try:
            yield
        except BaseException as error:
            if body.end(error):
                raise Unavailable(CLOSED) from None
            raise
        else:
            body.end(None)
        finally:
            del self._running[body]
            if self._ended is not None and not self._running:
                self._ended.set()

    async def close(self) -> None:
        """Cancels the acquisitions and waits for their end. Those that still succeed are then held locks."""
        self._ended = self._ended or asyncio.Event()
        for body in self._running:
            body.stop()
        if self._running:
            await self._ended.wait()
