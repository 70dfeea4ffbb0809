"""The cache API. Every read is linearizable."""

import functools
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol, TypedDict, Unpack, cast, overload

import msgspec

from ._caching.cached_call import CachedCall, note_write
from ._caching.call_keys import CallKeys
from ._caching.call_tags import Invalidation
from ._caching.filling import LEASE_SECONDS_MAX, Filling
from ._caching.results import result_type_of
from ._client.base import ClientBase
from ._connection.subscription import Subscription
from ._runtime.awaiting import methods_must_be_awaited, must_be_awaited
from ._values.arguments import seconds, several, text
from ._values.forms import as_stored, checked_batches, from_stored
from .errors import Refused

#: Maximum number of changes that a watcher buffers.
WATCHED_MAX = 1_000
#: Maximum number of keys in one request of `get_many`.
READ_TOGETHER_MAX = 1_000


class Versioned[Value](NamedTuple):
    """A value with its version, returned by `Cache.get_versioned`. An absent key has None and the version 0."""

    value: Value
    version: int


class CachedFunction[**Arguments, Result, Deleted](Protocol):
    """The type of a function with the decorator `Cache.cached`."""

    __name__: str
    __qualname__: str

    def __call__(self, *args: Arguments.args, **options: Arguments.kwargs) -> Result: ...

    def invalidate(self, *args: Any, **options: Any) -> Deleted:
        """Deletes the cached results of all calls with equal arguments. Returns False if there was none.

        Raises:
            TypeError: an argument of the key is missing, or its type contradicts its annotation.
        """


class _Method(Protocol):
    def __call__(_, self: Any, *args: Any, **options: Any) -> Any: ...


class _ClassMethod(Protocol):
    def __call__(_, cls: Any, *args: Any, **options: Any) -> Any: ...


class CachedOptions(TypedDict, total=False):
    """The options of `Cache.cached`, for its overloads. The implementations have the defaults."""

    key: str | None
    ignore: Sequence[str]
    ttl: float | None
    tags: Sequence[str]
    type: Any
    lease: float | None
    required: bool


type AnyMethod = _Method | _ClassMethod


class Caching[Deleted](Protocol):
    """The type of the decorator. A method keeps its type, because type checkers bind only plain functions."""

    @overload
    def __call__[Method: AnyMethod](self, function: Method, /) -> Method: ...

    @overload
    def __call__[**Arguments, Value](
        self, function: Callable[Arguments, Value], /
    ) -> CachedFunction[Arguments, Value, Deleted]: ...


@dataclass(frozen=True, slots=True)
class Change:
    """A change of a key, reported by `Cache.watch`.

    Attributes:
        cause: `write`, `delete`, `expire`, `evict`, `invalidate`, `fill` (a node has cached the value locally) or
            `gap`. A `gap` means that changes were missed, so read the relevant keys again. A watch without `since`
            begins with a `gap`.
        key: the key without the cache's prefix. It is empty for a `gap`.
        version: the current version, or 0 if the key is absent.
        position: pass it as `since` to `Cache.watch` to resume after this change.
    """

    cause: str
    key: str
    version: int
    position: str


