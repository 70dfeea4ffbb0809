"""The cache: every read is linearizable. How a value is filled in that is not there is in `_filling`."""

from __future__ import annotations

import asyncio
import functools
import inspect
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from string import Formatter
from typing import Any, ParamSpec, TypeVar, overload

from mufakat._arguments import seconds, several, text
from mufakat._connection import Connection
from mufakat._filling import Filling
from mufakat._subscription import Subscription
from mufakat._values import as_type, batches, returned_by

#: How long whoever computes a value may take before the next one is let try.
LEASE_SECONDS = 30.0
#: The longest time that the cluster gives for it.
LEASE_SECONDS_MAX = 300.0
#: Changes that a watcher lets come before it has taken them.
WATCHED_MAX = 1_000
#: Values that are removed at the same time.
DELETED_TOGETHER_MAX = 100

Value = TypeVar("Value")
Arguments = ParamSpec("Arguments")


@dataclass(frozen=True, slots=True)
class Change:
    """Something happened to a key.

    Attributes:
        cause: `write`, `delete`, `expire`, `evict` or `invalidate`; `fill`: a node has it in its memory now; `gap`:
            changes were missed here, so read again what matters. A watch without `since` begins with a `gap`.
        key: without the cache's prefix; empty with a `gap`.
        version: the present one; 0: there is no value.
        position: goes on behind this change, given to `Cache.watch`.
    """

    cause: str
    key: str
    version: int
    position: str


