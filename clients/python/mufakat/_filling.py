"""Of all who want a value that is not in the cache, one computes it, and the others wait for that.

    read ──hit──> value
     │ ^──waits── somebody else computes it
     ├──got the lease──> computed ──put under the lease──> value for all
     │                      └──fails, or is not taken──> the lease goes to the next one
     └──the cache cannot help──> computed for this caller alone

The rule of the file: what was computed from something that changed meanwhile is not kept, so nothing is written
without a lease. A lease that nobody uses is given back, however long that takes: the others wait for it, and its time
stands still while the cluster has no leader.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from secrets import token_hex
from typing import Any, Generic, TypeVar, cast

import msgspec

from mufakat._breaker import ANSWER_SECONDS
from mufakat._calls import now_s
from mufakat._connection import Connection
from mufakat._values import as_type, computed
from mufakat.errors import MufakatError, OutcomeUnknown, Refused, VersionMismatch
from mufakat.locks import DRIFT_SHARE

#: How long others wait for whoever computes a value at one time; then they ask again.
WAIT_SECONDS = 10.0
#: How often a value is computed anew because what it was made of has changed meanwhile.
COMPUTED_MAX = 3

Value = TypeVar("Value")
Result = TypeVar("Result")

logger: logging.Logger = logging.getLogger("mufakat")


@dataclass(frozen=True, slots=True)
class Found:
    """A value that was there, which may be None."""

    value: Any
    version: int


class Filling(Generic[Value]):
    """One call that wants a value.

    Args:
        name: of the value in the cluster.
        load: computes it.
        kind: what it is to become.
        lease: seconds that `load` may take.
        described: what else is said with the value.
        required: raise an error where the cache cannot help.
    """

    def __init__(
        self,
        client: Connection,
        name: str,
        load: Callable[[], Awaitable[Value]],
        kind: Any,
        *,
        lease: float,
        described: Mapping[str, Any],
        required: bool,
    ) -> None:
        self._client = client
        # It belongs to this loop.
        self._calls = client.calls
        self._breaker = client.cache_breaker
        self._name = name
        self._load = load
        self._kind = kind
        self._lease_seconds = lease
        self._described = described
        self._is_required = required

    async def value(self) -> Value:
        """Raises: see `Cache.get_or_set`."""
        for count in itertools.count(1):
            found = await self._find() if count <= COMPUTED_MAX else None
            if found is None:
                return self._in_json(await self._load())[1]
            if isinstance(found, Found):
                with suppress(msgspec.ValidationError):
                    return cast(Value, as_type(found.value, self._kind))
                # Another version of the program has kept it.
                await self._remove(found.version)
                continue
            value, is_final = await self._fill(found)
            if is_final or count == COMPUTED_MAX:
                return value
        raise AssertionError("it counts for ever")

    # What is there

    async def _find(self) -> Found | int | None:
        """The value, or the number of the lease to fill it; None: the cache cannot help."""
        refused = self._client.refused_values
        if not self._is_required and (not self._breaker.helps or self._name in refused):
            return None
        wait = 0.0
        while True:
            try:
                answer = await self._read(wait)
            except (MufakatError, UnicodeEncodeError) as error:
                if self._is_required:
                    raise
                self._client.refused_values.on_error(self._name, error)
                return None
            if answer["hit"]:
                return Found(answer["val"], int(answer["version"]))
            if answer.get("lease") is not None:
                lease = int(answer["lease"])
                if self._is_required or refused.may_try(self._name):
                    return lease
                # Whoever had it before has found out that the value is refused.
                self._start(self._give_back(lease))
                return None
            wait = WAIT_SECONDS

    async def _read(self, wait: float) -> dict[str, Any]:
        """Ask for the value, or for the lease; `wait`: for somebody else who has it."""
        key = token_hex(16)
        body = {"key": self._name, "wait": wait, "lease_ttl": self._lease_seconds}
        undo = partial(self._undo, key)
        try:
            if not wait:
                return await self._ask("cache.get", body, key=key, undo=undo)
            waiting = self._calls.ask("cache.get", body, wait=wait, key=key, undo=undo)
            return await (waiting if self._is_required else self._breaker.run(waiting))
        except OutcomeUnknown:
            self._undo(key, None)
            raise
        except asyncio.CancelledError:
            if not self._breaker.is_sure:
                # An earlier try may have taken the lease, and only the last one is undone.
                self._undo(key, None)
            raise

    async def _remove(self, version: int) -> None:
        """Remove a value that is of no use."""
        with suppress(VersionMismatch if self._is_required else MufakatError):
            await self._ask("cache.delete", {"key": self._name, "if_version": version})

    @property
    def _ask(self) -> Callable[..., Awaitable[dict[str, Any]]]:
        """Asks for as long as a call may take, or only for a moment."""
        return self._calls.ask if self._is_required else self._breaker.ask

    # What is computed

    async def _fill(self, lease: int) -> tuple[Value, bool]:
        """Compute the value, and keep it for all. False where it may be out of date already."""
        begun_s = now_s()
        try:
            made, value = self._in_json(await self._load())
        except BaseException:
            self._start(self._give_back(lease))
            raise
        if made is None:
            self._start(self._give_back(lease))
            return value, True
        # It goes on where it takes long, and where the caller is cancelled: nothing old can come of it.
        putting = self._start(self._put(lease, made))
        patience_s = ANSWER_SECONDS if self._breaker.helps else 0.0
        await asyncio.wait({putting}, timeout=None if self._is_required else patience_s)
        error = putting.result() if putting.done() else None
        if isinstance(error, VersionMismatch):
            took_s = now_s() - begun_s
            if took_s < self._lease_seconds * (1 - DRIFT_SHARE):
                return value, False
            told = "%r is not kept: it took %.1f s to compute, and its lease is %g s. Pass a longer `lease`."
            logger.warning(told, self._name, took_s, self._lease_seconds)
        elif error is not None and self._is_required:
            raise error
        return value, True

    def _in_json(self, loaded: Value) -> tuple[bytes | None, Value]:
        """Returns the JSON to store, or None if the value has none, and the value for the caller."""
        value, encoded = computed(loaded, self._kind)
        if isinstance(encoded, bytes):
            return encoded, value
        if self._is_required:
            raise encoded
        self._client.refused_values.on_error(self._name, encoded)
        return None, value

    async def _put(self, lease: int, made: bytes) -> MufakatError | None:
        """Put the value under its lease; why it is not kept, where it is not. `VersionMismatch`: what it was made of
        may have changed meanwhile."""
        try:
            await self._calls.ask(
                "cache.put", {"key": self._name, "val": msgspec.Raw(made), "lease": lease, **self._described}
            )
        except VersionMismatch as error:
            return error
        except MufakatError as error:
            self._client.refused_values.on_error(self._name, error)
            self._start(self._give_back(lease))
            return error
        self._client.refused_values.on_kept(self._name)
        return None

    # Leases that nobody uses

    def _undo(self, key: str, answer: Mapping[str, Any] | None) -> None:
        """Nobody waits any more for this answer to what was asked under `key`; None: it is not known."""
        if answer is None:
            self._start(self._settle(key))
        elif answer.get("lease") is not None:
            self._start(self._give_back(int(answer["lease"])))

    async def _settle(self, key: str) -> None:
        """Give back the lease that may have been given. Whoever asks again under the same key is told of it."""
        answer = await self._say("cache.get", {"key": self._name, "lease_ttl": self._lease_seconds}, key)
        if answer.get("lease") is not None:
            await self._give_back(int(answer["lease"]))

    async def _give_back(self, lease: int) -> None:
        """Whoever waits next may compute the value."""
        await self._say("cache.delete", {"key": self._name, "lease": lease})

    async def _say(self, operation: str, body: Mapping[str, Any], key: str | None = None) -> Mapping[str, Any]:
        """Ask until there is an answer; an empty one where the cluster refuses it."""
        # The lease may have been used in the moment in which its holder gave up, or has ended.
        with suppress(Refused, VersionMismatch):
            return await self._calls.ask_until_answered(operation, body, key=key, ready=self._breaker.wait_helps)
        return {}

    def _start(self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        return self._client.background.start(work, f"mufakat fills {self._name}")
