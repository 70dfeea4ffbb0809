"""Implements the Redis hash commands."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from mufakat_server.services.cache.layouts import CHECKSUM_BYTES, HASH, SMALL_HASH, hashed
from mufakat_server.services.cache.replicated.collection import Collection, Page, size_of
from mufakat_server.services.redis.containers import FIND_STEPS, Container, matches, sample, scan_options
from mufakat_server.services.redis.errors import wrong_arguments
from mufakat_server.services.redis.numbers import checked_sum, decimal, draw_count, integer, sum_text
from mufakat_server.services.redis.replies import OK, Pairs, RedisError
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.table import Arguments, data
from mufakat_server.services.redis.values import whole_number

#: A hash within both limits keeps its fields in insertion order. Programs rely on this order in small Redis hashes.
SMALL_COUNT_MAX, SMALL_BYTES_MAX = 128, 16 << 10


class Hash(Container):
    __slots__ = ()

    def __init__(self, staged: StagedChanges, key: bytes) -> None:
        super().__init__(staged, key, SMALL_HASH)

    @property
    def is_small(self) -> bool:
        return self.value.kind == SMALL_HASH

    def get(self, field: bytes) -> bytes | None:
        return self.get_all([field])[0]

    def get_all(self, fields: Sequence[bytes]) -> list[bytes | None]:
        if self.is_small:
            found = [*map(dict(zip(*self._small(), strict=True)).get, fields)]
        else:
            found = [value for _, value in self.find_all([*map(hashed, fields)])]
        self.staged.spend_bytes(sum(map(len, filter(None, found))))
        return found

    def fields_of(self, keys: list[bytes]) -> list[bytes]:
        return keys if self.is_small else [key[CHECKSUM_BYTES:] for key in keys]

    def set_all(self, pairs: Mapping[bytes, bytes]) -> int:
        """Sets these fields, and returns how many of them are new."""
        if not self.is_small:
            return len(pairs) - self.update({hashed(field): value for field, value in pairs.items()})
        fields, values = self._small()
        new = [field for field in pairs if field not in fields] if len(pairs) <= SMALL_COUNT_MAX else [*pairs]
        size = self.value.size + size_of([*pairs], [*pairs.values()])
        if len(fields) + len(new) > SMALL_COUNT_MAX or size > SMALL_BYTES_MAX:
            joined = dict(zip(fields, values, strict=True)) | dict(pairs)
            keys = sorted(map(hashed, joined))
            self.value = Collection(HASH, self.value.root)
            self.splice(0, len(fields), keys, [joined[key[CHECKSUM_BYTES:]] for key in keys])
            return len(joined) - len(fields)
        if len(new) < len(pairs):
            for position in [fields.index(field) for field in pairs if field in fields]:
                self.splice(position, position + 1, [fields[position]], [pairs[fields[position]]])
        self.splice(len(fields), len(fields), new, [pairs[field] for field in new])
        return len(new)

    def remove_all(self, fields: Iterable[bytes]) -> int:
        if not self.is_small:
            return self.update(dict.fromkeys(map(hashed, fields)))
        removed = set(fields)
        positions = [position for position, field in enumerate(self._small()[0]) if field in removed]
        for position in reversed(positions):
            self.cut(position, position + 1)
        return len(positions)

    def _small(self) -> Page:
        self.staged.spend(FIND_STEPS + self.count)
        return self.value.read(0, self.count)


@data("hset", -4, writes=True, item_words=2)
@data("hmset", -4, writes=True, item_words=2)
def hset(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) % 2:
        raise wrong_arguments(arguments[0])
    added = Hash(staged, arguments[1]).set_all(dict(zip(arguments[2::2], arguments[3::2], strict=True)))
    return added if arguments[0].upper() == b"HSET" else OK


@data("hsetnx", 4, writes=True)
def hsetnx(staged: StagedChanges, arguments: Arguments) -> Any:
    _, key, field, value = arguments
    found = Hash(staged, key)
    return found.set_all({field: value}) if found.get(field) is None else 0


@data("hdel", -3, writes=True, item_words=1)
def hdel(staged: StagedChanges, arguments: Arguments) -> Any:
    return Hash(staged, arguments[1]).remove_all(arguments[2:])


@data("hget", 3)
def hget(staged: StagedChanges, arguments: Arguments) -> Any:
    return Hash(staged, arguments[1]).get(arguments[2])


@data("hmget", -3)
def hmget(staged: StagedChanges, arguments: Arguments) -> Any:
    return Hash(staged, arguments[1]).get_all(arguments[2:])


@data("hexists", 3)
def hexists(staged: StagedChanges, arguments: Arguments) -> Any:
    return int(hget(staged, arguments) is not None)


@data("hstrlen", 3)
def hstrlen(staged: StagedChanges, arguments: Arguments) -> Any:
    return len(hget(staged, arguments) or b"")


@data("hlen", 2)
def hlen(staged: StagedChanges, arguments: Arguments) -> Any:
    return Hash(staged, arguments[1]).count


@data("hgetall", 2)
@data("hkeys", 2)
@data("hvals", 2)
def hgetall(staged: StagedChanges, arguments: Arguments) -> Any:
    name, found = arguments[0].upper(), Hash(staged, arguments[1])
    keys, values = found.read(0, found.count, weight=2 if name == b"HGETALL" else 1)
    if name == b"HVALS":
        return values
    return found.fields_of(keys) if name == b"HKEYS" else dict(zip(found.fields_of(keys), values, strict=True))


@data("hincrby", 4, writes=True)
def hincrby(staged: StagedChanges, arguments: Arguments) -> Any:
    by, found = integer(arguments[3]), Hash(staged, arguments[1])
    value = found.get(arguments[2])
    number = 0 if value is None else whole_number(value)
    if number is None:
        raise RedisError("ERR hash value is not an integer")
    found.set_all({arguments[2]: checked_sum(number, by)})
    return number + by


@data("hincrbyfloat", 4, writes=True)
def hincrbyfloat(staged: StagedChanges, arguments: Arguments) -> Any:
    by = decimal(arguments[3])
    if not by.is_finite():
        raise RedisError("ERR value is NaN or Infinity")
    found = Hash(staged, arguments[1])
    value = found.get(arguments[2])
    total = sum_text(decimal(b"0" if value is None else value, "hash value is not a float"), by)
    found.set_all({arguments[2]: total})
    return total


@data("hrandfield", -2)
def hrandfield(staged: StagedChanges, arguments: Arguments) -> Any:
    count = draw_count(arguments[2:], b"WITHVALUES")
    found = Hash(staged, arguments[1])
    keys, values = sample(found, 0, found.count, count)
    fields = found.fields_of(keys)
    if len(arguments) == 2:
        return fields[0] if fields else None
    return fields if len(arguments) == 3 else Pairs(zip(fields, values, strict=True))


@data("hscan", -3)
def hscan(staged: StagedChanges, arguments: Arguments) -> Any:
    found = Hash(staged, arguments[1])
    if found.is_small:
        pattern, all_pairs = scan_options(arguments)[2], zip(*found.read(0, found.count), strict=True)
        cursor, pairs = b"0", [pair for pair in all_pairs if matches(staged, pattern, pair[0])]
    else:
        cursor, pairs = found.scan(arguments, b"", found.count)
    return [cursor, [each for pair in pairs for each in pair]]
