"""Reads and writes a stream with its consumer groups.

The encoding has *revisions*. The second added the counters for a group's lag, and the third the time of a consumer's
last delivery. Redis 8 added the ids of idempotent producers in the fourth, and released entries in the fifth.

The entries are stored in *nodes*. A node is a base id and a listpack with these elements:

    header      live entries, deleted entries, number of fields, field, ..., 0
    each entry  flags, milliseconds and sequence number relative to the base id,
                either (value, ...) for the header's fields or (number of fields, field, value, ...),
                number of the entry's elements before this one
"""

import struct
from collections.abc import Iterator

from mufakat_server.services.cache.replicated.layouts import ID_BYTES, NEVER_ACTIVE

from .meter import Meter
from .packed import DISPUTED_LENGTHS, listpack_bytes, read_listpack
from .primitives import Reader, Write, length_bytes, string_bytes, time_bytes
from .values import ZERO_ID, Consumer, Delivery, Group, Stream

_DELETED, _SAME_FIELDS = 1, 2
#: Redis's defaults for the size of a node.
_NODE_ENTRIES_MAX, _NODE_BYTES_MAX = 100, 4096
_ALL_BITS, _SIGN_BIT = (1 << 64) - 1, 1 << 63
_ID = struct.Struct(">QQ")

_Entry = tuple[bytes, tuple[bytes, ...]]


def read_stream(reader: Reader, revision: int) -> Stream:
    entries: dict[bytes, tuple[bytes, ...]] = {}
    highest_id = b""
    for _ in reader.counted():
        for entry_id, fields in reader.meter.paced(_node_entries(reader)):
            if entry_id <= highest_id:
                raise reader.error("the entries of a stream are out of order")
            entries[entry_id], highest_id = fields, entry_id
    length, last_id = reader.length(), _read_id(reader)
    if length != len(entries) or last_id < highest_id:
        raise reader.error("the length or last id of a stream does not match its entries")
    stream = Stream(entries, last_id, ZERO_ID, length)
    if revision >= 2:
        _first_id, stream.deleted_id, stream.added = _read_id(reader), _read_id(reader), _read_counter(reader)
    for _ in reader.counted():
        if (name := reader.string()) in stream.groups:
            raise reader.error("a stream has two groups with the same name")
        stream.groups[name] = _read_group(reader, stream, revision)
    if revision >= 4:
        _skip_producers(reader)
    return stream


def _read_id(reader: Reader) -> bytes:
    return _ID.pack(reader.length(), reader.length())


def _read_counter(reader: Reader) -> int:
    if (number := reader.length()) >= _SIGN_BIT:
        raise reader.error("a counter of a stream is negative")
    return number


def _node_entries(reader: Reader) -> Iterator[_Entry]:
    base_id, elements = reader.string(), read_listpack(reader)
    try:
        base_ms, base_sequence = _ID.unpack(base_id)
        at = 4 + max(0, int(elements[2]))
        names, live = elements[3 : at - 1], 0
        while at < len(elements):
            flags, ms, sequence = map(int, elements[at : at + 3])
            if flags & _SAME_FIELDS:
                end = at + 3 + len(names)
                fields = names * 2
                fields[::2], fields[1::2] = names, elements[at + 3 : end]
            else:
                end = at + 4 + 2 * max(0, int(elements[at + 3]))
                fields = elements[at + 4 : end]
            if not fields or int(elements[end]) != end - at:
                break
            reader.meter.copy(64 * (end - at))
            at = end + 1
            if not flags & _DELETED:
                live += 1
                yield _ID.pack((base_ms + ms) & _ALL_BITS, (base_sequence + sequence) & _ALL_BITS), tuple(fields)
        is_intact = at == len(elements) and live == int(elements[0])
    except IndexError, ValueError, struct.error:
        is_intact = False
    if not is_intact:
        raise reader.error("the entries of a stream are damaged")


def _read_group(reader: Reader, stream: Stream, revision: int) -> Group:
    last_id = _read_id(reader)
    read = reader.length() if revision >= 2 else _estimated_read(stream, last_id)
    group = Group(last_id, None if read is None or read >= _SIGN_BIT else read)
    highest_id = b""
    for _ in reader.counted():
        if (entry_id := reader.take(ID_BYTES)) <= highest_id:
            raise reader.error("the pending entries of a group are out of order")
        group.pending[entry_id], highest_id = Delivery(b"", reader.time_ms(), _read_counter(reader)), entry_id
    unowned = group.pending.copy()

    def assign(consumer: bytes) -> None:
        for _ in reader.counted():
            if (delivery := unowned.pop(reader.take(ID_BYTES), None)) is None:
                raise reader.error("a consumer has an entry that is not pending in its group")
            delivery.consumer = consumer

    for _ in reader.counted():
        name, seen_ms = reader.string(), reader.time_ms()
        if name in group.consumers:
            raise reader.error("a group has two consumers with the same name")
        group.consumers[name] = Consumer(seen_ms, reader.time_ms() if revision >= 3 else seen_ms)
        assign(name)
    if revision >= 5 and unowned:
        # `XNACK` has released these entries. Each of ours needs a consumer, and `XPENDING` of Redis shows this name.
        group.consumers.setdefault(b"", Consumer(0, NEVER_ACTIVE))
    if revision >= 5:
        assign(b"")
    if unowned:
        raise reader.error("a pending entry has no consumer")
    return group


