"""Checks between renewals that the cluster still knows the locks of a client.

A group that was restored, recovered or created again lacks the locks that were granted after some point. It grants
them to other owners at once, and the next renewal may be hours away. Tokens rise with each grant, so the hold with
the highest token is missing if any hold is. One request therefore covers all holds that were confirmed before.
"""

import asyncio
from typing import Protocol

from .._runtime.tasks import Background
from ..errors import MufakatError, Unavailable

#: Interval of the checks. Plain HTTP and a host without power do not report a lost connection.
CHECK_SECONDS = 5.0
#: Delay of a check after a lost connection, and during an outage.
RECHECK_SECONDS = 0.5
#: Maximum number of concurrent checks. Thousands would delay the renewals, which share their connection.
CONCURRENT_MAX = 100


class Hold(Protocol):
    token: int

    async def _validate(self) -> bool:
        """Returns True if the cluster knows this hold. Otherwise the hold ends. Raises `MufakatError`."""


class HoldChecker:
    def __init__(self, background: Background) -> None:
        self._background = background
        #: The current holds. The value is True if a check has confirmed the hold.
        self._holds: dict[Hold, bool] = {}
        #: The timer outlives the holds, so that a series of short holds shares it.
        self._timer: asyncio.TimerHandle | None = None
        self._checking: asyncio.Task[None] | None = None

    def add(self, hold: Hold) -> None:
        self._holds[hold] = False
        if self._timer is None:
            self.check_within(CHECK_SECONDS)

    def remove(self, hold: Hold) -> None:
        self._holds.pop(hold, None)
        if not self._holds and self._checking is not None:
            self._checking.cancel()

    def check_within(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        if self._timer is not None:
            if self._timer.when() <= loop.time() + seconds:
                return
            self._timer.cancel()
        self._timer = loop.call_later(seconds, self._on_due)

    def _on_due(self) -> None:
        self._timer = None
        if self._holds:
            self.check_within(CHECK_SECONDS)
            if self._checking is None or self._checking.done():
                self._checking = self._background.start(self._check(), "mufakat checks its locks")

    async def _check(self) -> None:
        # A new hold proves nothing about the others, because the restored group may have granted it.
        new = [hold for hold, is_confirmed in self._holds.items() if not is_confirmed]
        confirmed = (hold for hold, is_confirmed in self._holds.items() if is_confirmed)
        first = max(confirmed, key=lambda hold: hold.token, default=None) or new.pop()
        # During an outage, only this request is retried.
        if await self._confirm(first):
            await self._confirm_all(new)
        elif first not in self._holds:
            self._holds = dict.fromkeys(self._holds, False)
            await self._confirm_all(list(self._holds))

    async def _confirm_all(self, holds: list[Hold]) -> None:
        for first in range(0, len(holds), CONCURRENT_MAX):
            batch = [hold for hold in holds[first : first + CONCURRENT_MAX] if hold in self._holds]
            await asyncio.gather(*map(self._confirm, batch))

    async def _confirm(self, hold: Hold) -> bool:
        try:
            is_held = await hold._validate()
        except MufakatError as error:
            # Renewals report errors, and the TTL ends a hold that cannot be renewed.
            if isinstance(error, Unavailable):
                self.check_within(RECHECK_SECONDS)
            return False
        if is_held and hold in self._holds:
            self._holds[hold] = True
        return is_held