@methods_must_be_awaited
class Cache:
    """The cache, or the keys under one prefix. Use `Client.cache` to create it.

    Reads are linearizable: they never return a value that a completed write has replaced. Each write gives its key a
    higher *version*. Pass that number as `if_version` to write only if nobody else has changed the key.
    """

    def __init__(self, client: ClientBase, prefix: str, *, evictable: bool = False) -> None:
        self._client = client
        self._prefix = prefix
        self._evictable = _checked_evictable(evictable)

    @overload
    async def get(self, key: str) -> Any: ...

    @overload
    async def get[Value](self, key: str, *, type: type[Value]) -> Value | None: ...

    async def get(self, key: str, *, type: Any = Any) -> Any:
        """Returns the value, or None if the key is absent.

        Args:
            type: the type to convert the value to, such as a dataclass.

        Raises:
            msgspec.ValidationError: the value does not match the type.
        """
        answer = await self._ask("cache.get", {"key": self._name(key)}, changes=False)
        return from_stored(answer["val"], type) if answer["hit"] else None

    @overload
    async def get_versioned(self, key: str) -> Versioned[Any]: ...

    @overload
    async def get_versioned[Value](self, key: str, *, type: type[Value]) -> Versioned[Value | None]: ...

    async def get_versioned(self, key: str, *, type: Any = Any) -> Versioned[Any]:
        """Like `get`, but returns the value and its version, for `if_version`. An absent key has the version 0."""
        answer = await self._ask("cache.get", {"key": self._name(key)}, changes=False)
        if not answer["hit"]:
            return Versioned(None, 0)
        return Versioned(from_stored(answer["val"], type), int(answer["version"]))

    async def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Returns the keys that exist and their values. Each value is current, but the result is not a snapshot."""
        prefix = self._prefix
        names = [prefix + key if type(key) is str else self._name(key) for key in several(keys, "keys")]
        found: dict[str, Any] = {}
        for first in range(0, len(names), READ_TOGETHER_MAX):
            body = {"keys": names[first : first + READ_TOGETHER_MAX], "only_values": True}
            found |= (await self._ask("cache.mget", body, changes=False))["values"]
        if dict in map(type, found.values()):
            found = {name: from_stored(value) for name, value in found.items()}
        return {name.removeprefix(prefix): value for name, value in found.items()} if prefix else found

    async def put(
        self,
        key: str,
        value: Any,
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        if_version: int | None = None,
        evictable: bool | None = None,
    ) -> int:
        """Writes a value. After this call returns, no node serves the previous value.

        Args:
            value: bytes, or a value with a JSON form, including dataclasses, `msgspec.Struct` and pydantic models.
            ttl: seconds until the value expires.
            tags: labels for deleting many values at once with `invalidate`.
            if_version: write only if the key has this version. 0 means that the key must be absent.
            evictable: whether the value is a copy, which a full cache may evict. The default is the
                `evictable` of `Client.cache`. A `ttl` or a tag does not make a value a copy.

        Returns:
            The new version.

        Raises:
            VersionMismatch: the current version differs from `if_version`.
            TypeError: the value has no JSON form, or has bytes in a list or a dict.
            ValueError: the value contains NaN or infinity.
        """
        body = self._item(key, value, self._put_fields(ttl, tags, evictable))
        if if_version is not None:
            body["if_version"] = if_version
        return int((await self._ask("cache.put", body))["version"])

    async def put_many(
        self,
        values: Mapping[str, Any],
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        evictable: bool | None = None,
    ) -> None:
        """Writes several values like `put`. Each batch of up to 1,000 values or 512 KiB is written atomically."""
        common = self._put_fields(ttl, tags, evictable)
        items = (self._item(key, value, common) for key, value in values.items())
        for batch in await self._batches(items):
            await self._ask("cache.mput", {"items": batch})

    async def commit(
        self,
        values: Mapping[str, Any] | None = None,
        *,
        delete: Iterable[str] = (),
        if_versions: Mapping[str, int] | None = None,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        evictable: bool | None = None,
    ) -> int:
        """Writes `values` and deletes the keys in `delete` atomically. The limit is 1,000 keys.

        Args:
            if_versions: commit only if each of these keys has the given version. 0 means absent.
            evictable: whether the values are copies, as in `put`.

        Returns:
            The version of all written values.

        Raises:
            VersionMismatch: a key has a different version than in `if_versions`.
        """
        common = self._put_fields(ttl, tags, evictable)
        body = {
            "items": [self._item(key, value, common) for key, value in (values or {}).items()],
            "delete": [self._name(key) for key in several(delete, "delete")],
            "if_versions": {self._name(key): version for key, version in (if_versions or {}).items()},
        }
        return int((await self._ask("cache.commit", body))["version"])

    async def delete_many(self, keys: Iterable[str]) -> None:
        """Deletes several keys like `delete`. Each batch of up to 1,000 keys or 512 KiB is deleted atomically."""
        for batch in await self._batches(dict.fromkeys(map(self._name, several(keys, "keys")))):
            await self._ask("cache.commit", {"delete": batch})

    async def delete(self, key: str, *, if_version: int | None = None) -> bool:
        """Deletes a key. Returns False if there was nothing to delete.

        It also deletes the values that have its *key tag*, such as some results of `Cache.cached` for this key.

        Raises:
            VersionMismatch: the current version differs from `if_version`.
        """
        more = {} if if_version is None else {"if_version": if_version}
        return bool((await self._ask("cache.delete", {"key": self._name(key), **more}))["deleted"])

    async def incr(self, key: str, by: int = 1, *, ttl: float | None = None, initial_ttl: float | None = None) -> int:
        """Adds `by` to a counter and returns the new value. An absent key counts as 0. A counter is never a copy.

        Args:
            ttl: seconds until the counter expires. Each call starts this time again.
            initial_ttl: like `ttl`, but applies only if this call creates the counter.
        """
        body = {"key": self._written(key), "by": by, **_option_fields(ttl, ())}
        if initial_ttl is not None:
            body["initial_ttl"] = seconds(initial_ttl, "initial_ttl", above=True)
        return int((await self._ask("cache.incr", body))["value"])

    async def invalidate(self, tag: str) -> int:
        """Deletes all values with this tag, even outside this cache's prefix. Returns how many were deleted."""
        return int((await self._ask("cache.invalidate", {"tag": text(tag, "tag")}))["invalidated"])

    async def get_or_set[Value](
        self,
        key: str,
        load: Callable[[str], Awaitable[Value]],
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        type: Any = Any,
        lease: float | None = None,
        required: bool = False,
    ) -> Value:
        """Returns the cached value. On a miss, awaits `load(key)` and caches the result.

        Only one caller across all processes computes the value, and the others wait for it. If that fails, they
        wait briefly for a second attempt, and then each computes its own value.

        If the cache is unavailable, `load` is called within a second and its result is not cached. Later calls skip
        the cache until a background probe shows that it is available again.

        Args:
            type: the type of the result, such as a dataclass. The default is the return annotation of `load`. A
                result is cached only if this type restores it exactly from JSON.
            lease: seconds that `load` may take, by default and at most 300. After that, the next caller may compute
                the value. A late result is returned but not cached, because it may be stale.
            required: raise an error if the cache is unavailable or rejects the value.

        Raises:
            Exception: any error from `load`. The next caller may then compute the value.
            MufakatError: `required` is set, and the cache is unavailable or rejects the value.
        """
        call = self._call_maker(ttl, tags, lease, required)(self._name(key), result_type_of(load, type))
        with call:
            return await Filling(self._client, call, lambda: load(key)).value()

    def _call_maker(
        self, ttl: float | None, tags: Sequence[str], lease: float | None, required: bool
    ) -> Callable[..., CachedCall]:
        """Validates the options once for all calls of a cached function."""
        fields, lease = _option_fields(ttl, tags), _lease_of(lease)
        ttl, tags = fields.get("ttl"), fields.get("tags", ())
        return lambda name, result, source=None: CachedCall(name, result, ttl, lease, required, tags, source)

    @overload
    def cached[Method: AnyMethod](self, function: Method, /) -> Method: ...

    @overload
    def cached[**Arguments, Value](
        self, function: Callable[Arguments, Value], /
    ) -> CachedFunction[Arguments, Value, Awaitable[bool]]: ...

    @overload
    def cached(self, /, **options: Unpack[CachedOptions]) -> Caching[Awaitable[bool]]: ...

    def cached(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        key: str | None = None,
        ignore: Sequence[str] = (),
        ttl: float | None = None,
        tags: Sequence[str] = (),
        type: Any = Any,
        lease: float | None = None,
        required: bool = False,
    ) -> Any:
        """Returns a decorator that caches the results of an async function::

            @cache.cached(ttl=60)
            async def load_user(id: int) -> User: ...

        A miss returns the function's own result, and a hit returns an equal value of the same type. If that is not
        possible, the call runs uncached with a warning. Arguments and captured variables must be values, such as
        numbers, lists or dataclasses. A call with any other object also runs uncached.
        `await load_user.invalidate(7)` deletes the results of all calls with equal arguments. It needs no ignored
        arguments.

        Args:
            key: a `str.format` template, such as "user:{user.id}". Give one if other code uses the key too, or if an
                attribute identifies an object. It must name each parameter that is not in `ignore`.
            ignore: the parameters and captured variables on which the result does not depend, such as a connection.
                "@decorators" states that the decorators below `cached` change neither arguments nor results.
            tags: labels for `invalidate`. Placeholders are filled as in `key`.
            type: the type of the results. The default is the function's return annotation; see `get_or_set`.
            lease: seconds that the function may take; see `get_or_set`.
            required: raise an error if the cache is unavailable, instead of calling the function uncached.

        Raises:
            ValueError: `key` and `ignore` do not match the parameters, or another function has the same `key`.
        """
        keys_of = self._keys_maker(key, ignore, tags)
        call_of = self._call_maker(ttl, (), lease, required)

        def decorate(function: Callable[..., Any]) -> Any:
            keys = keys_of(function)

            @functools.wraps(function)
            async def cached_function(*args: Any, **options: Any) -> Any:
                if (call_key := keys.key_of(args, options)) is None:
                    return await function(*args, **options)
                call = call_of(call_key.name, result_type_of(function, type), call_key.source)

                async def load() -> Any:
                    with keys.computing(call, call_key, args, options):
                        return await function(*args, **options)

                with call:
                    return await Filling(self._client, call, load).value()

            @must_be_awaited
            async def invalidate(*args: Any, **options: Any) -> bool:
                return await self._invalidate_call(keys.tags.invalidation_of(args, options))

            cast(Any, cached_function).invalidate = invalidate
            return cached_function

        return decorate if function is None else decorate(function)

    def _keys_maker(
        self, key: str | None, ignore: Sequence[str], tags: Sequence[str]
    ) -> Callable[[Callable[..., Any]], CallKeys]:
        """Validates the options that do not depend on the function."""
        return functools.partial(
            CallKeys,
            key=None if key is None else text(key, "key"),
            ignore=[text(name, "ignore") for name in several(ignore, "ignore")],
            tags=_option_fields(None, tags).get("tags", ()),
            prefix=self._prefix,
        )

    async def _invalidate_call(self, invalidation: Invalidation) -> bool:
        found = [(await self._ask("cache.delete", {"key": name}))["deleted"] for name in invalidation.keys]
        for tag in invalidation.tags:
            try:
                found.append(await self.invalidate(tag))
            except Refused as error:
                # A token may cover only the written keys. It then cannot store a value with this tag either.
                if error.reason != "forbidden" or not invalidation.keys:
                    raise
        return any(found)

    async def watch(self, key: str | None = None, *, since: str | None = None) -> AsyncGenerator[Change]:
        """Yields future changes of one key, or of all keys under the prefix::

            async for change in cache.watch():
                ...

        The watch survives node failures. Missed changes are reported as one `gap`, and a new watch also begins with
        a `gap`. A program that reads its keys again after each `gap` therefore stays up to date.

        Args:
            since: the `position` of a change after which to resume.

        Raises:
            Overloaded: no node had room for the watch within the client's timeout, also after a failover.
        """
        async with aclosing(self._watch_batches(key, since)) as batches:
            async for changes in batches:
                for change in changes:
                    yield change

    async def _watch_batches(self, key: str | None, since: str | None) -> AsyncGenerator[list[Change]]:
        """Yields all changes that have arrived at once, so that the sync client switches threads only per batch."""
        what = {"prefix": self._prefix} if key is None else {"key": self._name(key)}
        watching = _Watching(self._client, what, self._prefix, since)
        try:
            while True:
                yield await watching.next()
        finally:
            watching.close()

    def _name(self, key: str) -> str:
        return self._prefix + text(key, "key")

    def _written(self, key: str) -> str:
        """Works like `_name`, for a key that is about to be written."""
        note_write(name := self._name(key))
        return name

    def _put_fields(self, ttl: float | None, tags: Sequence[str], evictable: bool | None) -> dict[str, Any]:
        fields = _option_fields(ttl, tags)
        if evictable is not None:
            fields["evictable"] = _checked_evictable(evictable)
        elif self._evictable:
            fields["evictable"] = True
        return fields

    def _item(self, key: str, value: Any, options: Mapping[str, Any]) -> dict[str, Any]:
        return {"key": self._written(key), "val": as_stored(value), **options}

    async def _batches(self, items: Iterable[Any]) -> list[list[msgspec.Raw]]:
        return await checked_batches(items)

    async def _ask(self, operation: str, body: Mapping[str, Any], *, changes: bool = True) -> dict[str, Any]:
        return await self._client.calls.ask(operation, body, changes=changes)