def _estimated_read(stream: Stream, last_id: bytes) -> int | None:
    """Returns the `entries-read` that Redis gives a group when it loads the first revision."""
    if not stream.entries or last_id == stream.last_id:
        return len(stream.entries)
    first_id = next(iter(stream.entries))
    return None if last_id > first_id else int(last_id == first_id)


def _skip_producers(reader: Reader) -> None:
    """Only `XADD IDMP` uses these records, to recognize a repeated entry. Mufakat does not have that option."""
    _duration, _size_max = reader.length(), reader.length()
    for _ in reader.counted():
        reader.string()
        for _ in reader.counted():
            reader.string()
            _read_id(reader)
    _added, _duplicates = reader.length(), reader.length()


def lowest_revision(stream: Stream, meter: Meter) -> int:
    """Returns the first revision from which Redis loads exactly this stream."""
    revision = 1 if stream.deleted_id == ZERO_ID and stream.added == len(stream.entries) else 2
    for group in meter.paced(stream.groups.values()):
        if any(each.active_ms != each.seen_ms for each in meter.paced(group.consumers.values())):
            return 3
        if group.read != _estimated_read(stream, group.last_id):
            revision = 2
    return revision


def has_disputed_string(stream: Stream) -> bool:
    """Returns True if no encoding of the stream suits all servers."""
    return any(not DISPUTED_LENGTHS.isdisjoint(map(len, fields)) for fields in stream.entries.values())


def write_stream(write: Write, stream: Stream, revision: int, meter: Meter, new_listpacks: bool) -> None:
    nodes = [
        string_bytes(entries[0][0]) + string_bytes(listpack_bytes(_node_elements(entries), meter, new_listpacks))
        for entries in _nodes(stream, meter)
    ]
    write(length_bytes(len(nodes)))
    for node in meter.strings(nodes):
        write(node)
    write(length_bytes(len(stream.entries)) + _id_bytes(stream.last_id))
    if revision >= 2:
        first_id = next(iter(stream.entries), ZERO_ID)
        write(_id_bytes(first_id) + _id_bytes(stream.deleted_id) + length_bytes(stream.added))
    write(length_bytes(len(stream.groups)))
    for name in meter.strings(stream.groups):
        write(string_bytes(name))
        _write_group(write, stream.groups[name], revision, meter)


def _id_bytes(entry_id: bytes) -> bytes:
    return b"".join(map(length_bytes, _ID.unpack(entry_id)))


def _nodes(stream: Stream, meter: Meter) -> Iterator[list[_Entry]]:
    node: list[_Entry] = []
    size = 0
    for entry in meter.paced(stream.entries.items()):
        node.append(entry)
        size += sum(map(len, entry[1])) + len(entry[1])
        if len(node) == _NODE_ENTRIES_MAX or size >= _NODE_BYTES_MAX:
            yield node
            node, size = [], 0
    if node:
        yield node


def _node_elements(entries: list[_Entry]) -> list[bytes | int]:
    (base_ms, base_sequence), names = _ID.unpack(entries[0][0]), entries[0][1][::2]
    elements: list[bytes | int] = [len(entries), 0, len(names), *names, 0]
    for entry_id, fields in entries:
        ms, sequence = _ID.unpack(entry_id)
        distance = _signed(ms - base_ms), _signed(sequence - base_sequence)
        if fields[::2] == names:
            elements += _SAME_FIELDS, *distance, *fields[1::2], 3 + len(names)
        else:
            elements += 0, *distance, len(fields) // 2, *fields, 4 + len(fields)
    return elements


def _signed(difference: int) -> int:
    return ((difference + _SIGN_BIT) & _ALL_BITS) - _SIGN_BIT


def _write_group(write: Write, group: Group, revision: int, meter: Meter) -> None:
    write(_id_bytes(group.last_id))
    if revision >= 2:
        write(length_bytes(_ALL_BITS if group.read is None else group.read & _ALL_BITS))
    owned = {name: bytearray() for name in meter.paced(group.consumers)}
    write(length_bytes(len(group.pending)))
    for entry_id, delivery in meter.paced(group.pending.items()):
        write(entry_id + time_bytes(delivery.delivered_ms) + length_bytes(delivery.deliveries))
        owned[delivery.consumer] += entry_id
    write(length_bytes(len(group.consumers)))
    for name in meter.strings(group.consumers):
        consumer = group.consumers[name]
        times = time_bytes(consumer.seen_ms) + (time_bytes(consumer.active_ms) if revision >= 3 else b"")
        write(string_bytes(name) + times + length_bytes(len(owned[name]) // ID_BYTES) + owned[name])
