"""Implements the Redis commands that set and read the expiry of hash fields."""

from typing import Any

from mufakat_server.services.cache.replicated.layouts import DEADLINE_MS_MAX

from ..datatypes.containers import count_elements
from ..resp.numbers import at_least, integer
from ..resp.replies import RedisError
from ..staging.changes import StagedChanges
from ..staging.pacing import paced, paced_strings
from ..table import Arguments, data
from .hashes import Hash

#: The replies for one field.
NO_FIELD, NO_EXPIRY, SKIPPED, CHANGED, DELETED = -2, -1, 0, 1, 2


def _fields(staged: StagedChanges, words: Arguments, problem: str) -> Arguments:
    """Parses `FIELDS numfields field ...`. `problem` is the error text for an invalid number."""
    if words[0].upper() != b"FIELDS":
        raise RedisError("ERR Mandatory argument FIELDS is missing or not at the right position")
    if at_least(1, words[1], problem) != len(words) - 2:
        raise RedisError("ERR The `numfields` parameter must match the number of arguments")
    count_elements(staged, len(words) - 2)
    return words[2:]


def _deadlines(found: Hash, fields: Arguments) -> dict[bytes, int]:
    """Returns the deadline of each field, or `NO_FIELD` or `NO_EXPIRY`."""
    rows = zip(paced_strings(found.staged, fields), found.get_all(fields), found.deadlines_ms(fields), strict=True)
    return {field: NO_FIELD if value is None else deadline_ms or NO_EXPIRY for field, value, deadline_ms in rows}


def _new_deadline_ms(name: bytes, word: bytes, wall_ms: int) -> int:
    given = integer(word)
    if given < 0:
        raise RedisError("ERR invalid expire time, must be >= 0")
    deadline_ms = given * (1 if name.startswith(b"HP") else 1000) + (0 if name.endswith(b"AT") else wall_ms)
    if deadline_ms > DEADLINE_MS_MAX:
        raise RedisError(f"ERR invalid expire time in '{name.decode().lower()}' command")
    return deadline_ms


def _is_met(condition: bytes, before_ms: int, deadline_ms: int) -> bool:
    # For GT and LT, a field that does not expire has an infinite time to live.
    if before_ms == NO_EXPIRY:
        return condition not in (b"XX", b"GT")
    if condition in (b"GT", b"LT"):
        return deadline_ms > before_ms if condition == b"GT" else deadline_ms < before_ms
    return condition != b"NX"


@data("hexpire", -6, writes=True)
@data("hpexpire", -6, writes=True)
@data("hexpireat", -6, writes=True)
@data("hpexpireat", -6, writes=True)
def hexpire(staged: StagedChanges, arguments: Arguments) -> Any:
    found = Hash(staged, arguments[1])
    deadline_ms = _new_deadline_ms(arguments[0].upper(), arguments[2], staged.wall_ms)
    condition = arguments[3].upper() if arguments[3].upper() in (b"NX", b"XX", b"GT", b"LT") else b""
    fields = _fields(staged, arguments[4 if condition else 3 :], "Parameter `numFields` should be greater than 0")
    deadlines, is_past = _deadlines(found, fields), deadline_ms <= staged.wall_ms
    replies, changed = [], []
    for field in paced_strings(staged, fields):
        if deadlines[field] == NO_FIELD:
            replies.append(NO_FIELD)
        elif _is_met(condition, deadlines[field], deadline_ms):
            replies.append(DELETED if is_past else CHANGED)
            changed.append(field)
            deadlines[field] = NO_FIELD if is_past else deadline_ms
        else:
            replies.append(SKIPPED)
    if is_past:
        found.remove_all(changed)
    elif changed:
        found.expire_all(changed, deadline_ms)
    return replies


@data("hpersist", -5, writes=True)
def hpersist(staged: StagedChanges, arguments: Arguments) -> Any:
    found = Hash(staged, arguments[1])
    fields = _fields(staged, arguments[2:], "Number of fields must be a positive integer")
    deadlines, replies = _deadlines(found, fields), []
    for field in paced_strings(staged, fields):
        replies.append(min(deadlines[field], CHANGED))
        deadlines[field] = min(deadlines[field], NO_EXPIRY)
    found.persist_all(fields)
    return replies


@data("httl", -5)
@data("hpttl", -5)
@data("hexpiretime", -5)
@data("hpexpiretime", -5)
def httl(staged: StagedChanges, arguments: Arguments) -> Any:
    name, found = arguments[0].upper(), Hash(staged, arguments[1])
    fields = _fields(staged, arguments[2:], "Number of fields must be a positive integer")
    unit_ms, since_ms = 1 if name.startswith(b"HP") else 1000, 0 if name.endswith(b"TIME") else staged.wall_ms
    deadlines = map(_deadlines(found, fields).__getitem__, paced(staged, fields))
    # Unlike `TTL`, these commands round up.
    return [each if each < 0 else (each - since_ms + unit_ms - 1) // unit_ms for each in deadlines]
