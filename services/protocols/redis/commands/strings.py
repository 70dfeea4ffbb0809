"""Implements the Redis string commands."""

from typing import Any

from mufakat_server.services.cache.replicated.commands import KEEP_EXPIRY
from mufakat_server.services.cache.replicated.layouts import type_of

from ..datatypes.containers import count_elements
from ..resp.errors import not_an_integer
from ..resp.expiry_options import EXPIRIES, ttl_ms_of
from ..resp.numbers import checked_sum, decimal, integer, one_of, options, sum_text
from ..resp.replies import OK, RedisError
from ..resp.values import whole_number
from ..staging.changes import StagedChanges
from ..staging.pacing import paced, paced_dict
from ..table import ALL_KEYS, Arguments, data
from .bitmaps import Bitmap, check_length


@data("get", 2)
def get(staged: StagedChanges, arguments: Arguments) -> Any:
    return staged.get(arguments[1])


@data("mget", -2, ALL_KEYS)
def mget(staged: StagedChanges, arguments: Arguments) -> Any:
    count_elements(staged, len(arguments) - 1)
    found = ((key, staged.stored(key)) for key in paced(staged, arguments[1:]))
    return [staged.get(key) if stored is not None and type_of(stored) == "string" else None for key, stored in found]


@data("strlen", 2)
def strlen(staged: StagedChanges, arguments: Arguments) -> Any:
    return Bitmap(staged, arguments[1]).length


@data("getrange", 4)
@data("substr", 4)
def getrange(staged: StagedChanges, arguments: Arguments) -> Any:
    first, last = integer(arguments[2]), integer(arguments[3])
    found = Bitmap(staged, arguments[1])
    if first < 0 and last < 0 and first > last:
        return b""
    first, last = (max(0, each + found.length) if each < 0 else each for each in (first, last))
    stop = max(first, min(found.length, last + 1))
    staged.spend_bytes(stop - first)
    return found.get(first, stop)


def options_of_set(arguments: Arguments) -> dict[str, bytes]:
    """Parses the options of `SET`. Raises `RedisError` if they are invalid or conflict."""
    given = options(arguments[3:], flags="NX XX GET KEEPTTL", valued="EX PX EXAT PXAT IFEQ IFNE")
    if len(given) > 1:
        one_of(given, "KEEPTTL", *EXPIRIES)
        one_of(given, "NX", "XX", "IFEQ", "IFNE")
    return given


@data("set", -3, writes=True)
def set_value(staged: StagedChanges, arguments: Arguments) -> Any:
    key, value = arguments[1], arguments[2]
    if len(arguments) == 3:
        staged.set(key, value)
        return OK
    given = options_of_set(arguments)
    condition = one_of(given, "NX", "XX", "IFEQ", "IFNE")
    ttl_ms = KEEP_EXPIRY if "KEEPTTL" in given else ttl_ms_of(given, staged.wall_ms, "set")
    # `NX` and `XX` accept a key of any type.
    needs_value = "GET" in given or condition.startswith("IF")
    # The next batch predicts a kept expiry from the stored row, so the write must check its version.
    is_read = condition or ttl_ms == KEEP_EXPIRY
    before = staged.get(key) if needs_value else staged.stored(key) if is_read else None
    holds = not condition or _holds(condition, before, given[condition])
    if holds:
        if condition == "NX" and ttl_ms is None:
            staged.intent.missing[staged.name(key)] = None
        staged.set(key, value, ttl_ms, is_pinned=condition == "NX" and ttl_ms is not None)
    if "GET" in given:
        return before
    return OK if holds else None


def _holds(condition: str, before: object, operand: bytes) -> bool:
    if condition in ("NX", "XX"):
        return (before is None) == (condition == "NX")
    return (before == operand) == (condition == "IFEQ")


@data("setnx", 3, writes=True)
def setnx(staged: StagedChanges, arguments: Arguments) -> Any:
    if staged.exists(arguments[1]):
        return 0
    staged.set(arguments[1], arguments[2])
    return 1


