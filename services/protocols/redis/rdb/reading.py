"""Reads one value in any encoding of Redis 2.6 to 8.8 and of Valkey. A type byte names the encoding."""

import struct
from collections.abc import Callable, Iterable
from functools import partial
from math import inf, isnan, nan
from string import ascii_lowercase, ascii_uppercase, digits
from typing import NoReturn

from mufakat_server.services.cache.replicated.layouts import DEADLINE_MS_MAX

from .errors import Skippable, Unsupported
from .packed import read_intset, read_listpack, read_ziplist, read_zipmap
from .primitives import VALKEY_9, Reader
from .streams import read_stream
from .values import Hash, SortedSet, Value

_Elements = Callable[[Reader], list[bytes]]

_DOUBLE = struct.Struct("<d")
#: The lengths that stand for a score without text.
_SPECIAL_SCORES = {253: nan, 254: inf, 255: -inf}
#: A node of a list is one large element, or a listpack.
_PLAIN_NODE, _PACKED_NODE = 1, 2
_MODULE_ALPHABET = ascii_uppercase + ascii_lowercase + digits + "-_"


def reader_of(type_byte: int, version: int, reader: Reader) -> Callable[[Reader], Value]:
    """Returns the function that reads a value of this type. Raises `Unsupported` for an unknown type."""
    read = (_VALKEY_TYPES if version >= VALKEY_9 else _REDIS_TYPES).get(type_byte)
    if read is None:
        raise Unsupported(f"the type {type_byte} of RDB version {version}", reader.offset - 1)
    return read


def _strings(reader: Reader) -> list[bytes]:
    return [reader.string() for _ in reader.counted()]


def _string_pairs(reader: Reader) -> list[bytes]:
    return [reader.string() for _ in reader.counted() for _ in (0, 1)]


def _ziplists(reader: Reader) -> list[bytes]:
    elements = []
    for _ in reader.counted():
        elements += read_ziplist(reader)
    return elements


def _listpacks(reader: Reader) -> list[bytes]:
    elements = []
    for _ in reader.counted():
        if (node := reader.length()) not in (_PLAIN_NODE, _PACKED_NODE):
            raise reader.error("a list has an unknown kind of node")
        elements += read_listpack(reader) if node == _PACKED_NODE else [reader.string()]
    return elements


def _check_count(reader: Reader, distinct: int, count: int) -> None:
    if distinct != count:
        raise reader.error("a collection has a repeated or incomplete element")


def _set(read: _Elements, reader: Reader) -> set[bytes]:
    elements = read(reader)
    members = {*reader.meter.strings(elements)}
    _check_count(reader, len(members), len(elements))
    return members


def _pairs(reader: Reader, elements: list[bytes]) -> dict[bytes, bytes]:
    rest = iter(reader.meter.strings(elements))
    pairs = dict(zip(rest, rest, strict=False))
    _check_count(reader, 2 * len(pairs), len(elements))
    return pairs


def _hash(read: _Elements, reader: Reader) -> Hash:
    return Hash(_pairs(reader, read(reader)))


def _timed_hash(reader: Reader, rows: Iterable[tuple[bytes, bytes, int | None]]) -> Hash:
    value = Hash({})
    for count, (field, string, deadline_ms) in enumerate(rows, 1):
        value.fields[field] = string
        _check_count(reader, len(value.fields), count)
        if deadline_ms is not None:
            if deadline_ms < 0:
                raise reader.error("the expiry of a field is negative")
            # Valkey accepts later dates than Redis, whose last one is in the year 4199.
            value.deadlines_ms[field] = min(deadline_ms, DEADLINE_MS_MAX)
    return value


def _redis_timed_hash(reader: Reader) -> Hash:
    first_ms = reader.time_ms()
    rows = ((reader.length(), reader.string(), reader.string()) for _ in reader.counted())
    return _timed_hash(reader, ((field, value, first_ms + n - 1 if n else None) for n, field, value in rows))


def _redis_packed_timed_hash(reader: Reader) -> Hash:
    _first_ms, elements = reader.time_ms(), read_listpack(reader)
    rows = [elements[at : at + 3] for at in reader.meter.paced(range(0, len(elements), 3))]
    if len(elements) % 3 or not all(len(row[2]) < 20 and row[2].isdigit() for row in reader.meter.paced(rows)):
        raise reader.error("the expiry of a field is not a number")
    return _timed_hash(reader, ((field, value, int(ms) or None) for field, value, ms in reader.meter.paced(rows)))


