"""Implements the Redis commands that list, count, delete or swap all keys of a database.

Each iteration of the event loop handles one page of keys. `SCAN` orders keys by checksum, and the other commands by
name. If a client's access token allows only certain key prefixes, it sees, counts and deletes only those keys.

A key is stored under a *name*. In database 0, a key of ordinary text is its own name (a *plain* name). Every other
key gets an *escaped* name, which consists of `ESCAPE`, the database number and the percent-encoded key.
"""

import asyncio
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import chain, islice
from typing import Any, NamedTuple

from mufakat_server.common.settings.tokens import narrowed, page_in
from mufakat_server.services.cache.databases import DATABASES, ESCAPE, escaped, key_in
from mufakat_server.services.cache.key_scan import KeyScan
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.reading import wait_released, wait_settled
from mufakat_server.services.cache.replicated.commands import KEYS_MAX
from mufakat_server.services.cache.replicated.layouts import type_of
from mufakat_server.services.cache.replicated.store import LineStore
from mufakat_server.services.cache.replicated.tables.checksum_order import CHECKSUMS, in_order
from mufakat_server.services.cache.request_limits import limits_of

from ..datatypes.containers import matches
from ..resp.glob_patterns import glob, prefix_of
from ..resp.numbers import database_of, one_of, options, scan_words
from ..resp.replies import OK, RedisError
from ..session import Session
from ..staging.changes import ELEMENT_STEPS, KEY_STEPS, StagedChanges
from ..staging.copies import copy_of
from ..table import NO_KEYS, Arguments, connection, data
from ..writes.batch import FLUSH_KEYS

#: Maximum number of keys that one `SCAN` examines.
SCANNED_MAX = 10_000
#: If at most this many keys start with the fixed part of its pattern (`a:` in `a:*`), `SCAN` examines only them.
ORDERED_MAX = 1_000
#: A `SCAN` cursor is this number plus the checksum at which the scan continues. The sum fits a JavaScript number.
#: An unknown cursor restarts the scan. A restart may repeat keys but omits none.
CURSOR_BASE = 1 << 48

#: All escaped names sort before this string, and all other names after it.
_ESCAPED_END = chr(ord(ESCAPE) + 1)


class NameRanges(NamedTuple):
    """Sorted name prefixes that select keys of one database. Each prefix stands for a range of names."""

    escaped: tuple[str, ...]
    plain: tuple[str, ...]


def ranges_of(database: int, allowed: tuple[bytes, ...], prefix: bytes = b"") -> NameRanges:
    """Returns the ranges of the keys that start with both `prefix` and one of `allowed`. They may cover more."""
    prefixes = narrowed(allowed, prefix)
    plain = [each for each in prefixes if not database and ESCAPE.encode() not in each]
    return NameRanges(
        tuple(sorted(escaped(database, each) for each in prefixes)),
        tuple(each.decode("utf-8", "replace").partition("\ufffd")[0] for each in plain),
    )


def _page(store: LineStore, ranges: NameRanges, after: str, count: int = KEYS_MAX) -> list[str]:
    names = page_in(ranges.escaped, store.page, after, count)
    return names + page_in(ranges.plain, store.page, max(after, _ESCAPED_END), count - len(names))


def scan_page(store: LineStore, ranges: NameRanges, cursor: int, count: int) -> tuple[int, list[str]]:
    """Returns the next cursor and about `count` names from the ranges. A page may be empty even if more follow."""
    first = cursor - CURSOR_BASE if 0 <= cursor - CURSOR_BASE < CHECKSUMS else 0
    few = max(count, ORDERED_MAX)
    names = _page(store, ranges, "", few + 1)
    ordered = in_order(names, first) if len(names) <= few else store.by_checksum.starting_at(first)
    following, names = _take(ordered, ranges, count)
    return (0 if following is None else CURSOR_BASE + following), sorted(names)


def _take(ordered: Iterable[tuple[int, str]], ranges: NameRanges, count: int) -> tuple[int | None, list[str]]:
    """Collects names that are in the ranges. Stops after finding `count` names or examining `SCANNED_MAX`.
    Returns `(checksum at which to continue, names)`. The checksum is None at the end of the scan."""
    found: list[str] = []
    previous = None
    for examined, (checksum, name) in enumerate(ordered):
        # A cursor cannot separate names with the same checksum, so they belong to one page.
        if (len(found) >= count or examined >= SCANNED_MAX) and checksum != previous:
            return checksum, found
        previous = checksum
        if name.startswith(ranges.plain if name > _ESCAPED_END else ranges.escaped):
            found.append(name)
    return None, found


def count_keys(store: LineStore, database: int, allowed: tuple[bytes, ...]) -> int:
    """Counts the keys of a database that begin with one of `allowed`. May include keys that have just expired."""
    ranges = ranges_of(database, allowed)
    return sum(
        store.count_between(prefix, prefix[:-1] + chr(ord(prefix[-1]) + 1))
        if prefix
        else store.statistics().lines - store.count_between("", _ESCAPED_END)
        for prefix in (*ranges.escaped, *ranges.plain)
    )


