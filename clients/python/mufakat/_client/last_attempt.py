"""Makes `max_attempts` hold for a message that crashes its worker.

A delivery count above `max_attempts` does not prove that a message has run. Its deliveries may have been lost in
transit, or another message may have crashed the process. So the worker *marks* the last attempt in the cluster just
before it starts. If a marked delivery reaches its visibility timeout, the message becomes a dead letter.

A message is marked only while it runs alone, because a crash then has no other possible cause. Messages that crash
together become suspects, and then run alone (see `isolation.py`).
"""

import asyncio
from contextlib import suppress
from typing import Protocol

from ..errors import MufakatError


class Markable(Protocol):
    """A delivered message."""

    async def renew(self, *, last_attempt: bool | None = None) -> None: ...


class LastAttempt:
    """Tracks the marked message of one client."""

    def __init__(self) -> None:
        self._marked: Markable | None = None
        self._changing = asyncio.Lock()

    async def before_start(self, message: Markable, *, marks: bool) -> None:
        """Removes the mark of the message that ran alone until now. If `marks` is true, marks the new message."""
        if self._marked is None and not marks:
            return
        async with self._changing:
            # Ignore errors, because the message can run without a mark. The queue's `max_deliveries` still applies.
            if self._marked is not None:
                with suppress(MufakatError):
                    await self._marked.renew(last_attempt=False)
            self._marked = message if marks else None
            if marks:
                with suppress(MufakatError):
                    await message.renew(last_attempt=True)

    def after_end(self, message: Markable) -> None:
        if self._marked is message:
            self._marked = None
