"""One call of an application, however its nodes fare: asked under one key, of as many nodes as it takes.

    asked ──200──> answered
     │ ^── 503, refused connection: not done; 504, lost connection: perhaps done, asked again under the same key
     │ ^── 429: not done, after as long as the node says
     ├──another status──> its error
     └──the time is over──> OutcomeUnknown where it may have been done, else Unavailable or Overloaded

The rule of the file: an answer of the cluster goes by its status and its reason, as docs/clients.md has them.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from itertools import count
from secrets import token_hex
from typing import Any

from mufakat._link import Answer, NodeLost, Undo, Unreachable
from mufakat._nodes import Link, Nodes
from mufakat.backoff import BETWEEN_CALLS
from mufakat.errors import MufakatError, OutcomeUnknown, Overloaded, Unavailable, error_of

#: A node answers within 1.8 s, and what the request lets it wait. One that takes so much longer is asked no more.
ANSWER_SECONDS = 3.0
#: Pause after no node could be told something, in the time that a call may take.
SAID_AGAIN_SECONDS = 1.0
#: What is left of a wait that is over. None at all would make another request of it, under the same key.
WAIT_SECONDS_MIN = 0.001
#: Operations that accept a shorter `wait` under the same idempotency key. All others are retried with the same body:
#: the cluster would refuse a changed one with `idempotency_key_reused`.
WAIT_MAY_CHANGE = frozenset({"queue.deq", "queue.pop", "cache.get", "cache.read"})

#: Of Linux, and of macOS, where CLOCK_MONOTONIC may step back.
_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC_RAW", None))


def now_s() -> float:
    """Seconds that pass also while this machine is suspended, which an event loop's do not on every system."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)


@dataclass(slots=True)
class Try:
    """How a call stands between two tries."""

    #: Why there is no answer yet.
    error: MufakatError
    #: It may have been done.
    is_unknown: bool = False
    #: Seconds that the cluster asks to wait.
    pause_s: float = 0.0


