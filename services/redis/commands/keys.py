"""Implements the generic Redis commands on keys: existence, deletion, renaming and expiry."""

from typing import Any

from mufakat_server.services.redis.expiries import LONGEST_MS
from mufakat_server.services.redis.numbers import integer, options
from mufakat_server.services.redis.replies import OK, RedisError
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.table import ALL_KEYS, Arguments, data


@data("exists", -2, ALL_KEYS)
@data("touch", -2, ALL_KEYS)
def exists(staged: StagedChanges, arguments: Arguments) -> Any:
    return sum(staged.stored(key) is not None for key in arguments[1:])


@data("type", 2)
def type_of(staged: StagedChanges, arguments: Arguments) -> Any:
    return "none" if staged.stored(arguments[1]) is None else "string"


@data("del", -2, ALL_KEYS, writes=True)
@data("unlink", -2, ALL_KEYS, writes=True)
def delete(staged: StagedChanges, arguments: Arguments) -> Any:
    found = 0
    for key in arguments[1:]:
        found += staged.stored(key) is not None
        # Remove the key even if it is missing. Another client may be computing a value for it under a fill lease.
        # The removal ends that lease, so the value, which may now be stale, cannot be stored.
        staged.remove(key)
    return found


def _copy(staged: StagedChanges, source: bytes, destination: bytes) -> None:
    stored = staged.stored(source)
    assert stored is not None, "the caller checked that the source exists"
    staged.store(destination, stored, staged.ttl_ms(source))


@data("rename", 3, (1, 2, 1), writes=True)
def rename(staged: StagedChanges, arguments: Arguments) -> Any:
    _, source, destination = arguments
    if staged.stored(source) is None:
        raise RedisError("ERR no such key")
    if source != destination:
        _copy(staged, source, destination)
        staged.remove(source)
    return OK


@data("renamenx", 3, (1, 2, 1), writes=True)
def renamenx(staged: StagedChanges, arguments: Arguments) -> Any:
    _, source, destination = arguments
    if staged.stored(source) is None:
        raise RedisError("ERR no such key")
    if staged.stored(destination) is not None:
        return 0
    rename(staged, arguments)
    return 1


@data("copy", -3, (1, 2, 1), writes=True)
def copy(staged: StagedChanges, arguments: Arguments) -> Any:
    _, source, destination = arguments[:3]
    given = options(arguments[3:], flags="REPLACE", valued="DB")
    if given.get("DB", b"0") != b"0":
        raise RedisError("ERR DB index is out of range")
    if source == destination:
        raise RedisError("ERR source and destination objects are the same")
    if staged.stored(source) is None or ("REPLACE" not in given and staged.stored(destination) is not None):
        return 0
    _copy(staged, source, destination)
    return 1


@data("expire", -3, writes=True)
@data("pexpire", -3, writes=True)
@data("expireat", -3, writes=True)
@data("pexpireat", -3, writes=True)
def expire(staged: StagedChanges, arguments: Arguments) -> Any:
    name, key, number = arguments[0].upper(), arguments[1], integer(arguments[2])
    given = options(arguments[3:], flags="NX XX GT LT")
    if "NX" in given and len(given) > 1:
        raise RedisError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if "GT" in given and "LT" in given:
        raise RedisError("ERR GT and LT options at the same time are not compatible")
    ttl_ms = number * (1 if name.startswith(b"P") else 1000) - (staged.wall_ms if name.endswith(b"AT") else 0)
    if abs(ttl_ms) > LONGEST_MS:
        raise RedisError(f"ERR invalid expire time in '{name.decode().lower()}' command")
    if staged.stored(key) is None:
        return 0
    if given:
        before_ms = staged.ttl_ms(key)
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
        left_ms += staged.wall_ms
    return left_ms if name.startswith(b"P") else (left_ms + 500) // 1000
