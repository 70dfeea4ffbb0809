"""A backend for dogpile.cache. In a clone: `pip install './clients/python[dogpile]'`. Example::

    region = make_region().configure("mufakat", arguments={"addresses": "http://a:8000,http://b:8000"})

On a miss, only one process computes the value: dogpile.cache uses a mutex per key, which is a cluster lock here. If
the cluster is unavailable, each process computes the value itself. Explicit writes and deletions then raise an
error, because other processes would keep using the old value.
"""

import asyncio
import atexit
import os
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from threading import Thread, current_thread
from typing import Any

from dogpile.cache.api import NO_VALUE, BytesBackend, CacheMutex, SerializedReturnType

from ._adapters.shared import as_bytes, as_value
from ._client.base import TIMEOUT_SECONDS
from ._connection.breaker import ANSWER_SECONDS
from ._locking.owners import Caller, current_caller
from ._runtime.threads import Portal
from .caches import Cache
from .client import Client
from .errors import LockTimeout, MufakatError, Unavailable, VersionMismatch
from .locks import Held

#: Prefix of cache keys and lock keys.
PREFIX = "dogpile:"
#: Longer keys are hashed, because each key also names a lock, whose name has at most 256 bytes.
KEY_BYTES_MAX = 200
#: Placeholder that is stored while a missing value is computed. If the key is deleted meanwhile, the stale result
#: must not be stored. The key's version reveals a deletion, but only if the key existed, hence the placeholder.
#: The text must not change, because other releases of this library store it too.
BEGUN = '{"ct": 0, "v": 0}|cdogpile.cache.api\nNO_VALUE\n.'
#: TTL of the placeholder.
BEGUN_SECONDS = 86_400.0
#: Default lock TTL. If the computing process dies, another process takes over after this time.
LOCK_SECONDS = 30.0


class MufakatBackend(BytesBackend):
    """The dogpile.cache backend `mufakat`. It remains usable after a fork.

    Args:
        arguments: a mapping with the following keys. Only the first is required.
        arguments["addresses"]: node addresses, as a list or comma-separated.
        arguments["token"]: the access token, if the cluster requires one.
        arguments["ttl"]: seconds until the cluster drops a value. It should exceed the region's `expiration_time`.
        arguments["lock_ttl"]: seconds until another process takes over if the computing process dies (default 30).
        arguments["timeout"]: seconds that an explicit write or deletion may take (default 10).
    """

    def __init__(self, arguments: Mapping[str, Any]) -> None:
        timeout = float(arguments.get("timeout", TIMEOUT_SECONDS))
        self._client = Client(arguments["addresses"], token=arguments.get("token"), timeout=timeout)
        self._portal = Portal()
        # Close the client at exit, because dogpile.cache never closes a region.
        atexit.register(self._close)
        self._ttl = arguments.get("ttl")
        self._lock_ttl = float(arguments.get("lock_ttl", LOCK_SECONDS))
        #: The running computations of this process. Used to distinguish a computed result from an explicit write.
        self._computing: list[_Computing] = []

    def get_mutex(self, key: str) -> CacheMutex:
        """Returns the mutex that a caller holds while it computes the value."""
        return _Mutex(self._client, self._portal, self._computing, _name(key), self._lock_ttl)

    def get_serialized(self, key: str) -> SerializedReturnType:
        """Returns the value, or `NO_VALUE`."""
        return self.get_serialized_multi((key,))[0]

    def get_serialized_multi(self, keys: Iterable[str]) -> Sequence[SerializedReturnType]:
        """Returns the values in the order of the keys."""
        names = [*map(_name, keys)]
        try:
            found = self._portal.run(_BriefCache(self._client, PREFIX).get_many(names))
        except MufakatError:
            found = {}
        return [NO_VALUE if found.get(name, BEGUN) == BEGUN else as_bytes(found[name]) for name in names]

    def set_serialized(self, key: str, value: bytes) -> None:
        """Writes a value."""
        self.set_serialized_multi({key: value})

    def set_serialized_multi(self, mapping: Mapping[str, bytes]) -> None:
        """Writes several values."""
        values = {_name(key): as_value(value) for key, value in mapping.items()}
        computed = [
            (each, values.pop(each.name))
            for each in reversed(tuple(self._computing))
            if each.thread is current_thread() and each.name in values
        ]
        if computed:
            with suppress(Unavailable):
                self._portal.run(self._keep(computed))
        if values:
            self._portal.run(self._cache.put_many(values, ttl=self._ttl, evictable=True))

    def delete(self, key: str) -> None:
        """Deletes a value."""
        self._portal.run(self._cache.delete(_name(key)))

    def delete_multi(self, keys: Iterable[str]) -> None:
        """Deletes several values."""
        self._portal.run(self._cache.delete_many(map(_name, keys)))

    @property
    def _cache(self) -> Cache:
        return self._client.cache(prefix=PREFIX)

    async def _keep(self, computed: Iterable[tuple[_Computing, Any]]) -> None:
        """Stores computed values. Slow writes continue in the background; the version check prevents stale writes."""
        putting = [
            self._client.background.start(self._put(of.name, value, of.version), f"mufakat stores {PREFIX}{of.name}")
            for of, value in computed
            if of.version is not None
        ]
        if putting:
            await asyncio.wait(putting, timeout=ANSWER_SECONDS)

    async def _put(self, name: str, value: Any, version: int) -> None:
        """Writes a value, unless the key was written or deleted after `version`."""
        refused = self._client.refused_values
        try:
            await self._cache.put(name, value, ttl=self._ttl, if_version=version, evictable=True)
            refused.on_stored(PREFIX + name)
        except VersionMismatch:
            pass
        except MufakatError as error:
            refused.on_error(PREFIX + name, error)

    def _close(self) -> None:
        try:
            self._portal.run(self._client.close())
        finally:
            self._portal.stop()


