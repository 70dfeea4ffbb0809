"""Strings: one value under one key."""

from typing import Any

from mufakat_server.services.cache.replicated.commands import KEEP_EXPIRY
from mufakat_server.services.redis.errors import not_an_integer
from mufakat_server.services.redis.expiries import EXPIRIES, ttl_ms_of
from mufakat_server.services.redis.numbers import decimal, integer, one_of, options, sum_text
from mufakat_server.services.redis.replies import OK, RedisError
from mufakat_server.services.redis.staging import Draft
from mufakat_server.services.redis.table import ALL_KEYS, Arguments, data
from mufakat_server.services.redis.values import whole_number

#: As Redis has it: bytes that a value may have after `SETRANGE`. The store has bounds of its own.
_OFFSET_MAX = 512 << 20


@data("get", 2)
def get(draft: Draft, arguments: Arguments) -> Any:
    return draft.get(arguments[1])


@data("mget", -2, ALL_KEYS)
def mget(draft: Draft, arguments: Arguments) -> Any:
    return [draft.get(key) for key in arguments[1:]]


@data("strlen", 2)
def strlen(draft: Draft, arguments: Arguments) -> Any:
    return len(draft.get(arguments[1]) or b"")


@data("getrange", 4)
@data("substr", 4)
def getrange(draft: Draft, arguments: Arguments) -> Any:
    first, last = integer(arguments[2]), integer(arguments[3])
    value = draft.get(arguments[1]) or b""
    if first < 0 and last < 0 and first > last:
        return b""
    first, last = (max(0, each + len(value)) if each < 0 else each for each in (first, last))
    return value[first : last + 1]


def options_of_set(arguments: Arguments) -> dict[str, bytes]:
    """Raises: RedisError: they are none, or do not go together."""
    given = options(arguments[3:], flags="NX XX GET KEEPTTL", valued=f"{' '.join(EXPIRIES)} IFEQ IFNE")
    one_of(given, "KEEPTTL", *EXPIRIES)
    one_of(given, "NX", "XX", "IFEQ", "IFNE")
    return given


@data("set", -3, writes=True)
def set_value(draft: Draft, arguments: Arguments) -> Any:
    key, value = arguments[1], arguments[2]
    if len(arguments) == 3:
        draft.set(key, value)
        return OK
    given = options_of_set(arguments)
    condition = one_of(given, "NX", "XX", "IFEQ", "IFNE")
    ttl_ms = KEEP_EXPIRY if "KEEPTTL" in given else ttl_ms_of(given, draft.wall_ms, "set")
    before = draft.get(key) if condition or "GET" in given else None
    holds = {
        "": True,
        "NX": before is None,
        "XX": before is not None,
        "IFEQ": before is not None and before == given.get("IFEQ"),
        "IFNE": before is None or before != given.get("IFNE"),
    }[condition]
    if holds:
        draft.set(key, value, ttl_ms, is_pinned=condition == "NX" and ttl_ms is not None)
    if "GET" in given:
        return before
    return OK if holds else None


@data("setnx", 3, writes=True)
def setnx(draft: Draft, arguments: Arguments) -> Any:
    if draft.stored(arguments[1]) is not None:
        return 0
    draft.set(arguments[1], arguments[2])
    return 1


@data("setex", 4, writes=True)
@data("psetex", 4, writes=True)
def setex(draft: Draft, arguments: Arguments) -> Any:
    name = arguments[0].decode().lower()
    expiry = {"PX" if name == "psetex" else "EX": arguments[2]}
    draft.set(arguments[1], arguments[3], ttl_ms_of(expiry, draft.wall_ms, name))
    return OK


@data("getset", 3, writes=True)
def getset(draft: Draft, arguments: Arguments) -> Any:
    before = draft.get(arguments[1])
    draft.set(arguments[1], arguments[2])
    return before


@data("getdel", 2, writes=True)
def getdel(draft: Draft, arguments: Arguments) -> Any:
    before = draft.get(arguments[1])
    # As for `del`.
    draft.remove(arguments[1])
    return before


@data("getex", -2, writes=True)
def getex(draft: Draft, arguments: Arguments) -> Any:
    given = options(arguments[2:], flags="PERSIST", valued=" ".join(EXPIRIES))
    one_of(given, "PERSIST", *EXPIRIES)
    value = draft.get(arguments[1])
    if value is not None and given:
        draft.expire(arguments[1], ttl_ms_of(given, draft.wall_ms, "getex"))
    return value


def _pairs(arguments: Arguments) -> dict[bytes, bytes]:
    """Keys and values, the last value where a key comes twice."""
    if len(arguments) % 2 == 0:
        raise RedisError(f"ERR wrong number of arguments for '{arguments[0].decode().lower()}' command")
    return dict(zip(arguments[1::2], arguments[2::2], strict=True))


@data("mset", -3, (1, -1, 2), writes=True)
def mset(draft: Draft, arguments: Arguments) -> Any:
    for key, value in _pairs(arguments).items():
        draft.set(key, value)
    return OK


@data("msetnx", -3, (1, -1, 2), writes=True)
def msetnx(draft: Draft, arguments: Arguments) -> Any:
    pairs = _pairs(arguments)
    if any(draft.stored(key) is not None for key in pairs):
        return 0
    mset(draft, arguments)
    return 1


@data("append", 3, writes=True)
def append(draft: Draft, arguments: Arguments) -> Any:
    value = (draft.get(arguments[1]) or b"") + arguments[2]
    draft.edit(arguments[1], value)
    return len(value)


@data("setrange", 4, writes=True)
def setrange(draft: Draft, arguments: Arguments) -> Any:
    offset, piece = integer(arguments[2]), arguments[3]
    if offset < 0:
        raise RedisError("ERR offset is out of range")
    value = draft.get(arguments[1]) or b""
    if not piece:
        return len(value)
    if offset + len(piece) > min(_OFFSET_MAX, draft.value_bytes_max):
        raise RedisError("ERR string exceeds maximum allowed size")
    value = value[:offset].ljust(offset, b"\0") + piece + value[offset + len(piece) :]
    draft.edit(arguments[1], value)
    return len(value)


@data("incr", 2, writes=True)
@data("decr", 2, writes=True)
@data("incrby", 3, writes=True)
@data("decrby", 3, writes=True)
def incr(draft: Draft, arguments: Arguments) -> Any:
    by = integer(arguments[2]) if len(arguments) > 2 else 1
    if arguments[0].upper().startswith(b"DECR"):
        by = -by
        if whole_number(b"%d" % by) is None:
            raise RedisError("ERR decrement would overflow")
    value = draft.get(arguments[1])
    number = 0 if value is None else whole_number(value)
    if number is None:
        raise not_an_integer()
    total = b"%d" % (number + by)
    if whole_number(total) is None:
        raise RedisError("ERR increment or decrement would overflow")
    draft.edit(arguments[1], total)
    return number + by


@data("incrbyfloat", 3, writes=True)
def incrbyfloat(draft: Draft, arguments: Arguments) -> Any:
    value = draft.get(arguments[1])
    total = sum_text(decimal(b"0" if value is None else value), decimal(arguments[2]))
    draft.edit(arguments[1], total)
    return total
