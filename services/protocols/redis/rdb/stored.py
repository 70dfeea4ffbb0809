"""Converts between plain values and the layouts in which the cache stores them (`cache.replicated.layouts`)."""

from collections.abc import Collection as Sized
from collections.abc import Iterator
from itertools import chain
from sys import maxsize
from typing import Any

from mufakat_server.common.wire import known_unpacker, pack_known
from mufakat_server.services.cache.replicated import layouts
from mufakat_server.services.cache.replicated.collection import Collection, Page, size_of
from mufakat_server.services.cache.replicated.layouts import (
    CHECKSUM_BYTES,
    DEADLINE_BYTES,
    ID_BYTES,
    SCORE_BYTES,
    hashed,
)
from mufakat_server.services.cache.replicated.limits import COLLECTION_OVERHEAD_BYTES, ELEMENT_OVERHEAD_BYTES

from ..resp.values import from_json, to_json
from .meter import UNMETERED, Meter
from .values import Consumer, Delivery, Group, Hash, SortedSet, Stream, Value

#: The longest header of a string or array in msgpack, and its longest integer.
_HEADER_BYTES, _INTEGER_BYTES = 5, 9
_NAME_LENGTH_BYTES = 4
#: Upper bounds for what the elements of a stream count, without their names and fields.
_RECORD_BYTES = ELEMENT_OVERHEAD_BYTES + 2 + 2 * (ID_BYTES + 2) + _INTEGER_BYTES
_ENTRY_BYTES = ELEMENT_OVERHEAD_BYTES + 1 + ID_BYTES + _HEADER_BYTES
_PENDING_BYTES = 2 * (_ENTRY_BYTES + _INTEGER_BYTES) + 3 * _NAME_LENGTH_BYTES

_unpack = known_unpacker(list[Any])
_unpack_entry = known_unpacker(tuple[bytes, ...])


def value_of(stored: bytes | Collection, meter: Meter = UNMETERED) -> Value:
    """Returns a stored value as Redis clients see it. A hash includes the fields whose expiry has passed."""
    if isinstance(stored, bytes):
        return from_json(stored)
    kind = stored.kind
    if kind == layouts.STREAM:
        return _stream_of(stored, meter)
    start, stop = layouts.span_of(stored)
    elements = _elements(stored, start, stop, meter)
    if kind == layouts.BITMAP:
        return b"".join([page for _, page in elements])
    if kind == layouts.LIST:
        return [element for _, element in elements]
    if kind == layouts.SET:
        return {key[CHECKSUM_BYTES:] for key, _ in elements}
    if kind == layouts.SORTED_SET:
        member_at = len(layouts.BY_SCORE) + SCORE_BYTES
        return SortedSet({key[member_at:]: layouts.score_of(key[1:member_at]) for key, _ in elements})
    if kind == layouts.SMALL_HASH:
        return Hash(dict(elements))
    value = Hash({key[CHECKSUM_BYTES:]: string for key, string in elements})
    if kind == layouts.TIMED_HASH:
        for key, deadline in _elements(stored, stored.find(layouts.BY_FIELD)[0], stored.count, meter):
            value.deadlines_ms[key[len(layouts.BY_FIELD) :]] = int.from_bytes(deadline)
    return value


def _elements(stored: Collection, start: int, stop: int, meter: Meter) -> Iterator[tuple[bytes, bytes]]:
    for keys, values in stored.pages(start, stop):
        meter.allocate(len(keys), size_of(keys, values))
        yield from zip(keys, values, strict=True)


