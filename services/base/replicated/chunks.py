"""Groups the records of a snapshot into chunks of bounded size, and reads them back.

A chunk is a msgpack list. Each item has one of these forms:

    bytes      a packed record, or the last part of a split record
    [bytes]    a part of a packed record, which the next item continues
"""

from collections.abc import Iterable, Iterator
from typing import Any

from mufakat_server.common.wire import pack, pack_large, unpack, unpack_large, unpacker

#: A chunk ends when it reaches this size.
CHUNK_BYTES = 32 << 10
#: A larger record is split into parts of this size.
PART_BYTES = 512 << 10

#: Several times as fast as `unpack` for a small record.
_unpack_record = unpacker(Any)


class PackedRecord(bytes):
    """A record that is encoded already, so that several snapshots can share the work."""

    __slots__ = ()


Record = list[Any] | PackedRecord


def chunks_of(head: list[Any], records: Iterable[Any]) -> Iterator[bytes]:
    """Yields the chunks. The small records in `head` come first, and do not count towards the size of a chunk.

    Packing one record at a time gives the exact size of a chunk, and keeps the work per chunk small.
    """
    chunk, size = [pack(each) for each in head], 0
    for record in records:
        packed = record if type(record) is PackedRecord else pack_large(record)
        start = 0
        while len(packed) - start > PART_BYTES:
            yield pack([*chunk, [packed[start : start + PART_BYTES]]])
            chunk, size, start = [], 0, start + PART_BYTES
        chunk.append(packed[start:])
        size += len(packed) - start
        if size >= CHUNK_BYTES:
            yield pack(chunk)
            chunk, size = [], 0
    if chunk:
        yield pack(chunk)


def records_in(chunks: Iterable[bytes]) -> Iterator[Any]:
    """Yields the records, including those of the head. Raises ValueError if the chunks are malformed."""
    begun = bytearray()
    for chunk in chunks:
        for item in unpack(chunk):
            if type(item) is list:
                begun += item[0]
            elif begun:
                begun += item
                yield unpack_large(begun)
                begun.clear()
            else:
                yield _unpack_record(item)
    if begun:
        raise ValueError("the snapshot ends in the middle of a record")