@data("setex", 4, writes=True)
@data("psetex", 4, writes=True)
def setex(staged: StagedChanges, arguments: Arguments) -> Any:
    name = arguments[0].decode().lower()
    expiry = {"PX" if name == "psetex" else "EX": arguments[2]}
    staged.set(arguments[1], arguments[3], ttl_ms_of(expiry, staged.wall_ms, name))
    return OK


@data("getset", 3, writes=True)
def getset(staged: StagedChanges, arguments: Arguments) -> Any:
    before = staged.get(arguments[1])
    staged.set(arguments[1], arguments[2])
    return before


@data("getdel", 2, writes=True)
def getdel(staged: StagedChanges, arguments: Arguments) -> Any:
    before = staged.get(arguments[1])
    # Remove even a missing key. This stops a client that is computing the key's value from caching a stale result.
    staged.remove(arguments[1])
    return before


@data("getex", -2, writes=True)
def getex(staged: StagedChanges, arguments: Arguments) -> Any:
    given = options(arguments[2:], flags="PERSIST", valued=" ".join(EXPIRIES))
    one_of(given, "PERSIST", *EXPIRIES)
    value = staged.get(arguments[1])
    if value is not None and given:
        staged.expire(arguments[1], ttl_ms_of(given, staged.wall_ms, "getex"))
    return value


def _pairs(staged: StagedChanges, arguments: Arguments) -> dict[bytes, bytes]:
    """Parses key-value pairs. If a key appears twice, its last value wins."""
    if len(arguments) % 2 == 0:
        raise RedisError(f"ERR wrong number of arguments for '{arguments[0].decode().lower()}' command")
    staged.spend_elements(len(arguments) // 2)
    return paced_dict(staged, arguments[1:])


@data("mset", -3, (1, -1, 2), writes=True)
def mset(staged: StagedChanges, arguments: Arguments) -> Any:
    for key, value in _pairs(staged, arguments).items():
        staged.set(key, value)
    return OK


@data("msetnx", -3, (1, -1, 2), writes=True)
def msetnx(staged: StagedChanges, arguments: Arguments) -> Any:
    pairs = _pairs(staged, arguments)
    if any(map(staged.exists, paced(staged, pairs))):
        return 0
    mset(staged, arguments)
    return 1


@data("append", 3, writes=True)
def append(staged: StagedChanges, arguments: Arguments) -> Any:
    value = (staged.get(arguments[1]) or b"") + arguments[2]
    staged.edit(arguments[1], value)
    return len(value)


@data("setrange", 4, writes=True)
def setrange(staged: StagedChanges, arguments: Arguments) -> Any:
    offset, piece = integer(arguments[2]), arguments[3]
    if offset < 0:
        raise RedisError("ERR offset is out of range")
    value = staged.get(arguments[1]) or b""
    if not piece:
        return len(value)
    check_length(staged, offset + len(piece))
    value = value[:offset].ljust(offset, b"\0") + piece + value[offset + len(piece) :]
    staged.edit(arguments[1], value)
    return len(value)


@data("incr", 2, writes=True)
@data("decr", 2, writes=True)
@data("incrby", 3, writes=True)
@data("decrby", 3, writes=True)
def incr(staged: StagedChanges, arguments: Arguments) -> Any:
    by = integer(arguments[2]) if len(arguments) > 2 else 1
    if arguments[0].upper().startswith(b"DECR"):
        by = -by
        if whole_number(b"%d" % by) is None:
            raise RedisError("ERR decrement would overflow")
    value = staged.get(arguments[1])
    number = 0 if value is None else whole_number(value)
    if number is None:
        raise not_an_integer()
    staged.edit(arguments[1], checked_sum(number, by))
    staged.intent.counters[staged.name(arguments[1])] = None
    return number + by


@data("incrbyfloat", 3, writes=True)
def incrbyfloat(staged: StagedChanges, arguments: Arguments) -> Any:
    value = staged.get(arguments[1])
    total = sum_text(decimal(b"0" if value is None else value), decimal(arguments[2]))
    staged.edit(arguments[1], total)
    staged.intent.counters[staged.name(arguments[1])] = None
    return total
