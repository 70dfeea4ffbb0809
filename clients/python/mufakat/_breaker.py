"""A circuit breaker for callers that can work without a Raft group, such as `Cache.get_or_set`.

A slow call may be waiting for another client, or the group may be down. A probe (a small extra request) decides:

    call ──response──> the group is available
      └──no response after `LOOK_SECONDS`──> send a probe
            ├──probe succeeds──> the call keeps waiting
            └──probe fails──> all calls fail fast ──a later probe succeeds──> the group is available again

Probes use the same connection as calls, so they fail whenever calls would. Only probes are sent while the group is
unavailable.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Coroutine, Mapping
from typing import Any, TypeVar

from mufakat._calls import Calls, now_s
from mufakat._link import Undo
from mufakat.backoff import Backoff
from mufakat.errors import MufakatError, OutcomeUnknown, Overloaded, Refused, Unavailable

#: Timeout for a request that does not wait for other clients. It is under a second, but longer than a leader
#: restart: a new leader accepts no cache writes until the leases of the old leader have expired (0.65 s).
ANSWER_SECONDS = 0.85
#: Timeout per node. If one node hangs, enough time remains to try the next node.
ANSWER_EACH_SECONDS = 0.25
#: A call that has no response after this time triggers a probe.
LOOK_SECONDS = 0.2
#: Delay between probes. It grows while probes fail, because all clients of the cluster are then probing.
BETWEEN_LOOKS = Backoff(first=LOOK_SECONDS, factor=1.5, longest=2.0)

#: Error reasons that depend on the client or the node, and would therefore reject every request.
REFUSED_TO_ALL = ("unauthenticated", "forbidden", "no_such_route")

#: Time before the client tries again to store a value that the cache has rejected.
REFUSED_SECONDS = 60.0
#: Maximum number of rejected keys that a client remembers.
REFUSED_MAX = 1_000

Result = TypeVar("Result")

logger = logging.getLogger("mufakat")


class Breaker:
    """The circuit breaker of one Raft group.

    Args:
        name: the name of the group in log messages and errors.
        operation, body: the probe request.
    """

    def __init__(self, calls: Calls, name: str, operation: str, body: Mapping[str, Any]) -> None:
        self._calls = Calls(calls.nodes, min(ANSWER_SECONDS, calls.seconds))
        self._name = name
        self._look_for = operation, body
        self._helps = asyncio.Event()
        self._helps.set()
        #: Timeouts of the calls that have waited longer than `LOOK_SECONDS`.
        self._late: set[asyncio.Timeout] = set()
        self._looking: asyncio.Task[None] | None = None
        #: True while a probe is in flight.
        self._is_unsure = False

    @property
    def helps(self) -> bool:
        """True unless the latest probe or call has shown that the group is down."""
        return self._helps.is_set()

    @property
    def is_sure(self) -> bool:
        """True if the group is available and no probe is in flight."""
        return self.helps and not self._is_unsure

    async def wait_helps(self) -> None:
        await self._helps.wait()

    async def ask(
        self,
        operation: str,
        body: Mapping[str, Any],
        *,
        changes: bool = True,
        key: str | None = None,
        undo: Undo | None = None,
    ) -> dict[str, Any]:
        """Like `Calls.ask`, but returns or fails within a second.

        Raises:
            Unavailable: the group is unavailable, and the request had no effect.
            MufakatError: see `Calls.ask`.
        """
        self._check()
        try:
            return await self._calls.ask(
                operation, body, changes=changes, key=key, undo=undo, each=ANSWER_EACH_SECONDS
            )
        except MufakatError as error:
            if _is_trouble(error):
                self._on_trouble(error)
            raise

    async def run(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Runs a coroutine that may wait for other clients, and cancels it if the group becomes unavailable.

        Raises:
            Unavailable: the group was already unavailable, so `work` did not start.
            OutcomeUnknown: the group became unavailable, and `work` was cancelled.
            MufakatError: `work` raised this error.
        """
        if not self.helps:
            work.close()
        self._check()
        try:
            async with asyncio.timeout(None) as waiting:
                timer = asyncio.get_running_loop().call_later(LOOK_SECONDS, self._on_late, waiting)
                try:
                    return await work
                finally:
                    timer.cancel()
                    self._late.discard(waiting)
        except TimeoutError:
            raise OutcomeUnknown(f"{self._name} was asked, and cannot help now.") from None
        except MufakatError as error:
            if _is_trouble(error):
                self._on_trouble(error)
            raise

    async def close(self) -> None:
        """Stops probing."""
        if self._looking is not None:
            self._looking.cancel()
            await asyncio.wait({self._looking})

    def _check(self) -> None:
        """Raises `Unavailable` if the group is unavailable."""
        if not self.helps:
            self._begin_looking()
            raise Unavailable(f"{self._name} cannot help now.")

    def _on_late(self, waiting: asyncio.Timeout) -> None:
        if self.helps:
            self._late.add(waiting)
            self._begin_looking()
        else:
            waiting.reschedule(0)

    def _begin_looking(self) -> None:
        if self._looking is None or self._looking.done():
            self._looking = asyncio.create_task(self._look(), name=f"mufakat looks whether {self._name} helps")

    async def _look(self) -> None:
        """Sends probes for as long as a slow call is waiting or the group is unavailable."""
        operation, body = self._look_for
        attempt = 1
        while (self._late or not self.helps) and not self._calls.nodes.is_closed:
            self._is_unsure = True
            try:
                await self._calls.ask(operation, body, each=ANSWER_EACH_SECONDS)
                error = None
            except MufakatError as refused:
                error = refused if _is_trouble(refused) else None
            finally:
                self._is_unsure = False
            if error is None:
                self._on_answered()
            else:
                self._on_trouble(error)
            attempt = 1 if error is None else attempt + 1
            await asyncio.sleep(BETWEEN_LOOKS.delay(attempt))

    def _on_trouble(self, error: MufakatError) -> None:
        if self.helps:
            self._helps.clear()
            # The text of `OutcomeUnknown` is about the outcome of one request, which is irrelevant in this warning.
            why = "No node answers in time." if isinstance(error, OutcomeUnknown) else error
            logger.warning("%s cannot help, and this program goes on without it until it can: %s", self._name, why)
        late, self._late = self._late, set()
        for waiting in late:
            waiting.reschedule(0)
        self._begin_looking()

    def _on_answered(self) -> None:
        if not self.helps:
            self._helps.set()
            logger.warning("%s helps again", self._name)


