"""Renews the locks of one client. Locks that are due together share a request, so that many locks cost little."""

import asyncio
import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from .._connection.calls import Calls
from .._runtime.clock import now_s
from .._runtime.tasks import Background
from ..errors import MufakatError, Overloaded, Unavailable

#: How long a renewal waits for one node, as a fraction of the TTL. If that node hangs, time remains to try others.
ASKED_SHARE = 0.15
#: A request with this many keys takes no more locks. Even with the longest names, it stays far below a node's limits.
BATCH_KEYS = 250

logger: logging.Logger = logging.getLogger("mufakat")


class Hold(Protocol):
    key: str
    owner: str
    tokens: dict[str, int]

    @property
    def expires_in(self) -> float: ...

    def _on_renewal(self, sent_s: float, is_held: bool | None) -> None:
        """Receives the result of a request that was sent at `sent_s`. None means that the request has failed."""


@dataclass(slots=True)
class _Request:
    task: asyncio.Task[None]
    #: Number of holds that still need the response.
    needed_by: int


class Renewer:
    def __init__(self, calls: Calls, background: Background) -> None:
        self._calls = calls
        self._background = background
        #: The holds that have become due in this iteration of the event loop, with their TTLs.
        self._due: dict[Hold, float] = {}
        self._requests: dict[Hold, _Request] = {}

    def renew(self, hold: Hold, ttl: float) -> None:
        if not self._due:
            asyncio.get_running_loop().call_soon(self._send_due)
        self._due[hold] = ttl

    def remove(self, hold: Hold) -> None:
        """Ends the hold's renewal. A request that no hold needs is cancelled, because a closing client awaits it."""
        self._due.pop(hold, None)
        if (request := self._requests.pop(hold, None)) is not None:
            request.needed_by -= 1
            if not request.needed_by:
                request.task.cancel()

    def _send_due(self) -> None:
        by_ttl: dict[float, list[Hold]] = {}
        for hold, ttl in self._due.items():
            by_ttl.setdefault(ttl, []).append(hold)
        self._due.clear()
        for ttl, holds in by_ttl.items():
            first = keys = 0
            for end, hold in enumerate(holds, 1):
                keys += len(hold.tokens)
                if keys >= BATCH_KEYS or end == len(holds):
                    self._start(holds[first:end], ttl)
                    first, keys = end, 0

    def _start(self, holds: Sequence[Hold], ttl: float) -> None:
        task = self._background.start(self._renew(holds, ttl), f"mufakat renews {holds[0].key}")
        self._requests.update(dict.fromkeys(holds, _Request(task, len(holds))))

    async def _renew(self, holds: Sequence[Hold], ttl: float) -> None:
        sent_s = now_s()
        results: Sequence[bool | None] = [None] * len(holds)
        try:
            results = await self._ask(holds, ttl)
        except MufakatError as error:
            needed = [hold for hold in holds if hold in self._requests]
            if len(holds) > 1 and not isinstance(error, Unavailable | Overloaded):
                # The token may no longer use one of the keys. That must not end the other locks.
                for hold in needed:
                    self._start([hold], ttl)
                return
            _warn(needed, error)
        for hold, is_held in zip(holds, results, strict=True):
            if self._requests.pop(hold, None) is not None:
                hold._on_renewal(sent_s, is_held)

    async def _ask(self, holds: Sequence[Hold], ttl: float) -> list[bool]:
        """Returns for each hold whether all its keys were renewed."""

        async def ask(operation: str, fields: dict[str, Any]) -> dict[str, Any]:
            return await self._calls.ask(operation, {**fields, "ttl": ttl}, changes=False, each=ttl * ASKED_SHARE)

        locks = [
            {"key": key, "client_id": hold.owner, "token": token}
            for hold in holds
            for key, token in hold.tokens.items()
        ]
        if len(locks) == 1:
            return [bool((await ask("lock.renew", locks[0]))["ok"])]
        if len(holds) == 1:
            return [all(each["ok"] for each in await asyncio.gather(*(ask("lock.renew", each) for each in locks)))]
        renewed = iter((await ask("lock.renew_many", {"locks": locks}))["renewed"])
        return [all([next(renewed) for _ in hold.tokens]) for hold in holds]


def _warn(holds: Sequence[Hold], error: MufakatError) -> None:
    if holds:
        first = min(holds, key=lambda hold: hold.expires_in)
        others = f" (the first of {len(holds)} locks)" if len(holds) > 1 else ""
        logger.warning(
            "cannot renew the lock %r, which expires in %.1f s%s: %s", first.key, first.expires_in, others, error
        )
