"""The cache API of `mufakat.sync`."""

import functools
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Unpack, cast, overload

import msgspec

from .. import caches
from .._caching.cached_call import CachedCall
from .._caching.filling import Filling, new_read, uses_cache
from .._caching.results import result_type_of
from .._caching.unused_leases import UnusedLeases
from .._connection.blocking_pool import FirstAttempt
from .._runtime.tasks import finished
from .._runtime.threads import Portal
from .._values.forms import batches, from_stored
from ..caches import AnyMethod, CachedFunction, CachedOptions, Caching, Change, Versioned
from ..errors import Unavailable
from .calls import BlockingCalls


class _BlockingCache(caches.Cache):
    """A cache whose requests block, so that `finished` can run its simple methods."""

    def __init__(self, cache: caches.Cache, calls: BlockingCalls) -> None:
        super().__init__(cache._client, cache._prefix, evictable=cache._evictable)
        self._calls = calls

    async def _batches(self, items: Iterable[Any]) -> list[list[msgspec.Raw]]:
        return [*batches(items)]

    async def _ask(self, operation: str, body: Mapping[str, Any], *, changes: bool = True) -> dict[str, Any]:
        return self._calls.ask(operation, body, changes=changes)


class Cache:
    """The cache, or the keys under one prefix; see `mufakat.Cache`."""

    def __init__(self, portal: Portal, cache: caches.Cache) -> None:
        self._portal = portal
        self._cache = cache
        self._client = cache._client
        self._calls = BlockingCalls(portal, self._client)
        self._blocking = _BlockingCache(cache, self._calls)

    @overload
    def get(self, key: str) -> Any: ...

    @overload
    def get[Value](self, key: str, *, type: type[Value]) -> Value | None: ...

    def get(self, key: str, *, type: Any = Any) -> Any:
        """Returns the value, or None if the key is absent."""
        # Hot path: this is `caches.Cache.get` without its coroutines.
        answer = self._calls.ask("cache.get", {"key": self._cache._name(key)}, changes=False)
        return from_stored(answer["val"], type) if answer["hit"] else None

    @overload
    def get_versioned(self, key: str) -> Versioned[Any]: ...

    @overload
    def get_versioned[Value](self, key: str, *, type: type[Value]) -> Versioned[Value | None]: ...

    def get_versioned(self, key: str, *, type: Any = Any) -> Versioned[Any]:
        """Returns the value and its version. An absent key has None and the version 0."""
        return finished(self._blocking.get_versioned(key, type=type))

    def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Returns a dict of the keys that exist and their values."""
        return finished(self._blocking.get_many(keys))

    def put(
        self,
        key: str,
        value: Any,
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        if_version: int | None = None,
        evictable: bool | None = None,
    ) -> int:
        """Writes a value and returns its version. After this call, no node serves the previous value."""
        return finished(
            self._blocking.put(key, value, ttl=ttl, tags=tags, if_version=if_version, evictable=evictable)
        )

    def put_many(
        self,
        values: Mapping[str, Any],
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        evictable: bool | None = None,
    ) -> None:
        """Writes several values, given as a mapping from key to value."""
        finished(self._blocking.put_many(values, ttl=ttl, tags=tags, evictable=evictable))

    def commit(
        self,
        values: Mapping[str, Any] | None = None,
        *,
        delete: Iterable[str] = (),
        if_versions: Mapping[str, int] | None = None,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        evictable: bool | None = None,
    ) -> int:
        """Writes `values` and deletes the keys in `delete` atomically. Returns the version of the written values."""
        return finished(
            self._blocking.commit(
                values, delete=delete, if_versions=if_versions, ttl=ttl, tags=tags, evictable=evictable
            )
        )

    def delete_many(self, keys: Iterable[str]) -> None:
        """Deletes several keys. Each batch of up to 1,000 keys or 512 KiB is deleted atomically."""
        finished(self._blocking.delete_many(keys))

    def delete(self, key: str, *, if_version: int | None = None) -> bool:
        """Deletes a key. Returns False if the key was absent and no value had its key tag."""
        return finished(self._blocking.delete(key, if_version=if_version))

    def incr(self, key: str, by: int = 1, *, ttl: float | None = None, initial_ttl: float | None = None) -> int:
        """Adds `by` to a counter and returns the new value. An absent key counts as 0."""
        return finished(self._blocking.incr(key, by, ttl=ttl, initial_ttl=initial_ttl))

    def invalidate(self, tag: str) -> int:
        """Deletes all values with this tag, even outside this object's key prefix. Returns their number."""
        return finished(self._blocking.invalidate(tag))

    def get_or_set[Value](
        self,
        key: str,
        load: Callable[[str], Value],
        *,
        ttl: float | None = None,
        tags: Sequence[str] = (),
        type: Any = Any,
        lease: float | None = None,
        required: bool = False,
    ) -> Value:
        """Returns the cached value. On a miss, calls `load(key)` in this thread and caches the result."""
        call = self._cache._call_maker(ttl, tags, lease, required)(self._cache._name(key), result_type_of(load, type))
        return self._fill(call, lambda: load(key))

    def _fill[Value](self, call: CachedCall, load: Callable[[], Value]) -> Value:
        first = self._read_here(call) if uses_cache(self._client, call) else None
        if first is not None and first.status == 200 and first.body["hit"]:
            try:
                return cast(Value, call.result.restore(first.body["val"]))
            except msgspec.ValidationError:
                # `Filling` replaces the value.
                pass
        if self._portal.is_stopped and not call.is_required:
            # The client is closed, so compute the value without caching it, as if the cluster were unavailable.
            return load()

        async def fill(ask: Callable[[], Awaitable[Value]]) -> Value:
            return await Filling(self._client, call, ask, first).value()

        try:
            with call:
                return self._portal.run_with(fill, load)
        finally:
            if first is not None and first.key is not None and not first.is_continued:
                self._abandon(call, first.key)

    def _read_here(self, call: CachedCall) -> FirstAttempt | None:
        client, (body, key) = self._client, new_read(self._client, call)
        seconds = client.unbound_calls.seconds if call.is_required else client.cache_breaker.attempt_seconds
        try:
            return self._calls.attempt("cache.get", body, key, seconds)
        except UnicodeEncodeError:
            return None
        except BaseException:
            self._abandon(call, key)
            raise

    def _abandon(self, call: CachedCall, key: str) -> None:
        """Releases the fill lease that the read with this idempotency key may have got."""

        async def undo() -> None:
            UnusedLeases(self._client, call).undo(key, None)

        with suppress(Unavailable):
            self._portal.begin(undo())

    @overload
    def cached[Method: AnyMethod](self, function: Method, /) -> Method: ...

    @overload
    def cached[**Arguments, Value](
        self, function: Callable[Arguments, Value], /
    ) -> CachedFunction[Arguments, Value, bool]: ...

    @overload
    def cached(self, /, **options: Unpack[CachedOptions]) -> Caching[bool]: ...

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
        """Returns a decorator that caches the results of a function."""
        keys_of = self._cache._keys_maker(key, ignore, tags)
        call_of = self._cache._call_maker(ttl, (), lease, required)

        def decorate(function: Callable[..., Any]) -> Any:
            keys = keys_of(function)

            @functools.wraps(function)
            def cached_function(*args: Any, **options: Any) -> Any:
                if (call_key := keys.key_of(args, options)) is None:
                    return function(*args, **options)
                call = call_of(call_key.name, result_type_of(function, type), call_key.source)

                def load() -> Any:
                    with keys.computing(call, call_key, args, options):
                        return function(*args, **options)

                return self._fill(call, load)

            def invalidate(*args: Any, **options: Any) -> bool:
                return finished(self._blocking._invalidate_call(keys.tags.invalidation_of(args, options)))

            cast(Any, cached_function).invalidate = invalidate
            return cached_function

        return decorate if function is None else decorate(function)

    def watch(self, key: str | None = None, *, since: str | None = None) -> Iterator[Change]:
        """Yields future changes of one key, or of all keys under the prefix."""
        for changes in self._portal.each(self._cache._watch_batches(key, since)):
            yield from changes
