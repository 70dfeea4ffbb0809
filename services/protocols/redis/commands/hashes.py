"""Implements the Redis hash commands."""

from collections.abc import Iterator, Sequence
from typing import Any

from mufakat_server.services.cache.replicated.collection import Collection, Page, Splice
from mufakat_server.services.cache.replicated.layouts import (
    BY_FIELD,
    CHECKSUM_BYTES,
    FIELDS_END,
    HASH,
    SMALL_BYTES_MAX,
    SMALL_COUNT_MAX,
    SMALL_HASH,
    TIMED_HASH,
    expiry_elements,
    hashed,
    timed_key,
    with_sorted_keys,
)

from ..datatypes.containers import (
    FIND_STEPS,
    Container,
    accept,
    count_elements,
    is_compact,
    matches,
    sample,
    scan_options,
    unhashed,
)
from ..resp.errors import wrong_arguments
from ..resp.numbers import checked_sum, decimal, draw_count, integer, sum_text
from ..resp.replies import OK, Pairs, RedisError
from ..resp.values import whole_number
from ..staging.changes import StagedChanges
from ..staging.pacing import STEP_BYTES, paced, paced_dict, paced_strings
from ..table import Arguments, data


class Hash(Container):
    """A hash without due fields. Its first `length` elements are the fields; a timed hash has more elements."""

    __slots__ = ()
    KIND = SMALL_HASH

    @property
    def is_small(self) -> bool:
        return self.value.kind == SMALL_HASH

    @property
    def length(self) -> int:
        return self.rank(FIELDS_END) if self.value.kind == TIMED_HASH else self.count

    def get(self, field: bytes) -> bytes | None:
        if self.value.kind != SMALL_HASH:
            self.staged.spend(FIND_STEPS + len(field) // STEP_BYTES)
            return self.value.find(hashed(field) if self.value.kind == HASH else timed_key(field))[1]
        fields, values = self._small()
        return values[fields.index(field)] if field in fields else None

    def get_all(self, fields: Sequence[bytes]) -> list[bytes | None]:
        if self.is_small:
            return [*map(dict(zip(*self._small(), strict=True)).get, paced(self.staged, fields))]
        return self.values_of([*self._keys_of(fields)])

    def fields_of(self, keys: list[bytes]) -> list[bytes]:
        return keys if self.is_small else unhashed(self.staged, keys)

    def set_all(self, words: Sequence[bytes]) -> int:
        """Stores `field value field value ...`, and returns how many of the fields are new. Keeps their expiry."""
        size = accept(self.staged, words, per_element=2)
        if len(words) == 2 and self.value.kind == HASH:
            return int(self.put(hashed(words[0]), words[1]))
        pairs, count = paced_dict(self.staged, words), self.count
        if self.is_small:
            fields, values = self._small()
            fits = len(pairs) <= SMALL_COUNT_MAX and self.value.size + size <= SMALL_BYTES_MAX
            if fits and (count + len(pairs) <= SMALL_COUNT_MAX or len({*fields, *pairs}) <= SMALL_COUNT_MAX):
                self.apply(_small_splices(pairs, fields, values))
                return self.count - count
            self._sort(HASH)
        before = self.value
        added = self.update(dict(zip(self._keys_of(pairs), pairs.values(), strict=True)))
        if self.value is before:
            # Redis reports a write even if all fields already have these values.
            self.apply([])
        return added

    def remove_all(self, fields: Sequence[bytes]) -> int:
        if not self.is_small:
            if self.value.kind == TIMED_HASH:
                self.persist_all(fields)
            return -self.update(dict.fromkeys(self._keys_of(fields)))
        removed = set(paced_strings(self.staged, fields))
        return self.cut_all(position for position, field in enumerate(self._small()[0]) if field in removed)

    def deadlines_ms(self, fields: Sequence[bytes]) -> list[int | None]:
        """Returns the deadline of each field, or None if it is missing or has no expiry."""
        if self.value.kind != TIMED_HASH:
            return [None] * len(fields)
        found = self.values_of([BY_FIELD + field for field in paced_strings(self.staged, fields)])
        return [None if each is None else int.from_bytes(each) for each in paced(self.staged, found)]

    def expire_all(self, fields: Sequence[bytes], deadline_ms: int) -> None:
        """Sets the deadline of existing fields."""
        if self.is_small:
            self._sort(TIMED_HASH)
        elif self.value.kind == HASH:
            # A timed hash needs the highest checksum for its index, so the fields that have it move.
            start = self.rank(FIELDS_END)
            moved = {timed_key(key[CHECKSUM_BYTES:]): value for key, value in self.elements(start, self.count)}
            self.value = Collection(TIMED_HASH, self.value.root)
            self.update(moved)
            self.cut(self.count - len(moved), self.count)
        self.persist_all(fields)
        added: dict[bytes, bytes] = {}
        for field in paced_strings(self.staged, fields):
            self.staged.spend_bytes(2 * len(field))
            added |= expiry_elements(field, deadline_ms)
        self.update(added)

    def persist_all(self, fields: Sequence[bytes]) -> None:
        """Removes the expiry of those fields that have one."""
        rows = zip(paced_strings(self.staged, fields), self.deadlines_ms(fields), strict=True)
        self.update({key: None for field, at_ms in rows if at_ms for key in expiry_elements(field, at_ms)})

    def _keys_of(self, fields: Sequence[bytes] | dict[bytes, bytes]) -> Iterator[bytes]:
        return map(hashed if self.value.kind == HASH else timed_key, paced_strings(self.staged, fields))

    def _sort(self, kind: str) -> None:
        """Converts a small hash to a kind that is sorted by key."""
        fields, values = self._small()
        self.value = Collection(kind, self.value.root)
        rows = sorted(zip(self._keys_of(fields), values, strict=True))
        self.splice(0, len(rows), [key for key, _ in rows], [value for _, value in rows])

    def _small(self) -> Page:
        self.staged.spend(FIND_STEPS + self.count)
        return self.value.read(0, self.count)


def _small_splices(pairs: dict[bytes, bytes], fields: list[bytes], values: list[bytes]) -> list[Splice]:
    """Returns the splices that store `pairs` in a small hash. Removes the existing fields from `pairs`."""
    splices: list[Splice] = []
    for position, field in enumerate(fields):
        if field in pairs and (value := pairs.pop(field)) != values[position]:
            splices.append((position, position + 1, [field], [value]))
    if pairs:
        splices.append((len(fields), len(fields), [*pairs], [*pairs.values()]))
    return splices


@data("hset", -4, writes=True)
@data("hmset", -4, writes=True)
def hset(staged: StagedChanges, arguments: Arguments) -> Any:
    if len(arguments) % 2:
        raise wrong_arguments(arguments[0])
    found = Hash(staged, arguments[1])
    added = found.set_all(arguments[2:])
    if found.value.kind == TIMED_HASH:
        found.persist_all(arguments[2::2])
    return added if arguments[0].upper() == b"HSET" else OK


@data("hsetnx", 4, writes=True)
def hsetnx(staged: StagedChanges, arguments: Arguments) -> Any:
    _, key, field, value = arguments
    found = Hash(staged, key)
    return found.set_all([field, value]) if found.get(field) is None else 0


@data("hdel", -3, writes=True)
def hdel(staged: StagedChanges, arguments: Arguments) -> Any:
    staged.spend_elements(len(arguments) - 2)
    return Hash(staged, arguments[1]).remove_all(arguments[2:])


@data("hget", 3)
def hget(staged: StagedChanges, arguments: Arguments) -> Any:
    value = Hash(staged, arguments[1]).get(arguments[2])
    staged.spend_bytes(len(value or b""))
    return value


@data("hmget", -3)
def hmget(staged: StagedChanges, arguments: Arguments) -> Any:
    count_elements(staged, len(arguments) - 2)
    values = Hash(staged, arguments[1]).get_all(arguments[2:])
    staged.spend_bytes(sum(map(len, filter(None, paced(staged, values)))))
    return values


@data("hexists", 3)
def hexists(staged: StagedChanges, arguments: Arguments) -> Any:
    return int(Hash(staged, arguments[1]).get(arguments[2]) is not None)


@data("hstrlen", 3)
def hstrlen(staged: StagedChanges, arguments: Arguments) -> Any:
    return len(Hash(staged, arguments[1]).get(arguments[2]) or b"")


@data("hlen", 2)
def hlen(staged: StagedChanges, arguments: Arguments) -> Any:
    return Hash(staged, arguments[1]).length


@data("hgetall", 2)
@data("hkeys", 2)
@data("hvals", 2)
def hgetall(staged: StagedChanges, arguments: Arguments) -> Any:
    name, found = arguments[0].upper(), Hash(staged, arguments[1])
    length = found.length
    if name == b"HKEYS":
        count_elements(staged, length)
        keys = [key for key, _ in found.elements(0, length)]
        staged.spend_bytes(sum(map(len, paced(staged, keys))))
        return found.fields_of(keys)
    keys, values = found.read(0, length)
    if name == b"HVALS":
        return values
    return dict(zip(paced_strings(staged, found.fields_of(keys)), values, strict=True))


@data("hincrby", 4, writes=True)
def hincrby(staged: StagedChanges, arguments: Arguments) -> Any:
    by, found = integer(arguments[3]), Hash(staged, arguments[1])
    value = found.get(arguments[2])
    number = 0 if value is None else whole_number(value)
    if number is None:
        raise RedisError("ERR hash value is not an integer")
    found.set_all([arguments[2], checked_sum(number, by)])
    return number + by


@data("hincrbyfloat", 4, writes=True)
def hincrbyfloat(staged: StagedChanges, arguments: Arguments) -> Any:
    by = decimal(arguments[3])
    if not by.is_finite():
        raise RedisError("ERR value is NaN or Infinity")
    found = Hash(staged, arguments[1])
    value = found.get(arguments[2])
    total = sum_text(decimal(b"0" if value is None else value, "hash value is not a float"), by)
    found.set_all([arguments[2], total])
    return total


@data("hrandfield", -2)
def hrandfield(staged: StagedChanges, arguments: Arguments) -> Any:
    count = draw_count(arguments[2:], b"WITHVALUES")
    found = Hash(staged, arguments[1])
    keys, values = sample(found, 0, found.length, count)
    fields = found.fields_of(keys)
    if len(arguments) == 2:
        return fields[0] if fields else None
    return fields if len(arguments) == 3 else Pairs(zip(paced(staged, fields), values, strict=True))


@data("hscan", -3)
def hscan(staged: StagedChanges, arguments: Arguments) -> Any:
    found, given = Hash(staged, arguments[1]), scan_options(arguments, flags="NOVALUES")
    if found.is_small and is_compact(*(page := found.read(0, found.count))):
        cursor, pairs = b"0", [pair for pair in zip(*page, strict=True) if matches(staged, given.pattern, pair[0])]
    else:
        if found.is_small:
            # Only this command sees the sorted copy. Its cursors stay valid when the hash grows.
            found.value = with_sorted_keys(found.value)
        cursor, pairs = found.scan(given, b"", found.length)
    return [cursor, [each for pair in pairs for each in (pair if given.has_values else pair[:1])]]
