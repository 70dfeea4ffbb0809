"""Writes one value in the oldest encoding that holds it, so that as many servers as possible can load it."""

import struct

from .dialects import Dialect
from .meter import Meter
from .primitives import (
    REDIS_5,
    REDIS_7_0,
    REDIS_7_2,
    REDIS_7_4,
    VALKEY_9,
    Write,
    length_bytes,
    string_bytes,
    time_bytes,
)
from .streams import lowest_revision, write_stream
from .values import Hash, SortedSet, Stream, Value

#: The revision of a stream's encoding -> its type byte and RDB version.
_STREAMS = {1: (b"\x0f", REDIS_5), 2: (b"\x13", REDIS_7_0), 3: (b"\x15", REDIS_7_2)}
_DOUBLE = struct.Struct("<d")


def write_value(write: Write, key: bytes | None, value: Value, meter: Meter, dialect: Dialect) -> int:
    """Writes the type byte, the key if there is one, and the value. Returns the RDB version that a reader needs."""
    name = b"" if key is None else string_bytes(key)
    if isinstance(value, bytes):
        meter.copy(len(value))
        write(b"\x00" + name + length_bytes(len(value)))
        write(value)
    elif isinstance(value, Stream):
        revision = 1 if dialect.plain_streams else lowest_revision(value, meter)
        type_byte, version = _STREAMS[revision]
        write(type_byte + name)
        write_stream(write, value, revision, meter, dialect.new_listpacks)
        return version
    elif isinstance(value, SortedSet):
        write(b"\x05" + name + length_bytes(len(value.scores)))
        for member, score in zip(meter.strings(value.scores), value.scores.values(), strict=True):
            write(string_bytes(member) + _DOUBLE.pack(score))
    elif isinstance(value, Hash):
        return _write_hash(write, name, value, meter, dialect.valkey_hashes)
    else:
        write((b"\x01" if isinstance(value, list) else b"\x02") + name + length_bytes(len(value)))
        for element in meter.strings(value):
            write(string_bytes(element))
    return REDIS_5


def _write_hash(write: Write, name: bytes, value: Hash, meter: Meter, for_valkey: bool) -> int:
    deadlines_ms, count = value.deadlines_ms, length_bytes(len(value.fields))
    pairs = zip(meter.strings(value.fields), meter.strings(value.fields.values()), strict=True)
    if not deadlines_ms:
        write(b"\x04" + name + count)
        for field, string in pairs:
            write(string_bytes(field) + string_bytes(string))
        return REDIS_5
    if for_valkey:
        write(b"\x16" + name + count)
        for field, string in pairs:
            write(string_bytes(field) + string_bytes(string) + time_bytes(deadlines_ms.get(field, -1)))
        return VALKEY_9
    first_ms = min(meter.paced(deadlines_ms.values()))
    write(b"\x18" + name + time_bytes(first_ms) + count)
    for field, string in pairs:
        distance = deadlines_ms[field] - first_ms + 1 if field in deadlines_ms else 0
        write(length_bytes(distance) + string_bytes(field) + string_bytes(string))
    return REDIS_7_4
