"""Implements the Redis set commands."""

from collections.abc import Iterable
from typing import Any

from mufakat_server.services.cache.layouts import CHECKSUM_BYTES, SET, hashed
from mufakat_server.services.redis.containers import Container, replace, sample
from mufakat_server.services.redis.errors import syntax_error
from mufakat_server.services.redis.numbers import at_least, options, pop_count, signed_count
from mufakat_server.services.redis.replies import Members, RedisError
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.table import ALL_KEYS, NO_KEYS, TWO_KEYS, Arguments, data
from mufakat_server.services.redis.values import whole_number

#: Replies with up to this many members are sorted. Redis sorts small sets of integers, and programs rely on it.
SORTED_MAX = 512


def members_of(keys: Iterable[bytes]) -> list[bytes]:
    members = [key[CHECKSUM_BYTES:] for key in keys]
    if len(members) <= SORTED_MAX:
        members.sort(key=None if None in map(whole_number, members) else int)
    return members


@data("sadd", -3, writes=True, item_words=1)
def sadd(staged: StagedChanges, arguments: Arguments) -> Any:
    added = dict.fromkeys(map(hashed, arguments[2:]), b"")
    return len(added) - Container(staged, arguments[1], SET).update(added)


@data("srem", -3, writes=True, item_words=1)
def srem(staged: StagedChanges, arguments: Arguments) -> Any:
    return Container(staged, arguments[1], SET).update(dict.fromkeys(map(hashed, arguments[2:])))


@data("scard", 2)
def scard(staged: StagedChanges, arguments: Arguments) -> Any:
    return Container(staged, arguments[1], SET).count


@data("smembers", 2)
def smembers(staged: StagedChanges, arguments: Arguments) -> Any:
    found = Container(staged, arguments[1], SET)
    return Members(members_of(found.read(0, found.count)[0]))


@data("smismember", -3)
def smismember(staged: StagedChanges, arguments: Arguments) -> Any:
    found = Container(staged, arguments[1], SET).find_all([*map(hashed, arguments[2:])])
    return [int(value is not None) for _, value in found]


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
    target.update({key: b""})
    return 1


@data("srandmember", -2)
def srandmember(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) > 3:
        raise syntax_error()
    count = signed_count(arguments[2]) if len(arguments) == 3 else 1
    found = Container(staged, arguments[1], SET)
    members = [key[CHECKSUM_BYTES:] for key in sample(found, 0, found.count, count)[0]]
    return members if len(arguments) == 3 else next(iter(members), None)


@data("spop", -2, writes=True)
def spop(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) > 3:
        raise syntax_error()
    count = pop_count(arguments)
    found = Container(staged, arguments[1], SET)
    keys = sample(found, 0, found.count, count)[0]
    found.update(dict.fromkeys(keys))
    staged.consumes |= bool(keys)
    members = Members(key[CHECKSUM_BYTES:] for key in keys)
    return members if len(arguments) == 3 else next(iter(members), None)


def _combine(staged: StagedChanges, name: bytes, keys: Arguments) -> list[bytes]:
    """Returns an intersection, union or difference, sorted. Each member has its stored form: checksum + member."""
    sets = [Container(staged, key, SET) for key in keys]
    if name.startswith(b"SUNION"):
        return sorted({key for each in sets for key in each.read(0, each.count, weight=2)[0]})
    is_intersection = name.startswith(b"SINTER")
    first, *others = sorted(sets, key=lambda each: each.count) if is_intersection else sets
    result = first.read(0, first.count)[0]
    for other in others:
        pairs = zip(result, other.find_all(result), strict=True)
        result = [key for key, (_, value) in pairs if (value is not None) == is_intersection]
    return result


@data("sinter", -2, ALL_KEYS)
@data("sunion", -2, ALL_KEYS)
@data("sdiff", -2, ALL_KEYS)
def combine(staged: StagedChanges, arguments: Arguments) -> Any:
    return Members(members_of(_combine(staged, arguments[0].upper(), arguments[1:])))


@data("sinterstore", -3, ALL_KEYS, writes=True)
@data("sunionstore", -3, ALL_KEYS, writes=True)
@data("sdiffstore", -3, ALL_KEYS, writes=True)
def store(staged: StagedChanges, arguments: Arguments) -> Any:
    keys = _combine(staged, arguments[0].upper(), arguments[2:])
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
    cursor, pairs = found.scan(arguments, b"", found.count)
    return [cursor, [member for member, _ in pairs]]