class _Watching:
    """One watch. It tracks its position, so that it can resume on another node."""

    def __init__(self, client: ClientBase, what: Mapping[str, Any], prefix: str, since: str | None) -> None:
        self._what = what
        self._prefix = prefix
        self._position = since
        self._taken = 0
        self._subscription = Subscription(client.calls, "cache.watch", self._body, lambda: WATCHED_MAX)

    async def next(self) -> list[Change]:
        """Waits for an event, and returns the changes among all events that have arrived."""
        # The program has now read the previous batch. Earlier credit would let the buffers exceed `WATCHED_MAX`.
        if self._taken >= WATCHED_MAX // 2:
            self._subscription.allow(self._taken)
            self._taken = 0
        events = [await self._subscription.next(), *self._subscription.drain()]
        self._taken += len(events)
        return [change for event in events if (change := self._change_of(event)) is not None]

    def _change_of(self, event: Mapping[str, Any]) -> Change | None:
        """Advances the position. Returns None for a control event."""
        is_first = self._position is None
        self._position = event["position"] or self._position
        data: dict[str, Any] = event["data"]
        cause = "gap" if is_first and event["event"] == "ready" else event["event"]
        if cause in ("ready", "end"):
            return None
        key = str(data.get("key", "")).removeprefix(self._prefix)
        return Change(cause, key, int(data.get("version", 0)), self._position or "")

    def close(self) -> None:
        self._subscription.close()

    def _body(self) -> Mapping[str, Any]:
        self._taken = 0
        return self._what if self._position is None else {**self._what, "since": self._position}


def _lease_of(lease: float | None) -> float | None:
    return None if lease is None else seconds(lease, "lease", above=True, most=LEASE_SECONDS_MAX)


def _option_fields(ttl: float | None, tags: Sequence[str]) -> dict[str, Any]:
    body: dict[str, Any] = {}
    if ttl is not None:
        body["ttl"] = seconds(ttl, "ttl", above=True)
    if tags:
        body["tags"] = [text(tag, "tag") for tag in several(tags, "tags")]
    return body


def _checked_evictable(evictable: bool) -> bool:
    if not isinstance(evictable, bool):
        raise TypeError(f"`evictable` must be True or False, not {evictable!r}.")
    return evictable
