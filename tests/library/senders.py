"""Runs a test of sends or jobs with both clients."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

import mufakat
import mufakat.sync
from tests.library.paths import InThreads
from tests.library.scripted import concurrently


class SyncSender(InThreads):
    """A sync client or queue with the asyncio interface."""

    def queue(self, name: str, **options: Any) -> SyncSender:
        return SyncSender(self.wrapped.queue(name, **options))

    def draft(self, payload: Any, **options: Any) -> mufakat.Draft:
        return self.wrapped.draft(payload, **options)


def connect_sync(addresses: str, **options: Any) -> SyncSender:
    return SyncSender(mufakat.sync.connect(addresses, **options))


#: Gives a test, or its fixtures, the argument `connect`.
both_clients = pytest.mark.parametrize("connect", [mufakat.connect, connect_sync], ids=["async", "sync"])


@asynccontextmanager
async def running(client, name, function, **options) -> AsyncIterator[None]:
    """Runs the function as a worker of either client, with one attempt, and closes the client afterwards."""
    try:
        if isinstance(client, SyncSender):
            client.wrapped.queue(name).worker(retry=mufakat.Backoff(max_attempts=1), **options)(function)
            working = client.wrapped.begin(lambda inner: inner.run())
            yield
            working.cancel()
        else:
            client.queue(name).worker(retry=mufakat.Backoff(max_attempts=1), **options)(function)
            async with concurrently(client.run()):
                yield
    finally:
        await client.close()
