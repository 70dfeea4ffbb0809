"""Runs a test of sends with both clients."""

from typing import Any

import pytest

import mufakat
import mufakat.sync
from tests.library.paths import InThreads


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
