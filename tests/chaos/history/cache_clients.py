"""Performs the operations of the cache through each protocol. Each method stores its results in the operation."""

from collections.abc import Sequence
from itertools import cycle

import redis.asyncio

import mufakat
from bench.users import Address
from tests.chaos.history.recording import Operation, outcome_of
from tests.chaos.protocols import NoResponse, Poster, Redis, library_client

SWAP_SCRIPT = """
if (redis.call('GET', KEYS[1]) or '') ~= ARGV[1] then return 0 end
redis.call('SET', KEYS[1], ARGV[2])
return 1
"""


class HttpCache:
    def __init__(self, addresses: Sequence[Address]) -> None:
        self._poster = Poster(addresses)
        self.close = self._poster.close
        #: Whether the node served the latest read from its memory. Only HTTP reports that.
        self.was_local = False

    async def read(self, operation: Operation) -> None:
        self.was_local = False
        answer = await self._poster.post("/cache/get", {"key": operation.name}, {})
        if answer["hit"]:
            operation.value, operation.version = answer["val"], answer["version"]
            self.was_local = answer["source"] == "local"
        operation.outcome = "ok"

    async def write(self, operation: Operation, **condition: int) -> None:
        answer = await self._poster.change("/cache/put", key=operation.name, val=operation.value, **condition)
        operation.outcome, operation.version = "ok", answer["version"]

    async def swap(self, operation: Operation, version: int) -> None:
        try:
            await self.write(operation, if_version=version)
        except ValueError as error:
            if "version_mismatch" not in str(error):
                raise
            operation.outcome = "refused"

    async def delete(self, operation: Operation) -> None:
        operation.outcome = outcome_of((await self._poster.change("/cache/delete", key=operation.name))["deleted"])


class LibraryCache:
    was_local = False

    def __init__(self, addresses: Sequence[Address]) -> None:
        client = library_client(addresses)
        self._cache = client.cache()
        self.close = client.close

    async def read(self, operation: Operation) -> None:
        found = await self._cache.get_versioned(operation.name)
        operation.outcome, operation.value, operation.version = "ok", found.value or "", found.version

    async def write(self, operation: Operation) -> None:
        operation.outcome, operation.version = "ok", await self._cache.put(operation.name, operation.value)

    async def swap(self, operation: Operation, version: int) -> None:
        try:
            operation.version = await self._cache.put(operation.name, operation.value, if_version=version)
            operation.outcome = "ok"
        except mufakat.VersionMismatch as mismatch:
            operation.outcome, operation.version = "refused", mismatch.version

    async def delete(self, operation: Operation) -> None:
        operation.outcome = outcome_of(await self._cache.delete(operation.name))


class RedisCache(Redis):
    was_local = False

    def __init__(self, addresses: Sequence[Address]) -> None:
        super().__init__(addresses)
        self._swaps = cycle((_swap_by_script, _swap_by_watch))

    async def read(self, operation: Operation) -> None:
        operation.outcome, operation.value = "ok", await self.get(operation.name) or ""

    async def write(self, operation: Operation) -> None:
        async with self._connected() as client:
            assert await client.set(operation.name, operation.value)
            operation.outcome = "ok"

    async def swap(self, operation: Operation, version: int) -> None:
        """Redis has no versions, so it compares the value."""
        async with self._connected() as client:
            await next(self._swaps)(client, operation)

    async def delete(self, operation: Operation) -> None:
        async with self._connected() as client:
            operation.outcome = outcome_of(await client.delete(operation.name))


async def _swap_by_script(client: redis.asyncio.Redis, operation: Operation) -> None:
    swapped = await client.eval(SWAP_SCRIPT, 1, operation.name, operation.expected, operation.value)
    operation.outcome = outcome_of(swapped)


async def _swap_by_watch(client: redis.asyncio.Redis, operation: Operation) -> None:
    try:
        async with client.pipeline() as transaction:
            await transaction.watch(operation.name)
            if (await transaction.get(operation.name) or "") != operation.expected:
                operation.outcome = "refused"
                return
            transaction.multi()
            await transaction.set(operation.name, operation.value).execute()
            operation.outcome = "ok"
    except redis.WatchError as error:
        # redis-py also raises this error if the connection breaks, and `EXEC` may have run then.
        if error.__context__ is not None:
            raise NoResponse from error
        operation.outcome = "not_executed"


CacheClient = HttpCache | LibraryCache | RedisCache
CLIENTS: dict[str, type[CacheClient]] = {"http": HttpCache, "library": LibraryCache, "redis": RedisCache}