class Cache:
    """The cache, or a part of it. `Client.cache` makes one."""

    def __init__(self, client: Connection, prefix: str) -> None:
        self._client = client
        self._prefix = prefix

    @overload
    async def get(self, key: str) -> Any: ...

    @overload
    async def get(self, key: str, *, type: type[Value]) -> Value | None: ...

    async def get(self, key: str, *, type: Any = Any) -> Any:
        """The value; None where there is none.

        Args:
            type: what it is to become, such as a dataclass.

        Raises:
            msgspec.ValidationError: it is none of that type.
        """
        answer = await self._ask("cache.get", {"key": self._name(key)}, changes=False)
        return as_type(answer["val"], type) if answer["hit"] else None

    async def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """The values that are there, by key. Each is up to date; together they are not one moment's picture."""
        wanted = [self._name(key) for key in several(keys, "keys")]
        found: dict[str, Any] = {}
        for first in range(0, len(wanted), 1_000):
            answer = await self._ask("cache.mget", {"keys": wanted[first : first + 1_000]}, changes=False)
            found |= {each["key"].removeprefix(self._prefix): each["val"] for each in answer["items"] if each["hit"]}
        return found

    async def put(
        self,
        key: str,
        value: Any,
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        if_version: int | None = None,
    ) -> int:
        """Write a value; no node serves the one before when this returns.

        Args:
            value: anything that JSON can say: also dataclasses, dates and `msgspec.Struct`.
            ttl: seconds until it goes.
            tags: names by which many values are removed at once (`invalidate`).
            if_version: only over that version; 0: only where there is none.

        Returns:
            Its version.

        Raises:
            VersionMismatch: it has another one.
            ValueError: the value contains NaN or infinity.
        """
        body = {"key": self._name(key), "val": value, **_described(ttl, tags)}
        if if_version is not None:
            body["if_version"] = if_version
        return int((await self._ask("cache.put", body))["version"])

    async def put_many(
        self, values: Mapping[str, Any], *, ttl: float | None = None, tags: Sequence[str] = ()
    ) -> None:
        """Write many values, by key. Up to 1,000 go as one step: all of them are written, or none."""
        described = _described(ttl, tags)
        items = ({"key": self._name(key), "val": value, **described} for key, value in values.items())
        for batch in batches(items):
            await self._ask("cache.mput", {"items": batch})

    async def commit(
        self,
        values: Mapping[str, Any] | None = None,
        *,
        delete: Iterable[str] = (),
        if_versions: Mapping[str, int] | None = None,
        ttl: float | None = None,
        tags: Sequence[str] = (),
    ) -> int:
        """Write these values, by key, and remove others: all of it in one step, or nothing. Up to 1,000 keys.

        Args:
            if_versions: only if each of these keys has this version; 0: is absent.

        Returns:
            The version of all that was written.

        Raises:
            VersionMismatch: one has another version.
        """
        described = _described(ttl, tags)
        body = {
            "items": [{"key": self._name(key), "val": value, **described} for key, value in (values or {}).items()],
            "delete": [self._name(key) for key in several(delete, "delete")],
            "if_versions": {self._name(key): version for key, version in (if_versions or {}).items()},
        }
        return int((await self._ask("cache.commit", body))["version"])

    async def delete_many(self, keys: Iterable[str]) -> None:
        """Remove the values that are there, each by itself."""
        names = [*several(keys, "keys")]
        for first in range(0, len(names), DELETED_TOGETHER_MAX):
            await asyncio.gather(*map(self.delete, names[first : first + DELETED_TOGETHER_MAX]))

    async def delete(self, key: str, *, if_version: int | None = None) -> bool:
        """Remove a value; False where there was none.

        Raises:
            VersionMismatch: it has another version than `if_version`.
        """
        more = {} if if_version is None else {"if_version": if_version}
        return bool((await self._ask("cache.delete", {"key": self._name(key), **more}))["deleted"])

    async def incr(self, key: str, by: int = 1, *, ttl: float | None = None) -> int:
        """Add to a number, which begins at 0. The sum."""
        body = {"key": self._name(key), "by": by, **_described(ttl, ())}
        return int((await self._ask("cache.incr", body))["value"])

    async def invalidate(self, tag: str) -> int:
        """Remove all values with this tag, whatever their keys. How many there were."""
        return int((await self._ask("cache.invalidate", {"tag": text(tag, "tag")}))["invalidated"])

    async def get_or_set(
        self,
        key: str,
        load: Callable[[str], Awaitable[Value]],
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        type: Any = Any,
        lease: float = LEASE_SECONDS,
        required: bool = False,
    ) -> Value:
        """The value; where there is none, what `load` makes of the key. Of all callers in all processes one computes
        it, and the others wait for that.

        Where the cache cannot help, `load` is called within a second, and the value is for this caller alone. The
        client keeps that in mind, and looks whether the cache helps again.

        Args:
            type: what the value is to become for all of them, such as a dataclass. Where it is not given, the
                annotation says it that `load` has for what it returns; without one it is what JSON makes of it.
            lease: seconds that `load` may take, up to 300. After that the next caller is let try: this process may
                have vanished. What `load` returns later is returned here, but not kept for others, because nobody
                can say any more whether it is out of date.
            required: raise an error where the cache cannot help, and where it does not take the value.

        Raises:
            Exception: what `load` raises. The next caller is let try then.
            msgspec.ValidationError: what it returns is none of that type.
            MufakatError: see `errors`; only with `required`.
        """
        filling = Filling(
            self._client,
            self._name(key),
            lambda: load(key),
            returned_by(load) if type is Any else type,
            lease=seconds(lease, "lease", above=True, most=LEASE_SECONDS_MAX),
            described=_described(ttl, tags),
            required=required,
        )
        return await filling.value()

    def cached(
        self,
        *,
        key: str,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        type: Any = Any,
        lease: float = LEASE_SECONDS,
        required: bool = False,
    ) -> Callable[[Callable[Arguments, Awaitable[Value]]], Callable[Arguments, Awaitable[Value]]]:
        """Keep what a function returns::

            @cache.cached(key="{id}", ttl=60)
            async def load_user(id: int) -> dict[str, Any]: ...

        Args:
            key: names the value by the function's arguments, as `str.format` does.
            type: what the value is to become, such as a dataclass. Where it is not given, the annotation says it that
                the function has for what it returns; without one it is what JSON makes of it.
            lease: seconds that the function may take; see `get_or_set`.
            required: raise an error where the cache cannot help, rather than call the function without it.

        Raises:
            ValueError: `key` names an argument that the function does not have.
        """
        check_kept(ttl, tags, lease)
        how: dict[str, Any] = {"ttl": ttl, "tags": tags, "lease": lease, "required": required}

        def decorate(function: Callable[Arguments, Awaitable[Value]]) -> Callable[Arguments, Awaitable[Value]]:
            name_of = named_by(function, key)

            @functools.wraps(function)
            async def call(*args: Arguments.args, **options: Arguments.kwargs) -> Value:
                kind = returned_by(function) if type is Any else type
                name = name_of(*args, **options)
                return await self.get_or_set(name, lambda _: function(*args, **options), type=kind, **how)

            return call

        return decorate

    async def watch(self, key: str | None = None, *, since: str | None = None) -> AsyncGenerator[Change, None]:
        """What happens to one key, or to all of this cache, from now on::

            async for change in cache.watch():
                ...

        It goes on through any failure of nodes. Changes that were missed are told as one `gap`. So is all that was
        before the beginning, and a program that reads on each `gap` has everything.

        Args:
            since: the `position` of a change, to go on behind it.
        """
        what = {"prefix": self._prefix} if key is None else {"key": self._name(key)}
        watching = _Watching(self._client, what, since)
        try:
            while True:
                change = await watching.next()
                if change is not None:
                    yield Change(change.cause, change.key.removeprefix(self._prefix), change.version, change.position)
        finally:
            watching.close()

    def _name(self, key: str) -> str:
        """Of a key for the cluster."""
        return self._prefix + text(key, "key")

    async def _ask(self, operation: str, body: Mapping[str, Any], *, changes: bool = True) -> dict[str, Any]:
        return await self._client.calls.ask(operation, body, changes=changes)


