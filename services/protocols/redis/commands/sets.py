"""Implements the Redis set commands."""

from typing import Any

from mufakat_server.services.cache.replicated.layouts import SET, hashed

from ..datatypes.containers import (
    Container,
    accept,
    count_elements,
    hashed_all,
    replace,
    sample,
    scan_options,
    unhashed,
)
from ..resp.errors import syntax_error
from ..resp.numbers import at_least, options, pop_count, signed_count
from ..resp.replies import Members, RedisError
from ..resp.values import whole_number
from ..staging.changes import StagedChanges
from ..staging.pacing import ordered, paced, paced_strings
from ..table import ALL_KEYS, NO_KEYS, TWO_KEYS, Arguments, data

#: Replies with up to this many members are sorted. Redis sorts small sets of integers, and programs rely on it.
SORTED_MAX = 512


def members_of(staged: StagedChanges, keys: list[bytes]) -> list[bytes]:
    members = unhashed(staged, keys)
    if len(members) <= SORTED_MAX:
        members.sort(key=None if None in map(whole_number, members) else int)
    return members


@data("sadd", -3, writes=True)
def sadd(staged: StagedChanges, arguments: Arguments) -> Any:
    accept(staged, arguments[2:])
    added = dict.fromkeys(hashed_all(staged, arguments[2:]), b"")
    return Container(staged, arguments[1], SET).update(added)


@data("srem", -3, writes=True)
def srem(staged: StagedChanges, arguments: Arguments) -> Any:
    staged.spend_elements(len(arguments) - 2)
    return -Container(staged, arguments[1], SET).update(dict.fromkeys(hashed_all(staged, arguments[2:])))


@data("scard", 2)
def scard(staged: StagedChanges, arguments: Arguments) -> Any:
    return Container(staged, arguments[1], SET).count


@data("smembers", 2)
def smembers(staged: StagedChanges, arguments: Arguments) -> Any:
    found = Container(staged, arguments[1], SET)
    return Members(members_of(staged, found.read(0, found.count)[0]))


@data("smismember", -3)
def smismember(staged: StagedChanges, arguments: Arguments) -> Any:
    count_elements(staged, len(arguments) - 2)
    found = Container(staged, arguments[1], SET).values_of([*hashed_all(staged, arguments[2:])])
    return [int(value is not None) for value in paced(staged, found)]


@data("sismember", 3)
def sismember(staged: StagedChanges, arguments: Arguments) -> Any:
    return smismember(staged, arguments)[0]


@data("smove", 4, TWO_KEYS, writes=True)
def smove(staged: StagedChanges, arguments: Arguments) -> Any:
    source, key = Container(staged, arguments[1], SET), hashed(arguments[3])
    if not source.count:
        return 0
    if arguments[1] == arguments[2]:
        return int(source.find(key)[1] is not None)
    target = Container(staged, arguments[2], SET)
    if not source.update({key: None}):
        return 0
    staged.spend_bytes(len(key))
    target.update({key: b""})
    return 1


@data("srandmember", -2)
def srandmember(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) > 3:
        raise syntax_error()
    count = signed_count(arguments[2]) if len(arguments) == 3 else 1
    found = Container(staged, arguments[1], SET)
    members = unhashed(staged, sample(found, 0, found.count, count)[0])
    return members if len(arguments) == 3 else next(iter(members), None)


@data("spop", -2, writes=True)
def spop(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) > 3:
        raise syntax_error()
    count = pop_count(arguments)
    found = Container(staged, arguments[1], SET)
    keys = sample(found, 0, found.count, count)[0]
    found.update(dict.fromkeys(paced_strings(staged, keys)))
    members = Members(unhashed(staged, keys))
    return members if len(arguments) == 3 else next(iter(members), None)


def _combine(staged: StagedChanges, name: bytes, keys: Arguments) -> list[bytes]:
    """Returns an intersection, union or difference, sorted. Each member has its stored form: checksum + member."""
    sets = [Container(staged, key, SET) for key in paced(staged, keys)]
    if name.startswith(b"SUNION"):
        return ordered(staged, {key: None for each in sets for key, _ in each.elements(0, each.count)})
    is_intersection = name.startswith(b"SINTER")
    first = min(paced(staged, sets), key=lambda each: each.count) if is_intersection else sets[0]
    result = first.load(0, first.count)[0]
    for other in paced(staged, sets):
        if other is not first:
            pairs = zip(paced(staged, result), other.values_of(result), strict=True)
            result = [key for key, value in pairs if (value is not None) == is_intersection]
    return result


@data("sinter", -2, ALL_KEYS)
@data("sunion", -2, ALL_KEYS)
@data("sdiff", -2, ALL_KEYS)
def combine(staged: StagedChanges, arguments: Arguments) -> Any:
    keys = _combine(staged, arguments[0].upper(), arguments[1:])
    count_elements(staged, len(keys))
    staged.spend_bytes(sum(map(len, paced(staged, keys))))
    return Members(members_of(staged, keys))


@data("sinterstore", -3, ALL_KEYS, writes=True)
@data("sunionstore", -3, ALL_KEYS, writes=True)
@data("sdiffstore", -3, ALL_KEYS, writes=True)
def store(staged: StagedChanges, arguments: Arguments) -> Any:
    keys = _combine(staged, arguments[0].upper(), arguments[2:])
    count_elements(staged, len(keys))
    replace(staged, arguments[1], SET, keys, [b""] * len(keys))
    return len(keys)


@data("sintercard", -3, NO_KEYS)
def sintercard(staged: StagedChanges, arguments: Arguments) -> Any:
    end = 2 + at_least(1, arguments[1], "numkeys should be greater than 0")
    if end > len(arguments):
        raise RedisError("ERR Number of keys can't be greater than number of args")
    limit = at_least(0, options(arguments[end:], valued="LIMIT").get("LIMIT", b"0"), "LIMIT can't be negative")
    count = len(_combine(staged, b"SINTER", arguments[2:end]))
    return min(count, limit or count)


@data("sscan", -3)
def sscan(staged: StagedChanges, arguments: Arguments) -> Any:
    found = Container(staged, arguments[1], SET)
    cursor, pairs = found.scan(scan_options(arguments), b"", found.count)
    return [cursor, [member for member, _ in pairs]]
