"""Implements `Cache.get_or_set`: on a cache miss, one caller computes the value while the others wait.

The cluster chooses that caller by granting it the fill lease, the right to store a value for the missing key.

    read ──hit──> return the value
     │ ^──wait── another caller has the lease
     ├──lease granted──> compute ──put with the lease──> all callers get the value
     │                      └──failed or rejected──> the next caller gets the lease
     └──cache unavailable, or the fills keep failing──> compute for this caller only

A *fill* is one computation under a lease. A caller waits for at most two fills, so its wait does not grow with the
number of callers. It waits only briefly for the second, unless the first was cancelled or its process died.

A value is stored only with a valid lease, and invalidating the key ends the lease. So a value that was computed
from old data is rejected.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, cast

import msgspec

from .._client.base import ClientBase
from .._connection.blocking_pool import FirstAttempt
from .._connection.breaker import ANSWER_SECONDS
from .._runtime.clock import now_s
from ..errors import MufakatError, OutcomeUnknown, Unavailable, VersionMismatch
from ..locks import DRIFT_SHARE
from .cached_call import CachedCall
from .renewing import LEASE_SECONDS, Renewal
from .results import NotRestorable
from .unused_leases import UnusedLeases

#: The longest fill lease that the cluster grants, and the longest time for which a lease is renewed.
LEASE_SECONDS_MAX = 300.0
#: Duration of one long poll for a value that another caller is computing.
WAIT_SECONDS = 10.0
#: After this many fills without a value, including its own, a caller stops using the cache.
FAILED_FILLS_MAX = 2
#: How long a caller waits for the second fill. A function that has just failed will probably fail again.
PATIENCE_SECONDS = 3.0
#: A caller deletes at most this many values of the wrong type, and repeats at most this many reads that timed out
#: because its own event loop was blocked.
REPEATS_MAX = 3
#: A call that ends this long after its deadline was delayed by a blocked event loop.
LATE_SECONDS = 0.05
#: A larger value is stored only with `required=True`. Reading it could take so long that it would look like an
#: outage, and then all keys would bypass the cache.
OPTIONAL_BYTES_MAX = 4 << 20


logger: logging.Logger = logging.getLogger("mufakat")


@dataclass(frozen=True, slots=True)
class Hit:
    """A cache hit. The value may be None."""

    value: Any
    version: int


def uses_cache(client: ClientBase, call: CachedCall) -> bool:
    return call.is_required or (client.cache_breaker.is_available and call.name not in client.refused_values)


def new_read(client: ClientBase, call: CachedCall, wait: float = 0.0) -> tuple[dict[str, Any], str]:
    """Returns the body and the idempotency key of a request for the value or its fill lease."""
    # The suffix makes the cluster remember a change of the source key during the computation.
    key = next(client.unbound_calls.keys) + ("" if call.source is None else call.source.announcement)
    return {"key": call.name, "wait": wait, "lease_ttl": call.lease or LEASE_SECONDS}, key


class Filling[Value]:
    """Runs one `CachedCall`. `load` computes the value. `first` is a `new_read` that the caller has already sent."""

    def __init__(
        self,
        client: ClientBase,
        call: CachedCall,
        load: Callable[[], Awaitable[Value]],
        first: FirstAttempt | None = None,
    ) -> None:
        self._first = first
        self._client = client
        # Read `calls` before `cache_breaker`. In a new event loop, reading `calls` creates a new circuit breaker.
        self._calls = client.calls
        self._breaker = client.cache_breaker
        self._call = call
        self._unused = UnusedLeases(client, call)
        self._name = call.name
        self._load = load
        self._is_required = call.is_required
        self._source = call.source
        self._failed_fills = self._repeats = 0
        #: The fill of another caller that this caller waits for, and the time at which it stops waiting.
        self._awaited: int | None = None
        self._until_s = now_s() + call.wait_max_s

    async def value(self) -> Value:
        """Returns the cached or computed value. `Cache.get_or_set` lists the errors."""
        #: A result of this call that was not stored, because the key changed during the computation.
        rejected: list[Value] = []
        while (found := await self._find()) is not None:
            if isinstance(found, Hit):
                with suppress(msgspec.ValidationError):
                    return cast(Value, self._call.result.restore(found.value))
                # The value has the wrong type; another version of the program probably stored it. Compute it again.
                if not self._may_repeat():
                    break
                await self._remove(found.version)
            elif rejected and self._failed_fills >= FAILED_FILLS_MAX:
                self._unused.release(found)
                break
            else:
                value, is_final = await self._fill(found)
                self._failed_fills += 1
                if is_final or self._failed_fills >= FAILED_FILLS_MAX:
                    return value
                rejected.append(value)
        return rejected[-1] if rejected else await self._load()

    def _may_repeat(self) -> bool:
        self._repeats += 1
        return self._repeats <= REPEATS_MAX

    # Reading

    async def _find(self) -> Hit | int | None:
        """Returns a hit or the token of a granted fill lease. None means that this call does not use the cache."""
        refused = self._client.refused_values
        if not uses_cache(self._client, self._call):
            return None
        wait = 0.0
        while True:
            try:
                answer = await self._read(wait)
            except (MufakatError, UnicodeEncodeError) as error:
                if self._is_required:
                    raise
                is_timeout = isinstance(error, Unavailable | OutcomeUnknown)
                if is_timeout and self._breaker.is_available and self._may_repeat():
                    continue
                refused.on_error(self._name, error)
                return None
            if answer["hit"]:
                return Hit(answer["val"], int(answer["version"]))
            self._count_failure(answer)
            if answer.get("lease") is not None:
                self._awaited = None
                lease = int(answer["lease"])
                if self._is_required or refused.may_try(self._name):
                    return lease
                # An earlier value was rejected, e.g. as too large. It is too soon to try again, so store nothing.
                self._unused.release(lease)
                return None
            wait = min(WAIT_SECONDS, self._until_s - now_s())
            if wait <= 0 or self._failed_fills >= FAILED_FILLS_MAX:
                return None

    def _count_failure(self, answer: Mapping[str, Any]) -> None:
        """Counts the awaited fill as failed if the response names another one."""
        before, self._awaited = self._awaited, answer.get("fill", self._awaited)
        if before not in (None, self._awaited):
            self._failed_fills += 1
            if not answer.get("expired"):
                self._until_s = min(self._until_s, now_s() + PATIENCE_SECONDS)

    async def _read(self, wait: float) -> dict[str, Any]:
        """Requests the value or its fill lease. Waits up to `wait` seconds if another caller has the lease."""
        body, key = new_read(self._client, self._call, wait)
        first, self._first = self._first, None
        if first is not None and first.key is not None:
            key = first.key
        if wait and self._awaited is not None:
            body["fill"] = self._awaited
        try:
            if not wait and not self._is_required:
                undo = partial(self._unused.undo, key)
                return await self._breaker.ask("cache.get", body, key=key, undo=undo, first=first)
            waiting = self._poll(body, key, first)
            return await (waiting if self._is_required else self._breaker.run(waiting))
        except OutcomeUnknown:
            self._unused.undo(key, None)
            raise
        except asyncio.CancelledError:
            if not self._breaker.is_confirmed:
                # A node may have granted a lease and then failed. Release it now, because no response will come.
                self._unused.undo(key, None)
            raise

    async def _poll(self, body: Mapping[str, Any], key: str, first: FirstAttempt | None) -> dict[str, Any]:
        """Sends a read. Reports a miss if it has timed out while the event loop was blocked, as a function may do."""
        began_s = now_s() if first is None else first.sent_s
        late_s = began_s + body["wait"] + self._calls.seconds + LATE_SECONDS
        try:
            undo = partial(self._unused.undo, key)
            return await self._calls.ask("cache.get", body, wait=body["wait"], key=key, undo=undo, first=first)
        except Unavailable, OutcomeUnknown:
            if now_s() < late_s or not self._may_repeat():
                raise
        self._unused.undo(key, None)
        return {"hit": False}

    async def _remove(self, version: int) -> None:
        """Deletes the cached value if it still has this version."""
        ask = self._calls.ask if self._is_required else self._breaker.ask
        with suppress(VersionMismatch if self._is_required else MufakatError):
            await ask("cache.delete", {"key": self._name, "if_version": version})

    # Computing

    async def _fill(self, lease: int) -> tuple[Value, bool]:
        """Computes and stores the value. Returns (value, is_final). It is not final if the key changed meanwhile."""
        begun_s, allowed_s = now_s(), self._call.lease or LEASE_SECONDS_MAX
        renewal = Renewal(self._client, self._name, lease, allowed_s)
        try:
            await renewal.start()
            value = await self._load()
            made = self._in_json(value)
        except BaseException as failure:
            is_cancelled = isinstance(failure, asyncio.CancelledError)
            (self._unused.expire if is_cancelled else self._unused.release)(lease)
            raise
        finally:
            renewal.end()
        if made is None:
            self._unused.release(lease)
            return value, True
        # Store in a background task, so that the caller can return before a slow put ends. A late put cannot
        # overwrite a newer value, because it needs a valid lease.
        putting = self._client.background.start(self._put(lease, made), f"mufakat fills {self._name}")
        timeout_s = ANSWER_SECONDS if self._breaker.is_available else 0.0
        await asyncio.wait({putting}, timeout=None if self._is_required else timeout_s)
        error = putting.result() if putting.done() else None
        if isinstance(error, VersionMismatch):
            took_s = now_s() - begun_s
            if took_s < allowed_s * (1 - DRIFT_SHARE):
                return value, False
            warning = "%r is not cached: it took %.1f s to compute, but its lease is %g s.%s"
            advice = " Pass a longer `lease`." if allowed_s < LEASE_SECONDS_MAX else ""
            logger.warning(warning, self._name, took_s, allowed_s, advice)
        elif error is not None and self._is_required:
            raise error
        return value, True

    def _in_json(self, value: Value) -> bytes | None:
        """Returns the JSON to store, or None if the value cannot be stored."""
        try:
            if self._call.refusal is not None:
                raise NotRestorable(self._call.refusal)
            encoded = self._call.result.encode(value)
            if len(encoded) > OPTIONAL_BYTES_MAX and not self._is_required:
                raise ValueError(
                    f"it has {len(encoded)} bytes; pass `required=True` to cache more than {OPTIONAL_BYTES_MAX} bytes"
                )
        except NotRestorable as error:
            self._client.refused_values.on_changed_type(self._name, error)
        except Exception as error:
            # A model's own serializers may raise any error.
            if self._is_required:
                raise
            self._client.refused_values.on_error(self._name, error)
        else:
            return encoded
        return None

    async def _put(self, lease: int, made: bytes) -> MufakatError | None:
        """Stores the value, or returns the error. `VersionMismatch` means that the lease is no longer valid."""
        body = {"key": self._name, "val": msgspec.Raw(made), "lease": lease, "tags": self._call.tags}
        if self._call.ttl is not None:
            body["ttl"] = self._call.ttl
        try:
            # Do not wait for room in a full cache, because other callers wait for the lease.
            await self._calls.ask("cache.put", body, final=("quota",))
        except VersionMismatch as error:
            return error
        except MufakatError as error:
            self._client.refused_values.on_error(self._name, error)
            self._unused.release(lease)
            return error
        self._client.refused_values.on_stored(self._name)
        if self._source is not None:
            self._source.is_written_by_call = False
        return None
