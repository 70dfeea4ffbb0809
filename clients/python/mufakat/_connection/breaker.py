"""A circuit breaker for callers that have a fallback if a Raft group is down, such as `Cache.get_or_set`.

A call can be slow because it waits for another client, or because the group is down. A probe (a small extra request)
finds out which is the case:

    call ──response──> the group is available
      └──no response after `PROBE_AFTER_SECONDS`──> send a probe
            ├──probe succeeds──> the call keeps waiting
            └──probe fails──> all calls fail fast ──a later probe succeeds──> the group is available again

Probes use the same connection as calls, so they fail whenever calls would. During an outage, only probes are sent.
"""

import asyncio
import logging
from collections.abc import Coroutine, Mapping
from math import inf
from typing import Any

from .._runtime.clock import now_s
from .._runtime.tasks import start_task
from ..backoff import Backoff
from ..errors import MufakatError, OutcomeUnknown, Overloaded, Refused, Unavailable
from .blocking_pool import FirstAttempt
from .calls import Calls
from .link import Undo
from .waiters import Flag
from .websocket import CHECK_SECONDS

#: Timeout for a request that does not wait for other clients. It is under a second, but long enough for a restart
#: of the cache's leader: the new leader delays writes for 0.65 s, until the nodes' read leases have expired.
ANSWER_SECONDS = 0.85
#: Timeout per node. If one node hangs, enough time remains to try the next node.
NODE_TIMEOUT_SECONDS = 0.25
#: A call that has no response after this time triggers a probe.
PROBE_AFTER_SECONDS = 0.2
#: Delay between probes. It grows while probes fail, to limit the load: during an outage, every client is probing.
PROBE_BACKOFF = Backoff(first=PROBE_AFTER_SECONDS, factor=1.5, longest=2.0)

#: A timer that is this late shows that the event loop was blocked. Timeouts then say nothing about the group.
BLOCKED_SECONDS = 0.3
#: Interval of that timer, which runs while requests are pending.
TICK_SECONDS = 0.1

#: These error reasons count as an outage, because every request of this client would fail in the same way.
CLIENT_WIDE_REASONS = ("unauthenticated", "forbidden", "no_such_route")

#: Time before the client tries again to store a value that the cache has rejected.
REFUSED_SECONDS = 60.0
#: Maximum number of rejected keys that a client remembers.
REFUSED_MAX = 1_000


logger = logging.getLogger("mufakat")