class _Watching:
    """One watch, as it goes on from node to node."""

    def __init__(self, client: Connection, what: Mapping[str, Any], since: str | None) -> None:
        self._what = what
        self._position = since
        self._taken = 0
        self._subscription = Subscription(client.calls, "cache.watch", self._body, lambda: WATCHED_MAX)

    async def next(self) -> Change | None:
        """The next change; None for what is none."""
        event = await self._subscription.next()
        self._taken += 1
        if self._taken == WATCHED_MAX // 2:
            self._subscription.allow(self._taken)
            self._taken = 0
        is_first = self._position is None
        self._position = event["position"] or self._position
        data: dict[str, Any] = event["data"]
        cause = "gap" if is_first and event["event"] == "ready" else event["event"]
        if cause in ("ready", "end"):
            return None
        return Change(cause, str(data.get("key", "")), int(data.get("version", 0)), self._position or "")

    def close(self) -> None:
        self._subscription.close()

    def _body(self) -> Mapping[str, Any]:
        self._taken = 0
        return self._what if self._position is None else {**self._what, "since": self._position}


def named_by(function: Callable[Arguments, Any], key: str) -> Callable[Arguments, str]:
    """Formats `key` with the arguments of a call of `function`.

    Raises:
        ValueError: it names another one.
    """
    signature = inspect.signature(function)
    for _, field, _, _ in Formatter().parse(key):
        if field is not None and re.split(r"[.[]", field)[0] not in signature.parameters:
            named = ", ".join(f"{{{name}}}" for name in signature.parameters) or "none"
            raise ValueError(f"`key` names {{{field}}}, which is no argument of the function; there are: {named}.")

    def name_of(*args: Arguments.args, **options: Arguments.kwargs) -> str:
        bound = signature.bind(*args, **options)
        bound.apply_defaults()
        return key.format(**bound.arguments)

    return name_of


def check_kept(ttl: float | None, tags: Sequence[str], lease: float) -> None:
    """Whether a value can be kept so. Raises: TypeError; ValueError."""
    _described(ttl, tags)
    seconds(lease, "lease", above=True, most=LEASE_SECONDS_MAX)


def _described(ttl: float | None, tags: Sequence[str]) -> dict[str, Any]:
    body: dict[str, Any] = {}
    if ttl is not None:
        body["ttl"] = seconds(ttl, "ttl", above=True)
    if tags:
        body["tags"] = [text(tag, "tag") for tag in several(tags, "tags")]
    return body