def _stream_of(stored: Collection, meter: Meter) -> Stream:
    last_id, deleted_id, added = _unpack(stored.read(stored.count - 1, stored.count)[1][0])
    stream = Stream({}, last_id, deleted_id, added)

    def with_prefix(prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        return _elements(stored, stored.find(prefix)[0], stored.find(bytes([prefix[0] + 1]))[0], meter)

    def group_and_rest(key: bytes) -> tuple[Group, bytes]:
        name_at = 1 + _NAME_LENGTH_BYTES
        rest_at = name_at + int.from_bytes(key[1:name_at])
        return stream.groups[key[name_at:rest_at]], key[rest_at:]

    stream.entries = {key[1:]: _unpack_entry(packed) for key, packed in with_prefix(layouts.ENTRY)}
    if stored.root.first.startswith((layouts.CONSUMER, layouts.GROUP)):
        stream.groups = {key[1:]: Group(*_unpack(packed)) for key, packed in with_prefix(layouts.GROUP)}
        for key, packed in with_prefix(layouts.CONSUMER):
            group, name = group_and_rest(key)
            group.consumers[name] = Consumer(*layouts.unpack_consumer(packed))
        for key, packed in with_prefix(layouts.PENDING):
            group, entry_id = group_and_rest(key)
            group.pending[entry_id] = Delivery(*_unpack(packed))
    return stream


def elements_of(
    value: list[bytes] | set[bytes] | SortedSet | Hash | Stream, meter: Meter = UNMETERED
) -> tuple[str, Page]:
    """Returns the kind and the elements of the collection that stores a value."""
    if isinstance(value, list):
        return layouts.LIST, ([b""] * len(value), value)
    if isinstance(value, set):
        return layouts.SET, (meter.ordered([*map(hashed, meter.strings(value))]), [b""] * len(value))
    elements: dict[bytes, bytes] = {}
    if isinstance(value, SortedSet):
        kind = layouts.SORTED_SET
        for member, score in zip(meter.strings(value.scores), meter.paced(value.scores.values()), strict=True):
            encoded = elements[layouts.BY_MEMBER + hashed(member)] = layouts.score_bytes(score)
            elements[layouts.BY_SCORE + encoded + member] = b""
    elif isinstance(value, Stream):
        kind, elements = layouts.STREAM, dict(_stream_elements(value, meter))
    elif _is_small(value):
        return layouts.SMALL_HASH, ([*value.fields], [*value.fields.values()])
    else:
        kind, key_of = (layouts.TIMED_HASH, layouts.timed_key) if value.deadlines_ms else (layouts.HASH, hashed)
        elements.update(zip(map(key_of, meter.strings(value.fields)), value.fields.values(), strict=True))
        for field in meter.strings(value.deadlines_ms):
            elements.update(layouts.expiry_elements(field, value.deadlines_ms[field]))
    keys = meter.ordered(elements)
    return kind, (keys, [elements[key] for key in meter.paced(keys)])


def _is_small(value: Hash) -> bool:
    fields = value.fields
    if value.deadlines_ms or len(fields) > layouts.SMALL_COUNT_MAX:
        return False
    return sum(map(len, chain(fields, fields.values()))) <= layouts.SMALL_BYTES_MAX


def _named(name: bytes) -> bytes:
    return len(name).to_bytes(_NAME_LENGTH_BYTES) + name


def _stream_elements(stream: Stream, meter: Meter) -> Iterator[tuple[bytes, bytes]]:
    for name, group in meter.paced(stream.groups.items()):
        named = _named(name)
        yield layouts.GROUP + name, pack_known((group.last_id, group.read))
        for consumer, times in meter.paced(group.consumers.items()):
            meter.copy(len(named) + len(consumer))
            yield layouts.CONSUMER + named + consumer, layouts.pack_consumer(times.seen_ms, times.active_ms)
        for entry_id, each in meter.paced(group.pending.items()):
            meter.copy(2 * (len(named) + len(each.consumer)))
            yield layouts.OWNED + named + _named(each.consumer) + entry_id, b""
            yield layouts.PENDING + named + entry_id, pack_known((each.consumer, each.delivered_ms, each.deliveries))
    for entry_id, fields in meter.paced(stream.entries.items()):
        packed = pack_known(fields)
        meter.copy(len(packed))
        yield layouts.ENTRY + entry_id, packed
    yield layouts.STREAM_STATE, pack_known((stream.last_id, stream.deleted_id, stream.added))


def stored_bytes(value: Value, meter: Meter = UNMETERED) -> int:
    """Returns the bytes that the cache counts for a value; a little more for a stream. The cache also counts the
    name of each key, and `LINE_OVERHEAD_BYTES`."""

    def total(strings: Sized[bytes], each: int = 0) -> int:
        return sum(map(len, meter.paced(strings))) + each * len(strings)

    if isinstance(value, bytes):
        return len(to_json(value, maxsize))
    if isinstance(value, list | set):
        size = total(value, ELEMENT_OVERHEAD_BYTES + (CHECKSUM_BYTES if isinstance(value, set) else 0))
    elif isinstance(value, SortedSet):
        size = 2 * total(value.scores, ELEMENT_OVERHEAD_BYTES + 1 + SCORE_BYTES) + CHECKSUM_BYTES * len(value.scores)
    elif isinstance(value, Hash):
        size = total(value.fields, 0 if _is_small(value) else CHECKSUM_BYTES)
        size += total(value.fields.values(), ELEMENT_OVERHEAD_BYTES)
        size += 2 * total(value.deadlines_ms, ELEMENT_OVERHEAD_BYTES + len(layouts.BY_FIELD) + DEADLINE_BYTES)
    else:
        size = _RECORD_BYTES + total(value.groups, _RECORD_BYTES)
        size += sum(_ENTRY_BYTES + total(fields, _HEADER_BYTES) for fields in meter.paced(value.entries.values()))
        for name, group in meter.paced(value.groups.items()):
            size += total(group.consumers, _RECORD_BYTES + len(name))
            size += 2 * total([each.consumer for each in meter.paced(group.pending.values())], len(name))
            size += _PENDING_BYTES * len(group.pending)
    return COLLECTION_OVERHEAD_BYTES + size


def largest_element(value: Value, meter: Meter = UNMETERED) -> int:
    """Returns the length of a string, or of the longest member, field, value or name in a collection."""
    if isinstance(value, bytes):
        return len(value)
    if isinstance(value, Stream):
        names = chain.from_iterable(group.consumers for group in value.groups.values())
        strings = chain(chain.from_iterable(value.entries.values()), value.groups, names)
    elif isinstance(value, Hash):
        strings = chain(value.fields, value.fields.values())
    else:
        strings = chain(value.scores if isinstance(value, SortedSet) else value)
    return max(map(len, meter.paced(strings)), default=0)