class Breaker:
    """The circuit breaker of one Raft group.

    Args:
        name: the name of the group in log messages and errors.
        operation, body: the probe request.
    """

    def __init__(self, calls: Calls, name: str, operation: str, body: Mapping[str, Any]) -> None:
        self._calls = Calls(calls.nodes, min(ANSWER_SECONDS, calls.seconds))
        #: The longest wait for one node. A link notices a timeout only in its next check.
        self.attempt_seconds: float = min(NODE_TIMEOUT_SECONDS + CHECK_SECONDS, self._calls.seconds)
        self._name = name
        self._probe_request = operation, body
        self._available = Flag(is_set=True)
        #: One timeout per call that has waited over `PROBE_AFTER_SECONDS`. In an outage, they all expire at once.
        self._slow_calls: set[asyncio.Timeout] = set()
        self._probe_task: asyncio.Task[None] | None = None
        #: True while a probe is in flight.
        self._is_probe_pending = False
        #: Number of pending requests, and number of times that the event loop was blocked during a request.
        self._pending = self._blocks = 0
        self._is_ticking = False

    @property
    def is_available(self) -> bool:
        """True unless the latest probe or call has shown that the group is down."""
        return self._available.is_set

    @property
    def is_confirmed(self) -> bool:
        """True if the group is available and no probe is in flight."""
        return self.is_available and not self._is_probe_pending

    async def wait_available(self) -> None:
        await self._available.wait()

    async def ask(
        self,
        operation: str,
        body: Mapping[str, Any],
        *,
        changes: bool = True,
        key: str | None = None,
        undo: Undo | None = None,
        first: FirstAttempt | None = None,
    ) -> dict[str, Any]:
        """Like `Calls.ask`, but returns or fails within a second.

        Raises:
            Unavailable: the group is unavailable, and the request had no effect.
            MufakatError: see `Calls.ask`.
        """
        self._check()
        blocks = self._begin_request()
        if first is not None and now_s() - first.sent_s >= self.attempt_seconds + BLOCKED_SECONDS:
            # The process was paused during that attempt, for which no timer was running.
            self._blocks += 1
        try:
            return await self._calls.ask(
                operation, body, changes=changes, key=key, undo=undo, each=NODE_TIMEOUT_SECONDS, first=first
            )
        except MufakatError as error:
            if _is_outage(error) and not self._is_own_fault(error, blocks):
                self._on_outage(error)
            raise
        finally:
            self._pending -= 1

    async def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Runs a coroutine that may wait for other clients, and cancels it if the group becomes unavailable.

        Raises:
            Unavailable: the group was already unavailable, so `work` did not start.
            OutcomeUnknown: the group became unavailable, and `work` was cancelled.
            MufakatError: `work` raised this error.
        """
        if not self.is_available:
            work.close()
        self._check()
        try:
            async with asyncio.timeout(None) as waiting:
                timer = asyncio.get_running_loop().call_later(PROBE_AFTER_SECONDS, self._on_slow_call, waiting)
                try:
                    return await work
                finally:
                    timer.cancel()
                    self._slow_calls.discard(waiting)
        except TimeoutError:
            raise OutcomeUnknown(f"{self._name} became unavailable during the request.") from None
        except MufakatError as error:
            if _is_outage(error):
                self._on_outage(error)
            raise

    async def close(self) -> None:
        if self._probe_task is not None:
            self._probe_task.cancel()
            await asyncio.wait({self._probe_task})

    def _check(self) -> None:
        if not self.is_available:
            self._start_probing()
            raise Unavailable(f"{self._name} is unavailable.")

    def _begin_request(self) -> int:
        """Returns the argument `blocks` of `_is_own_fault`. The caller must decrement `_pending` at the end."""
        self._pending += 1
        if not self._is_ticking:
            self._tick(inf)
        return self._blocks

    def _tick(self, due_s: float) -> None:
        loop = asyncio.get_running_loop()
        self._blocks += loop.time() - due_s >= BLOCKED_SECONDS
        self._is_ticking = self._pending > 0
        if self._is_ticking:
            loop.call_later(TICK_SECONDS, self._tick, loop.time() + TICK_SECONDS)

    def _is_own_fault(self, error: MufakatError, blocks: int) -> bool:
        """Returns True if the request may have failed only because this process did not read the response in time."""
        return self._blocks != blocks and error.reason in ("", "outcome_unknown")

    def _on_slow_call(self, waiting: asyncio.Timeout) -> None:
        if self.is_available:
            self._slow_calls.add(waiting)
            self._start_probing()
        else:
            waiting.reschedule(0)

    def _start_probing(self) -> None:
        if self._probe_task is None or self._probe_task.done():
            self._probe_task = start_task(self._probe(), name=f"mufakat probe: {self._name}")

    async def _probe(self) -> None:
        """Sends probes for as long as a slow call is waiting or the group is unavailable."""
        attempt, was_blocked = 1, False
        while (self._slow_calls or not self.is_available) and not self._calls.nodes.is_closed:
            self._is_probe_pending = True
            blocks = self._begin_request()
            try:
                await self._send_probe()
                error = None
            except MufakatError as refused:
                if self._is_own_fault(refused, blocks) and not was_blocked:
                    was_blocked = True
                    continue
                error = refused if _is_outage(refused) else None
            finally:
                self._is_probe_pending = False
                self._pending -= 1
            was_blocked = False
            if error is None:
                self._on_probe_succeeded()
            else:
                self._on_outage(error)
            attempt = 1 if error is None else attempt + 1
            await asyncio.sleep(PROBE_BACKOFF.delay(attempt))

    async def _send_probe(self) -> None:
        operation, body = self._probe_request
        try:
            await self._calls.ask(operation, body, each=NODE_TIMEOUT_SECONDS)
        except Refused as error:
            if "prefixes" not in error.facts:
                raise
            # The access token forbids the probe's key, so the group was not tested. Retry with an allowed key prefix.
            key = error.facts["prefixes"][0] + body["key"]
            self._probe_request = operation, {**body, "key": key}
            await self._calls.ask(*self._probe_request, each=NODE_TIMEOUT_SECONDS)

    def _on_outage(self, error: MufakatError) -> None:
        if self.is_available:
            self._available.clear()
            # Replace the text of `OutcomeUnknown`. It describes one request, but this warning is about the group.
            why = "No node responded in time." if isinstance(error, OutcomeUnknown) else error
            logger.warning("%s is unavailable; continuing without it until it recovers: %s", self._name, why)
        slow, self._slow_calls = self._slow_calls, set()
        for waiting in slow:
            waiting.reschedule(0)
        self._start_probing()

    def _on_probe_succeeded(self) -> None:
        if not self.is_available:
            self._available.set()
            logger.warning("%s is available again", self._name)


def _is_outage(error: MufakatError) -> bool:
    """Returns True if the error means that the group is unusable, and not just that one request was rejected."""
    return isinstance(error, Unavailable | Overloaded | OutcomeUnknown) or _is_client_wide(error)


def _is_client_wide(error: MufakatError) -> bool:
    """Returns True if all requests of this client would get this error, and not only those for certain keys."""
    return error.reason in CLIENT_WIDE_REASONS and "prefixes" not in error.facts


class RejectedKeys:
    """Remembers the keys of values that the cache has rejected, for example as too large.

    Normally, one caller computes a missing value while the others wait. For a rejected key, each caller computes it.
    """

    def __init__(self) -> None:
        #: Maps each key to the time of the next allowed attempt.
        self._until_s: dict[str, float] = {}
        self._warnings: set[str] = set()

    def __contains__(self, name: str) -> bool:
        """Returns True if the key was rejected recently."""
        return name in self._until_s and now_s() < self._until_s.get(name, 0.0)

    def may_try(self, name: str) -> bool:
        """Returns True if the caller may try to store the key. A rejected key gets one try per `REFUSED_SECONDS`."""
        if name in self:
            return False
        if name in self._until_s:
            self._until_s[name] = now_s() + REFUSED_SECONDS
        return True

    def on_error(self, name: str, error: Exception) -> None:
        """Remembers the key if the error shows that the key or its value would be rejected every time."""
        if isinstance(error, MufakatError) and (not isinstance(error, Refused) or _is_client_wide(error)):
            return
        if name not in self._until_s:
            logger.warning("%r is not cached, so each caller computes it: %s", name, error)
        self._remember(name)

    def on_changed_type(self, name: str, error: Exception) -> None:
        """Like `on_error`, but warns only once for all keys of a function."""
        if str(error) not in self._warnings and len(self._warnings) < REFUSED_MAX:
            self._warnings.add(str(error))
            logger.warning("%s", error)
        self._remember(name)

    def _remember(self, name: str) -> None:
        if name not in self._until_s and len(self._until_s) >= REFUSED_MAX:
            del self._until_s[next(iter(self._until_s))]
        self._until_s[name] = now_s() + REFUSED_SECONDS

    def on_stored(self, name: str) -> None:
        if self._until_s.pop(name, None) is not None:
            logger.warning("%r is cached again", name)