def _is_trouble(error: MufakatError) -> bool:
    """Returns True if the error means that the group is unusable, and not just that one request was rejected."""
    return isinstance(error, Unavailable | Overloaded | OutcomeUnknown) or error.reason in REFUSED_TO_ALL


class RefusedValues:
    """Remembers the keys of values that the cache has rejected, for example as too large.

    Callers compute these values themselves and do not wait for each other.
    """

    def __init__(self) -> None:
        #: Maps each key to the time of the next allowed attempt.
        self._until_s: dict[str, float] = {}

    def __contains__(self, name: str) -> bool:
        """Returns True if the key was rejected recently."""
        return now_s() < self._until_s.get(name, 0.0)

    def may_try(self, name: str) -> bool:
        """Returns True if the holder of the fill lease or lock should try to store this key.

        A rejected key gets one attempt every `REFUSED_SECONDS`, even if many callers are waiting.
        """
        if name in self:
            return False
        if name in self._until_s:
            self._until_s[name] = now_s() + REFUSED_SECONDS
        return True

    def on_error(self, name: str, error: Exception) -> None:
        """Remembers the key if the error shows that the key or its value would be rejected every time."""
        if isinstance(error, MufakatError) and (
            not isinstance(error, Refused) or error.reason in REFUSED_TO_ALL
        ):
            return
        if name not in self._until_s:
            logger.warning("%r is not kept, and is computed for each caller: %s", name, error)
            if len(self._until_s) >= REFUSED_MAX:
                del self._until_s[next(iter(self._until_s))]
        self._until_s[name] = now_s() + REFUSED_SECONDS

    def on_kept(self, name: str) -> None:
        if self._until_s.pop(name, None) is not None:
            logger.warning("%r is kept again", name)