def _valkey_timed_hash(reader: Reader) -> Hash:
    rows = ((reader.string(), reader.string(), reader.time_ms()) for _ in reader.counted())
    return _timed_hash(reader, ((field, value, None if ms == -1 else ms) for field, value, ms in rows))


def _sorted_set(reader: Reader, rows: Iterable[tuple[bytes, float]]) -> SortedSet:
    scores, count = {}, 0
    for member, score in rows:
        if isnan(score):
            raise reader.error("a score is not a number")
        scores[member] = score
        count += 1
    _check_count(reader, len(scores), count)
    return SortedSet(scores)


def _score(text: bytes) -> float:
    try:
        return float(text) if len(text) < 256 else nan
    except ValueError:
        return nan


def _text_scores(reader: Reader) -> SortedSet:
    def score() -> float:
        size = reader.byte()
        return _SPECIAL_SCORES[size] if size in _SPECIAL_SCORES else _score(reader.take(size))

    return _sorted_set(reader, ((reader.string(), score()) for _ in reader.counted()))


def _binary_scores(reader: Reader) -> SortedSet:
    return _sorted_set(reader, ((reader.string(), _DOUBLE.unpack(reader.take(8))[0]) for _ in reader.counted()))


def _packed_scores(read: _Elements, reader: Reader) -> SortedSet:
    pairs = _pairs(reader, read(reader))
    return _sorted_set(reader, ((member, _score(text)) for member, text in reader.meter.paced(pairs.items())))


def read_module_name(reader: Reader) -> str:
    """Reads a module's id: nine characters of six bits each, and a version of ten bits."""
    number = reader.length()
    return "".join(_MODULE_ALPHABET[number >> shift & 0x3F] for shift in range(58, 9, -6))


def skip_module_data(reader: Reader) -> None:
    """Each item starts with its kind: two kinds of integers, a float, a double or a string. 0 ends the data."""
    for kind in reader.meter.paced(iter(reader.length, 0)):
        if kind <= 2:
            reader.length()
        elif kind <= 4:
            reader.take(4 if kind == 3 else 8)
        elif kind == 5:
            reader.string()
        else:
            raise reader.error("the data of a module is damaged")


def _module(reader: Reader) -> NoReturn:
    offset, name = reader.offset, read_module_name(reader)
    skip_module_data(reader)
    raise Skippable(f"a value of the module type {name}", offset)


def _array(reader: Reader) -> NoReturn:
    offset, elements = reader.offset, reader.counted()
    if reader.length():
        _insert_index = reader.length()
    for _ in elements:
        _index, is_number = reader.length(), reader.length() in (1, 2)
        _element = reader.take(8) if is_number else reader.string()
    raise Skippable("an array of Redis 8", offset)


_COMMON_TYPES: dict[int, Callable[[Reader], Value]] = {
    0: Reader.string,
    1: _strings,
    2: partial(_set, _strings),
    3: _text_scores,
    4: partial(_hash, _string_pairs),
    5: _binary_scores,
    7: _module,
    9: partial(_hash, read_zipmap),
    10: read_ziplist,
    11: partial(_set, read_intset),
    12: partial(_packed_scores, read_ziplist),
    13: partial(_hash, read_ziplist),
    14: _ziplists,
    15: partial(read_stream, revision=1),
    16: partial(_hash, read_listpack),
    17: partial(_packed_scores, read_listpack),
    18: _listpacks,
    19: partial(read_stream, revision=2),
    20: partial(_set, read_listpack),
    21: partial(read_stream, revision=3),
}
#: Redis and Valkey give different meanings to the later numbers. Only release candidates of Redis used 22 and 23.
_REDIS_TYPES: dict[int, Callable[[Reader], Value]] = _COMMON_TYPES | {
    24: _redis_timed_hash,
    25: _redis_packed_timed_hash,
    26: partial(read_stream, revision=4),
    27: partial(read_stream, revision=5),
    28: _array,
}
_VALKEY_TYPES: dict[int, Callable[[Reader], Value]] = _COMMON_TYPES | {22: _valkey_timed_hash}