class Calls:
    """Asks the cluster for whatever the library does.

    Args:
        seconds: how long a call may take, beyond what it lets the cluster wait.
    """

    def __init__(self, nodes: Nodes, seconds: float) -> None:
        self.nodes = nodes
        self.seconds = seconds
        #: Calls that have not ended, and who waits until none has not.
        self._under_way = 0
        self._has_ended: asyncio.Event | None = None
        self._keys = map((token_hex(8) + "-%d").__mod__, count())

    async def ask(
        self,
        operation: str,
        body: Mapping[str, Any],
        *,
        changes: bool = True,
        wait: float = 0.0,
        key: str | None = None,
        undo: Undo | None = None,
        each: float = ANSWER_SECONDS,
    ) -> dict[str, Any]:
        """The answer to an operation, whose `ok` may be false.

        Args:
            changes: whether it changes something, and so takes a key.
            wait: how long the request lets the cluster wait.
            key: instead of one that is made for this call.
            undo: see `WebSocketLink.ask`.
            each: how long one node may take beyond `wait`; then the next one is asked.

        Raises:
            MufakatError: see `errors`; not `LockTimeout` nor `LockLost`.
        """
        if changes and key is None:
            key = next(self._keys)
        group = operation.partition(".")[0]
        until_s = asyncio.get_running_loop().time() + wait + self.seconds
        tried: Try | None = None
        link = self.nodes.chosen(group)
        self._under_way += 1
        try:
            if link is not None and (undo is None or each < self.seconds):
                # Nearly every call ends here. What has to be undone must not end here late.
                found = await self._try(group, link, operation, body, key, wait + min(each, self.seconds), undo)
                if not isinstance(found, Try):
                    return found
                tried = found
            return await self._ask_on(operation, body, group, wait, key, undo, each, tried, until_s)
        finally:
            self._under_way -= 1
            if self._has_ended is not None and not self._under_way:
                self._has_ended.set()

    async def ask_until_answered(
        self,
        operation: str,
        body: Mapping[str, Any],
        *,
        key: str | None = None,
        ready: Callable[[], Awaitable[object]] | None = None,
    ) -> dict[str, Any]:
        """The answer, however long it takes; an empty one where the client was closed before. All tries have one key,
        so it is done once.

        Args:
            ready: what is waited for before each try.

        Raises:
            MufakatError: the cluster refuses it.
        """
        key = next(self._keys) if key is None else key
        while not self.nodes.is_closed:
            if ready is not None:
                await ready()
            try:
                return await self.ask(operation, body, key=key)
            except (Unavailable, Overloaded, OutcomeUnknown):
                await asyncio.sleep(SAID_AGAIN_SECONDS)
        return {}

    async def wait_end(self) -> None:
        """Return once no call is under way."""
        if self._under_way:
            self._has_ended = asyncio.Event()
            await self._has_ended.wait()

    async def _ask_on(
        self,
        operation: str,
        body: Mapping[str, Any],
        group: str,
        wait: float,
        key: str | None,
        undo: Undo | None,
        each: float,
        tried: Try | None,
        until_s: float,
    ) -> dict[str, Any]:
        """Ask until there is an answer, or the time is over: then what is under way is withdrawn."""
        loop = asyncio.get_running_loop()
        is_unknown = is_asked = False
        try:
            async with asyncio.timeout_at(until_s):
                for attempt in count(1):
                    if tried is not None:
                        is_unknown |= tried.is_unknown
                        left_s = until_s - loop.time()
                        # A pause is no reason to give up before the time is over.
                        pause_s = max(min(BETWEEN_CALLS.delay(attempt), left_s / 2), tried.pause_s)
                        if self.nodes.is_closed or left_s < BETWEEN_CALLS.first or pause_s >= left_s:
                            break
                        await asyncio.sleep(pause_s)
                    try:
                        link = self.nodes.chosen(group) or await self.nodes.find(group)
                    except Unreachable as error:
                        tried = Try(Unavailable(f"No node of `{group}` can be reached ({error})."))
                        continue
                    if wait and tried is not None and (key is None or operation in WAIT_MAY_CHANGE):
                        # The loss of a node must not make the wait longer.
                        wait = max(until_s - self.seconds - loop.time(), WAIT_SECONDS_MIN)
                        body = {**body, "wait": wait}
                    is_asked = True
                    found = await self._try(group, link, operation, body, key, wait + each, undo)
                    if not isinstance(found, Try):
                        return found
                    tried, is_asked = found, False
        except TimeoutError:
            is_unknown |= is_asked
        if is_unknown and key is not None:
            raise OutcomeUnknown(
                f"`{operation}` was asked, and no node can say what became of it: it may be done, or may be yet. "
                "Look before you do it again.",
                reason="outcome_unknown",
            )
        if tried is None:
            raise Unavailable(f"No node of `{group}` can be reached (no answer in time).")
        raise tried.error

    async def _try(
        self,
        group: str,
        link: Link,
        operation: str,
        body: Mapping[str, Any],
        key: str | None,
        seconds: float,
        undo: Undo | None,
    ) -> dict[str, Any] | Try:
        """Ask one node: the answer, or why there is none yet. Raises: MufakatError: it is final."""
        try:
            answer = await link.ask(operation, body, key, seconds, undo)
        except NodeLost as lost:
            return self.on_lost(group, link, lost)
        return answer.body if answer.status == 200 else self.judge(group, link, answer)

    def on_lost(self, group: str, link: Link, lost: NodeLost) -> Try:
        self.nodes.leave(group, link)
        return Try(Unavailable(f"A node was lost ({lost})."), is_unknown=True)

    def judge(self, group: str, link: Link, answer: Answer) -> Try:
        """What to do about an answer that is none yet.

        Raises:
            MufakatError: it is final.
        """
        status, body = answer
        if status in (408, 429):
            pause_s = float(body.get("retry_after_s", 1))
            return Try(error_of(body), pause_s=pause_s)
        if status in (499, 500, 503, 504):
            self.nodes.leave(group, link)
            return Try(Unavailable(body["detail"], reason=body["reason"]), is_unknown=status != 503)
        site = {group: body.get("addresses", ())}
        if status == 404 and body.get("group") == group and self.nodes.learn(link, site):
            # Where no other node can be reached, this one is asked again, and its answer is the last.
            known = ", ".join(site[group])
            return Try(Unavailable(f"No node of `{group}` can be reached ({known})."))
        raise error_of(body)

