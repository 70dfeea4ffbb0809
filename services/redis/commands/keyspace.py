"""Implements the Redis commands that list, count or delete all keys.

Each iteration of the event loop handles one page of keys. Keys are listed in sorted order, so a listing returns
every key that exists during the whole listing.
"""

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator
from functools import partial
from random import Random
from typing import Any

from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.reading import existing_keys
from mufakat_server.services.cache.replicated.commands import KEYS_MAX
from mufakat_server.services.redis.numbers import integer, one_of, options
from mufakat_server.services.redis.patterns import glob, prefix_of
from mufakat_server.services.redis.replies import OK, RedisError
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.table import Arguments, connection

#: Maximum number of keys that `KEYS` returns.
KEYS_RETURNED_MAX = 100_000
#: Maximum number of keys that one `SCAN` examines.
SCANNED_MAX = 10_000
#: Maximum number of open `SCAN` cursors at this node. An unknown cursor, such as one from another node, restarts
#: the scan. A key may then be returned twice, but no key is omitted.
CURSORS_MAX = 10_000


class Cursors:
    """Maps each `SCAN` cursor to the last key that it has covered. A cursor can be used once."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._after: OrderedDict[int, str] = OrderedDict()

    def take(self, cursor: int) -> str:
        return self._after.pop(cursor, "")

    def keep(self, after: str) -> int:
        cursor = 1 + self._random.getrandbits(47)
        self._after[cursor] = after
        if len(self._after) > CURSORS_MAX:
            self._after.popitem(last=False)
        return cursor


async def _pages(session: Session, prefix: str = "") -> AsyncIterator[list[str]]:
    """Yields all keys with this prefix, page by page."""
    await session.call.linearizable()
    coherence: Coherence = session.call.context.parts[Coherence]
    after = ""
    while True:
        page = coherence.machine.page(prefix, after, KEYS_MAX)
        yield await existing_keys(session.call, page)
        if len(page) < KEYS_MAX:
            return
        after = page[-1]
        await asyncio.sleep(0)


@connection("keys", 2, is_queued=False)
async def keys(session: Session, arguments: Arguments) -> Any:
    pattern = glob(arguments[1])
    found: list[bytes] = []
    async for page in _pages(session, prefix_of(arguments[1]).decode("utf-8", "ignore")):
        found += [key for key in map(str.encode, page) if pattern.fullmatch(key)]
        if len(found) > KEYS_RETURNED_MAX:
            raise RedisError(f"ERR more than {KEYS_RETURNED_MAX} keys match; use SCAN")
    return found


@connection("scan", -2, is_queued=False)
async def scan(session: Session, arguments: Arguments) -> Any:
    cursor = integer(arguments[1])
    given = options(arguments[2:], valued="MATCH COUNT TYPE")
    count = integer(given.get("COUNT", b"10"))
    if cursor < 0:
        raise RedisError("ERR invalid cursor")
    if count < 1:
        raise RedisError("ERR syntax error")
    count = min(count, SCANNED_MAX)
    pattern = given.get("MATCH", b"*")
    cursors = session.call.context.parts[Cursors]
    machine = await session.call.linearizable()
    names = machine.page(prefix_of(pattern).decode("utf-8", "ignore"), cursors.take(cursor), count + 1)
    following = cursors.keep(names[count - 1]) if len(names) > count else 0
    existing = await existing_keys(session.call, names[:count])
    if given.get("TYPE", b"string").lower() != b"string":
        existing = []
    fitting = glob(pattern).fullmatch
    return [b"%d" % following, [key for key in map(str.encode, existing) if fitting(key)]]


@connection("randomkey", 1, is_queued=False)
async def randomkey(session: Session, arguments: Arguments) -> Any:
    machine = await session.call.linearizable()
    random = session.call.context.environment.random
    # Start at a random position. If no key follows it, start at the first key.
    for after in (chr(random.randrange(0x20, 0x7F)), ""):
        existing = await existing_keys(session.call, machine.page("", after, KEYS_MAX))
        if existing:
            return random.choice(existing).encode()
    return None


@connection("dbsize", 1, is_queued=False)
async def dbsize(session: Session, arguments: Arguments) -> Any:
    machine = await session.call.linearizable()
    return machine.statistics().lines


def _remove(names: list[str], staged: StagedChanges) -> None:
    for name in names:
        staged.remove(name.encode())


@connection("flushdb", -1, right="client", is_queued=False)
@connection("flushall", -1, right="client", is_queued=False)
async def flush(session: Session, arguments: Arguments) -> Any:
    """Deletes all keys that existed when the command started, one page at a time."""
    one_of(options(arguments[1:], flags="SYNC ASYNC"), "SYNC", "ASYNC")
    async for page in _pages(session):
        if page:
            await session.run_alone(partial(_remove, page), is_read=False)
    return OK
