"""Runs the periodic checks of a replica within its Raft turns, about four times per second.

Waking up costs an idle process more than most checks do. Heartbeats wake it anyway, so a check needs no timer. A
message that a check sends shares its frame with the heartbeat or the reply.
"""

import asyncio
from collections.abc import Callable

from mufakat_server.common.system.runtime import settle

from ..errors import StateDropped

#: The first turn after this interval is the next pulse. The interval ends between two heartbeats, so that turn is
#: every fifth heartbeat despite jitter.
PULSE_MS = 225


class Pulse:
    def __init__(self) -> None:
        #: The node calls `run` in its first turn at or after this time. Lower it to get an earlier pulse.
        self.due_ms = 0
        #: Functions that are called at each pulse.
        self.listeners: list[Callable[[], None]] = []
        self._waiting: dict[asyncio.Future[None], Callable[[], object]] = {}

    def run(self, now_ms: int) -> None:
        """A check that needs the state is skipped while a snapshot replaces the state."""
        self.due_ms = now_ms + PULSE_MS
        for listener in self.listeners:
            try:
                listener()
            except StateDropped:
                continue
        for future, holds in self._waiting.items():
            try:
                if holds():
                    settle(future, None)
            except StateDropped:
                continue

    async def wait_until(self, holds: Callable[[], object]) -> None:
        future = asyncio.get_running_loop().create_future()
        self._waiting[future] = holds
        try:
            await future
        finally:
            del self._waiting[future]