class _BriefCache(Cache):
    """A cache whose requests fail fast during an outage, because they go through the client's circuit breaker."""

    async def _ask(self, operation: str, body: Mapping[str, Any], *, changes: bool = True) -> dict[str, Any]:
        return await self._client.cache_breaker.ask(operation, body, changes=changes)


@dataclass(eq=False, slots=True)
class _Computing:
    """The computation of one value by one thread.

    Attributes:
        held: the lock, or None if the cluster could not grant it.
        version: the key's version at the start. The result is stored only if the key still has this version. None
            means that the version is unknown and the result is not stored.
    """

    name: str
    thread: Thread
    process: int
    held: Held | None = None
    version: int | None = None


class _Mutex(CacheMutex):
    """A best-effort cluster lock for one key. Threads share it, and any thread may release it."""

    def __init__(self, client: Client, portal: Portal, computing: list[_Computing], name: str, ttl: float) -> None:
        self._client = client
        self._portal = portal
        self._computing = computing
        self._name = name
        self._ttl = ttl

    def acquire(self, wait: bool = True) -> bool:
        """Acquires the lock. Also returns True during an outage, so that the caller computes the value."""
        begun = _Computing(self._name, current_thread(), os.getpid())
        running = ((each.name, each.process) for each in tuple(self._computing))
        if not wait and (begun.name, begun.process) in running:
            # A background refresh may have the lock, although this thread has acquired it.
            return False
        try:
            self._portal.run(self._begin(begun, wait, current_caller()))
        except LockTimeout:
            return False
        except Unavailable:
            # The client was closed, for example at process exit.
            pass
        except BaseException:
            # The lock may have been granted just before the interruption. Release it, or it is renewed forever.
            with suppress(Unavailable):
                self._portal.begin(self._end(begun))
            raise
        self._computing.append(begun)
        return True

    def release(self) -> None:
        """Releases the lock if it was granted. A forked child leaves the release to its parent."""
        begun = [each for each in tuple(self._computing) if each.name == self._name]
        assert begun, "the mutex was acquired"
        ended = next((each for each in reversed(begun) if each.thread is current_thread()), begun[0])
        self._computing.remove(ended)
        if ended.held is not None and ended.process == os.getpid():
            with suppress(Unavailable):
                self._portal.run(self._end(ended))

    def locked(self) -> bool:
        """Returns True if the lock is held. Returns False if it is free or the cluster is unavailable."""
        asking = self._client.lock_breaker.ask("lock.status", {"key": PREFIX + self._name}, changes=False)
        try:
            return bool(self._portal.run(asking)["held"])
        except MufakatError:
            return False

    async def _begin(self, begun: _Computing, wait: bool, caller: Caller) -> None:
        """Acquires the lock and records the key's version. Raises `LockTimeout` if another caller holds the lock."""
        client, key = self._client, PREFIX + self._name
        if not client.cache_breaker.is_available or key in client.refused_values:
            # The cache is down or recently rejected this key's value. Do not lock: callers could not share a result.
            return
        try:
            # Check for an outage first. A slow `acquire` would not prove one, because the lock may just be taken.
            await client.lock_breaker.ask("lock.status", {"key": key}, changes=False)
            lock = client.lock(key, ttl=self._ttl, wait=None if wait else 0)
            begun.held = await client.lock_breaker.run(lock._acquire_as(caller))
        except LockTimeout:
            raise
        except MufakatError:
            # Continue without the lock. Several callers may compute the value, and the first result is stored.
            pass
        if client.refused_values.may_try(key):
            with suppress(MufakatError):
                begun.version = await self._find_version(key)
                return
        # The value cannot be stored after all, so release the lock now.
        await self._end(begun)

    async def _find_version(self, key: str) -> int:
        """Returns the key's version. If the key is absent, stores the placeholder `BEGUN` first."""
        found = await self._client.cache_breaker.ask("cache.get", {"key": key}, changes=False)
        if found["hit"]:
            return int(found["version"])
        return await _BriefCache(self._client, "").put(key, BEGUN, ttl=BEGUN_SECONDS, if_version=0, evictable=True)

    async def _end(self, begun: _Computing) -> None:
        """Releases the lock. A slow release continues in the background."""
        held, begun.held = begun.held, None
        if held is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(ANSWER_SECONDS):
                    await held.release()


def _name(key: str) -> str:
    """Returns the key, or its hash if the cluster would reject the key."""
    if key.isprintable() and len(key.encode()) <= KEY_BYTES_MAX:
        return key
    return f"sha256:{sha256(key.encode()).hexdigest()}"
