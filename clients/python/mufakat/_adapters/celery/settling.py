"""Passes the acks, nacks and rejects of one channel to the client's thread, in batches.

Celery settles one message at a time. Sent one by one, nearly each would get its own log entry and its own fsync.
So the settlements that arise during a request wait for its response, and then share a frame.
"""

import asyncio
from _thread import RLock
from collections.abc import Coroutine
from concurrent.futures import Future
from functools import partial
from typing import Any

import mufakat

from ... import sync

#: A settlement waits at most this long for the previous batch. If the worker dies meanwhile, the task runs again.
DELAY_SECONDS_MAX = 0.005

Batch = list[Coroutine[Any, Any, object]]


class Settler:
    def __init__(self, site: sync.Client) -> None:
        self._site = site
        #: The batches that the cluster has not confirmed yet. The client's thread removes them, so iterate a copy.
        self.pending: set[Future[None]] = set()
        #: The batch that still takes settlements.
        self._open: tuple[Future[None], Batch] | None = None
        #: gevent does not replace this class, so the lock works between a greenlet and the client's thread.
        self._lock = RLock()
        #: The requests of the latest batch. Only the client's thread uses them.
        self._sent: list[asyncio.Task[object]] = []

    def add(self, end: Coroutine[Any, Any, object]) -> Future[None]:
        """Returns the future of the settlement's batch. The request continues if the caller stops waiting."""
        with self._lock:
            if self._open is not None and not self._open[0].done():
                self._open[1].append(end)
                return self._open[0]
            batch = [end]
            ending = self._site.begin(partial(self._send, batch))
            self._open = ending, batch
            self.pending.add(ending)
        ending.add_done_callback(self.pending.discard)
        return ending

    async def _send(self, batch: Batch, client: mufakat.Client) -> None:
        if unanswered := [task for task in self._sent if not task.done()]:
            await asyncio.wait(unanswered, timeout=DELAY_SECONDS_MAX)
        with self._lock:
            self._open = None
        self._sent = [client.background.start(end, "mufakat settles a message") for end in batch]
        await asyncio.wait(self._sent)
