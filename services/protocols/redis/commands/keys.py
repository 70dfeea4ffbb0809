"""Implements the generic Redis commands on keys: existence, deletion, renaming and expiry."""

from typing import Any

from mufakat_server.services.cache.replicated.layouts import (
    BITMAP,
    HASH,
    LIST,
    SET,
    SMALL_HASH,
    SORTED_SET,
    STREAM,
    TIMED_HASH,
    type_of,
)

from ..resp.errors import text_of
from ..resp.expiry_options import LONGEST_MS, date_ms_of
from ..resp.numbers import check_option_count, database_of, integer, options
from ..resp.replies import OK, RedisError
from ..resp.values import whole_number
from ..staging.changes import StagedChanges
from ..staging.copies import copy_of
from ..staging.pacing import paced
from ..table import ALL_KEYS, TWO_KEYS, Arguments, data

_OBJECT = {b"ENCODING": 3, b"FREQ": 3, b"IDLETIME": 3, b"REFCOUNT": 3, b"HELP": 2}
#: The replies of `OBJECT ENCODING`. They imitate Redis; this node stores all collections in the same way.
_ENCODINGS = {
    SMALL_HASH: b"listpack", HASH: b"hashtable", SET: b"hashtable", LIST: b"quicklist", SORTED_SET: b"skiplist",
    STREAM: b"stream", BITMAP: b"raw", TIMED_HASH: b"hashtable",
}  # fmt: skip


@data("exists", -2, ALL_KEYS)
@data("touch", -2, ALL_KEYS)
def exists(staged: StagedChanges, arguments: Arguments) -> Any:
    staged.spend_elements(len(arguments) - 1)
    return sum(map(staged.exists, paced(staged, arguments[1:])))


@data("type", 2)
def type_name(staged: StagedChanges, arguments: Arguments) -> Any:
    return "none" if (stored := staged.stored(arguments[1])) is None else type_of(stored)


@data("del", -2, ALL_KEYS, writes=True)
@data("unlink", -2, ALL_KEYS, writes=True)
def delete(staged: StagedChanges, arguments: Arguments) -> Any:
    staged.spend_elements(len(arguments) - 1)
    found = 0
    for key in paced(staged, arguments[1:]):
        found += staged.stored(key) is not None
        # Remove the key even if it is missing. After a cache miss, another client may hold a lease to store a value
        # for the key. That value may now be stale, and the removal cancels the lease.
        staged.remove(key)
    return found


@data("rename", 3, TWO_KEYS, writes=True)
@data("renamenx", 3, TWO_KEYS, writes=True)
def rename(staged: StagedChanges, arguments: Arguments) -> Any:
    name, source, destination = arguments
    value, is_conditional = copy_of(staged, source), name.upper() == b"RENAMENX"
    if value is None:
        raise RedisError("ERR no such key")
    if is_conditional and staged.stored(destination) is not None:
        return 0
    if source != destination:
        value.store(staged, destination)
        staged.remove(source, is_deletion=False)
    return 1 if is_conditional else OK


def _copy(staged: StagedChanges, source: bytes, database: int, destination: bytes, *, replaces: bool) -> int:
    if (staged.database, source) == (database, destination):
        raise RedisError("ERR source and destination objects are the same")
    value = copy_of(staged, source)
    with staged.selecting(database):
        if value is None or (not replaces and staged.stored(destination) is not None):
            return 0
        value.store(staged, destination)
    return 1


@data("copy", -3, TWO_KEYS, writes=True)
def copy(staged: StagedChanges, arguments: Arguments) -> Any:
    given = options(arguments[3:], flags="REPLACE", valued="DB")
    database = database_of(given["DB"]) if "DB" in given else staged.database
    return _copy(staged, arguments[1], database, arguments[2], replaces="REPLACE" in given)


@data("move", 3, writes=True)
def move(staged: StagedChanges, arguments: Arguments) -> Any:
    is_moved = _copy(staged, arguments[1], database_of(arguments[2]), arguments[1], replaces=False)
    if is_moved:
        staged.remove(arguments[1], is_deletion=False)
    return is_moved


@data("object", -2, (2, 2, 1), subcommands=_OBJECT)
def describe(staged: StagedChanges, arguments: Arguments) -> Any:
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        return [name.decode() for name in _OBJECT]
    stored = staged.stored(arguments[2])
    if stored is None:
        return None
    if subcommand == b"FREQ":
        raise RedisError(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when "
            "switching between policies at runtime LRU and LFU data will take some time to adjust."
        )
    if subcommand != b"ENCODING":
        # REFCOUNT is 1, because values are not shared. IDLETIME is 0, because reads are not recorded.
        return int(subcommand == b"REFCOUNT")
    if not isinstance(stored, bytes):
        return _ENCODINGS[stored.kind]
    value = staged.get(arguments[2]) or b""
    return b"int" if whole_number(value) is not None else b"embstr" if len(value) <= 44 else b"raw"


@data("expire", -3, writes=True)
@data("pexpire", -3, writes=True)
@data("expireat", -3, writes=True)
@data("pexpireat", -3, writes=True)
def expire(staged: StagedChanges, arguments: Arguments) -> Any:
    name, key = arguments[0].upper(), arguments[1]
    check_option_count(len(arguments))
    for word in arguments[3:]:
        if word.upper() not in (b"NX", b"XX", b"GT", b"LT"):
            raise RedisError(f"ERR Unsupported option {text_of(word)}")
    given = {word.upper().decode() for word in arguments[3:]}
    if "NX" in given and len(given) > 1:
        raise RedisError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if "GT" in given and "LT" in given:
        raise RedisError("ERR GT and LT options at the same time are not compatible")
    given_ms = integer(arguments[2]) * (1 if name.startswith(b"P") else 1000)
    ttl_ms = max(-1, given_ms - (staged.wall_ms if name.endswith(b"AT") else 0))
    if ttl_ms > LONGEST_MS or given_ms < -(1 << 63):
        raise RedisError(f"ERR invalid expire time in '{name.decode().lower()}' command")
    if staged.stored(key) is None:
        return 0
    if given:
        before_ms = staged.ttl_ms(key)
        if before_ms is not None and name.endswith(b"AT") and ttl_ms > 0:
            before_ms = date_ms_of(before_ms, staged.wall_ms) - staged.wall_ms
        # For GT and LT, a key that does not expire has an infinite time to live.
        has_reason = {
            "NX": before_ms is None,
            "XX": before_ms is not None,
            "GT": before_ms is not None and ttl_ms > before_ms,
            "LT": before_ms is None or ttl_ms < before_ms,
        }
        if not all(has_reason[option] for option in given):
            return 0
    staged.expire(key, ttl_ms)
    return 1


@data("persist", 2, writes=True)
def persist(staged: StagedChanges, arguments: Arguments) -> Any:
    if staged.stored(arguments[1]) is None or staged.ttl_ms(arguments[1]) is None:
        return 0
    staged.expire(arguments[1], None)
    return 1


@data("ttl", 2)
@data("pttl", 2)
@data("expiretime", 2)
@data("pexpiretime", 2)
def ttl(staged: StagedChanges, arguments: Arguments) -> Any:
    """Returns -2 if the key does not exist, and -1 if it has no expiry."""
    name, key = arguments[0].upper(), arguments[1]
    if staged.stored(key) is None:
        return -2
    left_ms = staged.ttl_ms(key)
    if left_ms is None:
        return -1
    if name.endswith(b"TIME"):
        left_ms = date_ms_of(left_ms, staged.wall_ms)
    return left_ms if name.startswith(b"P") else (left_ms + 500) // 1000
