"""Reads and writes RDB files, one key at a time."""

import re
from collections.abc import Iterable, Iterator
from io import BytesIO
from typing import BinaryIO, NamedTuple

from .dialects import REDIS, Dialect
from .errors import OtherFormat, RdbError, Skippable
from .meter import UNMETERED
from .primitives import (
    BLOCK_BYTES,
    CHECKSUM_BYTES,
    REDIS_5,
    VALKEY_9,
    FileReader,
    crc64,
    length_bytes,
    string_bytes,
    time_bytes,
)
from .reading import read_module_name, reader_of, skip_module_data
from .values import Value, is_empty
from .writing import write_value

#: A record starts with one of these bytes, or with the type byte of a key. Valkey has another meaning for the first.
(
    _KEY_METADATA,
    _SLOT_SIZES,
    _FUNCTIONS,
    _,
    _MODULE_DATA,
    _IDLE_TIME,
    _FREQUENCY,
    _PROPERTY,
    _TABLE_SIZES,
    _EXPIRY_MS,
    _EXPIRY_SECONDS,
    _DATABASE,
    _END,
) = range(243, 256)
_HEADER_BYTES = 9
_CHECKSUM_SINCE = 5
#: A server ends a transfer to a replica with a random mark. `redis-cli --rdb -` cannot remove it from its output.
_END_MARK, _END_MARK_BYTES = re.compile(rb"[0-9a-f]{40}"), 40


class Record(NamedTuple):
    database: int
    key: bytes
    value: Value
    #: Unix time. It may be in the past.
    expires_at_ms: int | None = None


class Skipped(NamedTuple):
    """Something that Mufakat cannot store. `what` is a phrase such as "a library of functions"."""

    database: int
    key: bytes | None
    what: str


def read_file(file: BinaryIO, properties: dict[bytes, bytes] | None = None) -> Iterator[Record | Skipped]:
    """Yields the contents of a file. Raises `RdbError` if it is damaged, but the checksum comes after all records.

    Args:
        properties: receives the values of those properties of the file whose names it already has.
    """
    reader = FileReader(file)
    version = _read_header(reader)
    database, expires_at_ms = 0, None
    while (first := reader.byte()) != _END:
        if first == _EXPIRY_MS:
            expires_at_ms = reader.time_ms()
        elif first == _EXPIRY_SECONDS:
            expires_at_ms = 1000 * int.from_bytes(reader.take(4), "little", signed=True)
        elif first == _DATABASE:
            database = reader.length()
        elif first == _PROPERTY:
            name, text = reader.string(), reader.string()
            if (name, text) == (b"aof-base", b"1"):
                problem = "this is the base of an append-only file, so it lacks the later writes"
                raise OtherFormat(problem, reader.offset)
            if properties and name in properties:
                properties[name] = text
        elif first >= _KEY_METADATA and (what := _skip(reader, first, version)) is not None:
            if what:
                yield Skipped(database, None, what)
        else:
            read, key = reader_of(first, version, reader), reader.string()
            try:
                value = read(reader)
            except Skippable as error:
                yield Skipped(database, key, error.reason)
            else:
                # Old servers could save an empty collection, and Redis ignores it too.
                if not is_empty(value):
                    yield Record(database, key, value, expires_at_ms)
            expires_at_ms = None
    # A server with `rdbchecksum no` writes 0.
    offset, checksum = reader.offset, reader.checksum()
    if version >= _CHECKSUM_SINCE and int.from_bytes(reader.take(CHECKSUM_BYTES), "little") not in (0, checksum):
        raise RdbError("the checksum is wrong", offset)
    if (rest := reader.last_bytes(_END_MARK_BYTES + 1)) and not _END_MARK.fullmatch(rest):
        raise OtherFormat("more data follows the end of the RDB data, as in an append-only file", reader.offset)


def _read_header(reader: FileReader) -> int:
    header = reader.take(_HEADER_BYTES)
    number = header.removeprefix(b"REDIS").removeprefix(b"VALKEY")
    if number == header or not number.isdigit():
        raise OtherFormat("this is not an RDB file", 0)
    return int(number)


def _skip(reader: FileReader, first: int, version: int) -> str | None:
    """Skips a record that is not a key. Returns what is lost, "" for mere hints, or None for an unknown record."""
    if first in (_IDLE_TIME, _TABLE_SIZES, _SLOT_SIZES):
        for _ in range({_IDLE_TIME: 1, _TABLE_SIZES: 2, _SLOT_SIZES: 3}[first]):
            reader.length()
    elif first == _FREQUENCY:
        reader.byte()
    elif first == _FUNCTIONS:
        reader.string()
        return "a library of functions"
    elif first == _MODULE_DATA:
        name = read_module_name(reader)
        skip_module_data(reader)
        return f"data of the module type {name}"
    elif first == _KEY_METADATA and version < VALKEY_9:
        for _ in reader.counted():
            _class = reader.take(4)
            skip_module_data(reader)
        return "a module's metadata of a key"
    else:
        return None
    return ""


def write_file(
    file: BinaryIO, records: Iterable[Record], dialect: Dialect = REDIS, properties: dict[bytes, bytes] | None = None
) -> int:
    """Writes a file with the lowest RDB version that holds the records, and returns that version.

    Args:
        file: must be seekable, because the version is at its start and is known only at the end.
        properties: servers ignore those that they do not know.
    """
    start, block = file.tell(), BytesIO()
    version, database, checksum = REDIS_5, None, 0

    def flush() -> None:
        nonlocal checksum
        data = block.getvalue()
        checksum = crc64(data, checksum)
        file.write(data)
        block.seek(0)
        block.truncate()

    block.write(bytes(_HEADER_BYTES))
    for name, text in (properties or {}).items():
        block.write(bytes([_PROPERTY]) + string_bytes(name) + string_bytes(text))
    for record in records:
        if record.database != database:
            database = record.database
            block.write(bytes([_DATABASE]) + length_bytes(database))
        if record.expires_at_ms is not None:
            block.write(bytes([_EXPIRY_MS]) + time_bytes(record.expires_at_ms))
        version = max(version, write_value(block.write, record.key, record.value, UNMETERED, dialect))
        if block.tell() >= BLOCK_BYTES:
            flush()
    block.write(bytes([_END]))
    flush()
    end = file.tell()
    header = b"VALKEY%03d" % version if version >= VALKEY_9 else b"REDIS%04d" % version
    file.seek(start)
    file.write(header)
    file.seek(end)
    # The checksum is linear, so the header's share can be added without reading the file again.
    checksum ^= _checksum_with_zeros(header, end - start - _HEADER_BYTES)
    file.write(checksum.to_bytes(CHECKSUM_BYTES, "little"))
    return version


def _checksum_with_zeros(data: bytes, count: int) -> int:
    checksum, zeros = crc64(data, 0), memoryview(bytes(min(count, BLOCK_BYTES)))
    for left in range(count, 0, -BLOCK_BYTES):
        checksum = crc64(zeros[:left], checksum)
    return checksum