def _staged_keys(staged: StagedChanges, database: int, pattern: bytes = b"*") -> Iterator[bytes]:
    """Yields the matching keys for a transaction or script, including the keys that it has created."""
    ranges = ranges_of(database, staged.key_prefixes, prefix_of(pattern))
    store, after = staged.list_keys(database, pattern), ""
    while names := _page(store, ranges, after):
        yield from _existing(staged, database, pattern, names)
        after = names[-1]
    yield from _existing(staged, database, pattern, _created(staged, store))


def _created(staged: StagedChanges, store: LineStore) -> Iterator[str]:
    for name in staged.changes:
        staged.spend(ELEMENT_STEPS)
        if not store.has(name):
            yield name


def _keys_in(staged: StagedChanges, database: int, names: Iterable[str]) -> Iterator[tuple[str, bytes]]:
    """Yields names with their Redis keys. Omits keys of other databases, and keys that the client may not see."""
    allowed = staged.key_prefixes
    for name in names:
        staged.spend(KEY_STEPS + len(name) // 8)
        number, key = key_in(name)
        if number == database and key.startswith(allowed):
            yield name, key


def _existing(staged: StagedChanges, database: int, pattern: bytes, names: Iterable[str]) -> Iterator[bytes]:
    store = staged.replica()
    for name, key in _keys_in(staged, database, names):
        if not matches(staged, pattern, key):
            continue
        if name in staged.changes:
            exists = staged.changes[name].value is not None and not staged.maybe_drop_invalidated(name)
        elif (line := store.line_at(name, staged.now_ms)) is not None and not line.tags:
            exists = True
        else:
            # Only the log decides that a line has expired, and the pattern does not reserve tags. So read such keys.
            exists = staged.version(name) > 0
        if exists:
            yield key


def _filling_keys(staged: StagedChanges, database: int) -> list[bytes]:
    """Returns the missing keys whose values are being computed. Removing such a key ends its fill lease."""
    return [key for _, key in _keys_in(staged, database, staged.list_keys(database).filling_keys())]


async def _all_keys(session: Session, database: int, pattern: bytes = b"*") -> list[bytes]:
    fits, allowed = glob(pattern).fullmatch, session.call.key_prefixes
    ranges = ranges_of(database, allowed, prefix_of(pattern))

    def is_wanted(name: str) -> bool:
        number, key = key_in(name)
        return number == database and key.startswith(allowed) and bool(fits(key))

    scan, limits = KeyScan(session.call), limits_of(session.call.context)
    names = await scan.collect(lambda store, after: _page(store, ranges, after), is_wanted, limits.items)
    if names is None:
        raise RedisError(f"ERR {limits.exceeded('items', 'too many keys match, so use SCAN')}")
    keys: list[bytes] = []
    for first in range(0, len(names), KEYS_MAX):
        keys += [key_in(name)[1] for name in names[first : first + KEYS_MAX]]
        await asyncio.sleep(0)
    return keys


@data("keys", 2, NO_KEYS)
def keys_staged(staged: StagedChanges, arguments: Arguments) -> Any:
    return [*_staged_keys(staged, staged.database, arguments[1])]


@connection("keys", 2)
async def keys(session: Session, arguments: Arguments) -> Any:
    return await _all_keys(session, session.database, arguments[1])


def _scan_options(arguments: Arguments) -> tuple[int, int, bytes, str | None]:
    cursor, count, given = scan_words(arguments[1:], "MATCH COUNT TYPE")
    wanted = given["TYPE"].decode("latin-1").lower() if "TYPE" in given else None
    pattern = given.get("MATCH", b"*")
    # The time for matching a page grows with the length of the pattern.
    return cursor, min(count, SCANNED_MAX // (1 + len(pattern) // 32)), pattern, wanted


@data("scan", -2, NO_KEYS)
def scan_staged(staged: StagedChanges, arguments: Arguments) -> Any:
    cursor, count, pattern, wanted = _scan_options(arguments)
    store = staged.list_keys(staged.database, pattern)
    ranges = ranges_of(staged.database, staged.key_prefixes, prefix_of(pattern))
    following, names = scan_page(store, ranges, cursor, max(count, ORDERED_MAX))
    staged.spend(ELEMENT_STEPS * (SCANNED_MAX if following else len(names)))
    # The last page also has the keys that the transaction or script has created.
    found = [*_existing(staged, staged.database, pattern, chain(names, () if following else _created(staged, store)))]
    if wanted is not None:
        found = [key for key in found if (stored := staged.stored(key)) is not None and type_of(stored) == wanted]
    return [b"%d" % following, found]


@connection("scan", -2)
async def scan(session: Session, arguments: Arguments) -> Any:
    cursor, count, pattern, wanted = _scan_options(arguments)
    fits = glob(pattern).fullmatch
    ranges, following = ranges_of(session.database, session.call.key_prefixes, prefix_of(pattern)), 0

    def find(store: LineStore) -> list[str]:
        nonlocal following
        following, names = scan_page(store, ranges, cursor, count)
        return names

    lines = await KeyScan(session.call).page(find)
    names = [line.key for line in lines if wanted is None or type_of(line.value) == wanted]
    return [b"%d" % following, [key for _, key in map(key_in, names) if fits(key)]]


@data("randomkey", 1, NO_KEYS)
def randomkey_staged(staged: StagedChanges, arguments: Arguments) -> Any:
    found = [*islice(_staged_keys(staged, staged.database), KEYS_MAX)]
    return staged.context.environment.random.choice(found) if found else None


@connection("randomkey", 1)
async def randomkey(session: Session, arguments: Arguments) -> Any:
    await session.call.context.wait_started(session.call.group, session.call.deadline_ms)
    store, database = local_cache(session.call.context).coherence.store, session.database
    random, allowed = session.call.context.environment.random, session.call.key_prefixes
    # If there are many keys, start at a random position. If no key follows it, start at the first key.
    start = chr(random.randrange(0x20, 0x7F)) if count_keys(store, database, allowed) > KEYS_MAX else ""
    for after in (escaped(database, start.encode()) if database and start else start, ""):
        lines = await KeyScan(session.call).page(partial(_page, ranges=ranges_of(database, allowed), after=after))
        if lines:
            return key_in(random.choice(lines).key)[1]
    return None


@data("dbsize", 1, NO_KEYS)
def dbsize(staged: StagedChanges, arguments: Arguments) -> Any:
    store = staged.list_keys(staged.database)
    changed = _keys_in(staged, staged.database, staged.changes)
    added = sum((staged.changes[name].value is not None) - store.has(name) for name, _ in changed)
    return count_keys(store, staged.database, staged.key_prefixes) + added


def _flushed(arguments: Arguments, database: int) -> range:
    one_of(options(arguments[1:], flags="SYNC ASYNC"), "SYNC", "ASYNC")
    return range(DATABASES) if arguments[0].upper() == b"FLUSHALL" else range(database, database + 1)


@data("flushdb", -1, NO_KEYS, audited_right="client")
@data("flushall", -1, NO_KEYS, audited_right="client")
def flush_staged(staged: StagedChanges, arguments: Arguments) -> Any:
    for database in _flushed(arguments, staged.database):
        with staged.selecting(database):
            for key in [*_staged_keys(staged, database), *_filling_keys(staged, database)]:
                staged.remove(key, is_deletion=False)
    return OK


@connection("flushdb", -1)
@connection("flushall", -1)
async def flush(session: Session, arguments: Arguments) -> Any:
    """Deletes all keys that existed or were being computed when the command started, one page at a time."""
    databases, coherence = _flushed(arguments, session.database), local_cache(session.call.context).coherence
    await session.call.linearizable()
    await wait_settled(session.call)
    # The fill leases go first. Otherwise a fill could store its value in a page that is already done.
    filling = coherence.store.filling_keys()
    for first in range(0, len(filling), KEYS_MAX):
        await _remove(session, databases, filling[first : first + KEYS_MAX])
        await asyncio.sleep(0)
    for database in databases:
        ranges, after = ranges_of(database, session.call.key_prefixes), ""
        while page := _page(coherence.store, ranges, after):
            await _remove(session, databases, page)
            if len(page) < KEYS_MAX:
                break
            after = page[-1]
    # A node may still serve a key that another client has just removed.
    await wait_released(session.call, session.call.node().applied_index())
    return OK


async def _remove(session: Session, databases: range, names: list[str]) -> None:
    """Removes those keys that are in these databases and that the client may use."""
    selected: dict[int, list[bytes]] = {}
    for database, key in map(key_in, names):
        if database in databases and key.startswith(session.call.key_prefixes):
            selected.setdefault(database, []).append(key)
    for database, keys in selected.items():
        request = session.request([[FLUSH_KEYS, *keys]])
        request.database = database
        await session.run_request(request)


@data("swapdb", 3, NO_KEYS, audited_right="admin")
def swapdb(staged: StagedChanges, arguments: Arguments) -> Any:
    first = database_of(arguments[1], "invalid first DB index")
    databases = first, database_of(arguments[2], "invalid second DB index")
    # A key grows when it leaves database 0, because its name is escaped. The reserve lets a full cache swap anyway.
    staged.intent.drains, had_collections = True, staged.intent.has_collections
    listings = (find(staged, database) for database in databases for find in (_staged_keys, _filling_keys))
    for key in dict.fromkeys(chain.from_iterable(listings)):
        values = []
        for database in databases:
            with staged.selecting(database):
                values.append(copy_of(staged, key))
        for database, value in zip(databases, reversed(values), strict=True):
            with staged.selecting(database):
                staged.remove(key, is_deletion=False)
                if value is not None:
                    value.store(staged, key)
    # The strings of a database do not belong to its collections, so they must not be pinned with them.
    staged.intent.has_collections = had_collections
    return OK


@connection("swapdb", 3)
async def swapdb_audited(session: Session, arguments: Arguments) -> Any:
    return (await session.run_request(session.request([arguments])))[0]
