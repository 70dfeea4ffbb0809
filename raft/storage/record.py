"""Encodes and decodes the records of log segments, snapshots and backups. DESIGN.md describes the whole format.

    offset  size  field
    0       2     mark      "MR". The first byte distinguishes a record from zero-filled space.
    2       1     type      a RecordType
    3       1     kind      the EntryKind of an entry, otherwise 0
    4       4     length    size of the whole record, including mark and checksum
    8       4     durable   all bytes of this file before this offset were durable when the record was written
    12      n     body      depends on the type, see below
    12+n    4     checksum  CRC-32 of the preceding fields. Its initial value is the file's seed plus the record's
                            offset, so a record from another file or offset is invalid.

    type          body
    SEGMENT       u64 sequence, u64 length of the previous segment, u64 index and u64 term of the log's last entry
    HARD_STATE    u64 term, vote (UTF-8)
    ENTRY         u64 index, u64 term, u64 time_ms, data
    SNAPSHOT      u64 index, u64 term, u64 time_ms, u16 voters, u16 learners, then each id as a string (u8 length
                  and UTF-8). Three optional parts follow. Empty parts at the end are omitted:
                  (1) u16 counts of addresses and of incarnations (data directory ids), then (node, value) strings;
                  (2) the group identity `group_id` as a string; (3) u32 lease_ms
    RESET         like SNAPSHOT; discards all earlier entries
    SEAL          empty
    CHUNK         u64 chunk number (from 0), snapshot data
    END           u64 number of chunks, u64 total size of their data, u32 CRC-32 of that data
    BACKUP        the origin of a backup (backup.py)
    PAGE          pairs of u64 key and u64 reference (raft/payload_refs.py)
    PAYLOADS      u32 size of a page, the page, and the bytes of its payloads. Only backups have this record.

Integers are little-endian and unsigned. Every file has a 16-byte header before its records:

    0       8     magic     "MUFAKWAL", "MUFAKSNP", "MUFAKBAK" or "MUFAKPAY"
    8       4     version   format version: 3 for a payload file or a file with a PAGE record, 2 if its SNAPSHOT
                            record has `group_id` or `lease_ms`, otherwise 1
    12      4     seed      checksum seed. In a log it is random, so clients cannot send data that looks like a valid
                            record. In a snapshot it is the CRC-32 of the SNAPSHOT body, so the file is reproducible.

`durable` distinguishes a torn write from corruption. Records are written in batches, and each batch is synced before
the next is written. Suppose that offset 100 is damaged. If a later record has `durable` > 100, that data was once
synced, so this is corruption. Otherwise it counts as a torn write in the last batch, which was never acknowledged.
"""

import struct
from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple
from zlib import crc32

from mufakat_server.common.checksums import checksum_of

from ..core.types import Configuration, Entry, EntryKind, HardState, SnapshotMeta
from .errors import UnknownFormat

Pairs = tuple[tuple[str, str], ...]


class RecordType(IntEnum):
    """The numbers are stored on disk, so never reuse one."""

    SEGMENT = 1
    HARD_STATE = 2
    ENTRY = 3
    SNAPSHOT = 4
    RESET = 5
    SEAL = 6
    CHUNK = 7
    END = 8
    BACKUP = 9
    PAGE = 10
    PAYLOADS = 11


class Record(NamedTuple):
    offset: int
    #: Offset of the first byte after the record.
    end: int
    type: int
    kind: int
    durable: int
    body: bytes


class MalformedBody(ValueError):
    """A record has a valid checksum but invalid content. No version of this code writes such a record."""


def _parses[Given, Parsed](what: str) -> Callable[[Callable[[Given], Parsed]], Callable[[Given], Parsed]]:
    """Decorator that converts the errors of a body parser to `MalformedBody`."""

    def decorate(parse: Callable[[Given], Parsed]) -> Callable[[Given], Parsed]:
        def parse_or_raise(given: Given) -> Parsed:
            try:
                return parse(given)
            except (struct.error, KeyError, IndexError, UnicodeDecodeError) as error:
                raise MalformedBody(f"{what}: {error}") from None

        return parse_or_raise

    return decorate


MARK = b"MR"
LOG_MAGIC = b"MUFAKWAL"
SNAPSHOT_MAGIC = b"MUFAKSNP"
BACKUP_MAGIC = b"MUFAKBAK"
PAYLOADS_MAGIC = b"MUFAKPAY"
#: The newest version that this code writes. It reads this version and every earlier one.
FORMAT_VERSION = 3

_FILE_HEADER = struct.Struct("<8sII")
FILE_HEADER_BYTES = _FILE_HEADER.size
_HEADER = struct.Struct("<2sBBII")
_CHECKSUM = struct.Struct("<I")
_ENTRY = struct.Struct("<QQQ")
#: The record header and the fixed part of an entry's body in one struct, which saves one call per entry.
_ENTRY_RECORD = struct.Struct(_HEADER.format + _ENTRY.format[1:])
_SEGMENT = struct.Struct("<QQQQ")
_TERM = struct.Struct("<Q")
_META = struct.Struct("<QQQHH")
_PAIRS = struct.Struct("<HH")
_LEASE = struct.Struct("<I")
_CHUNK = struct.Struct("<Q")
_END = struct.Struct("<QQI")

RECORD_BYTES_MIN = _HEADER.size + _CHECKSUM.size
_CHECKSUM_BYTES = _CHECKSUM.size
_ENTRY_RECORD_BYTES = _ENTRY_RECORD.size
_ENTRY_OVERHEAD = _ENTRY_RECORD_BYTES + _CHECKSUM_BYTES

_32_BITS = 0xFFFFFFFF
#: A record's length and every offset in a file must fit in 32 bits.
FILE_BYTES_MAX = _32_BITS
#: Maximum size in bytes of a node id, address, incarnation or group identity in a configuration.
TEXT_BYTES_MAX = 255

_KINDS = {int(kind): kind for kind in EntryKind}
_ENTRY_TYPE = int(RecordType.ENTRY)


def encode_file_header(
    magic: bytes, *, seed: int, meta: SnapshotMeta | None = None, has_payloads: bool = False
) -> bytes:
    """Returns a file header with the lowest format version that the content allows."""
    later = meta is not None and meta.configuration.needs_later_version
    version = 3 if has_payloads else 2 if later else 1
    return _FILE_HEADER.pack(magic, version, seed)


def decode_file_header(raw: bytes, magic: bytes, path: str) -> int | None:
    """Returns the checksum seed, or None if the header is damaged or has another magic.

    Raises UnknownFormat if a newer version wrote the file.
    """
    if len(raw) < FILE_HEADER_BYTES:
        return None
    found, version, seed = _FILE_HEADER.unpack_from(raw)
    if found != magic or version == 0:
        return None
    if version > FORMAT_VERSION:
        raise UnknownFormat(f"{path} has format {version}; this version reads up to {FORMAT_VERSION}")
    return int(seed)


def encode_record(type: RecordType, body: bytes, *, offset: int, durable: int, seed: int) -> bytes:
    """Encodes a record for the given file offset. `encode_entries` is faster for entries."""
    record = _HEADER.pack(MARK, type, 0, RECORD_BYTES_MIN + len(body), durable) + body
    return record + _CHECKSUM.pack(checksum_of(record, seed + offset & _32_BITS))


def encode_entries(entries: tuple[Entry, ...], *, offset: int, durable: int, seed: int, into: list[bytes]) -> int:
    """Encodes `entries` for the given file offset, appends the bytes to `into`, and returns the end offset."""
    pack, pack_checksum, append = _ENTRY_RECORD.pack, _CHECKSUM.pack, into.append
    for entry in entries:
        data = entry.data
        length = _ENTRY_OVERHEAD + len(data)
        head = pack(MARK, _ENTRY_TYPE, entry.kind, length, durable, entry.index, entry.term, entry.time_ms)
        append(head)
        append(data)
        append(pack_checksum(crc32(data, crc32(head, seed + offset & _32_BITS))))
        offset += length
    return offset


def read_record(raw: bytes, at: int, seed: int, *, base: int = 0) -> Record | None:
    """Returns the record at `raw[at]`, or None if it is not intact. `base` is the file offset of `raw[0]`. The
    offsets in the result are file offsets."""
    if at + RECORD_BYTES_MIN > len(raw):
        return None
    mark, type, kind, length, durable = _HEADER.unpack_from(raw, at)
    end = at + length
    if mark != MARK or length < RECORD_BYTES_MIN or end > len(raw):
        return None
    checksum_at = end - _CHECKSUM.size
    covered = raw[at:checksum_at]
    offset = base + at
    if crc32(covered, seed + offset & _32_BITS) != _CHECKSUM.unpack_from(raw, checksum_at)[0]:
        return None
    return Record(offset, offset + length, type, kind, durable, covered[_HEADER.size :])


def record_length(raw: bytes, offset: int) -> int:
    """Returns the length field of the record at `offset`, or 0 if there is no valid record header."""
    if offset + RECORD_BYTES_MIN > len(raw):
        return 0
    mark, _, _, length, _ = _HEADER.unpack_from(raw, offset)
    return length if mark == MARK and length >= RECORD_BYTES_MIN else 0


class EntryRun(NamedTuple):
    """Entries from consecutive records of a file."""

    entries: list[Entry]
    #: Offset of the first byte after the last record.
    end: int
    #: The `durable` field of the last record.
    durable: int


def read_entries(raw: bytes, offset: int, seed: int, *, durable: int, first_index: int) -> EntryRun:
    """Reads consecutive entry records at `offset`, starting with index `first_index`. This fast path takes a third
    of the time of `read_record` plus `decode_entry`. It stops at the first record that is damaged, out of order or
    not an entry. The caller examines that record with `read_record`."""
    unpack, unpack_checksum, kinds, mark = _ENTRY_RECORD.unpack_from, _CHECKSUM.unpack_from, _KINDS, MARK
    entries: list[Entry] = []
    append, size, index = entries.append, len(raw), first_index
    while offset + _ENTRY_OVERHEAD <= size:
        found, type, kind, length, stated, entry_index, term, time_ms = unpack(raw, offset)
        end = offset + length
        if found != mark or type != _ENTRY_TYPE or entry_index != index or not durable <= stated <= offset:
            break
        if length < _ENTRY_OVERHEAD or end > size or kind not in kinds:
            break
        checksum_at = end - _CHECKSUM_BYTES
        if crc32(raw[offset:checksum_at], seed + offset & _32_BITS) != unpack_checksum(raw, checksum_at)[0]:
            break
        append(Entry(entry_index, term, time_ms, kinds[kind], raw[offset + _ENTRY_RECORD_BYTES : checksum_at]))
        offset, durable, index = end, stated, index + 1
    return EntryRun(entries, offset, durable)


@_parses("entry")
def decode_entry(record: Record) -> Entry:
    index, term, time_ms = _ENTRY.unpack_from(record.body)
    return Entry(index, term, time_ms, _KINDS[record.kind], record.body[_ENTRY.size :])


def encode_hard_state(hard_state: HardState) -> bytes:
    return _TERM.pack(hard_state.term) + hard_state.vote.encode()


@_parses("hard state")
def decode_hard_state(body: bytes) -> HardState:
    return HardState(_TERM.unpack_from(body)[0], body[_TERM.size :].decode())


def encode_meta(meta: SnapshotMeta) -> bytes:
    """Encodes the body of a SNAPSHOT or RESET record."""
    configuration = meta.configuration
    voters, learners = configuration.voters, configuration.learners
    parts = [_META.pack(meta.index, meta.term, meta.time_ms, len(voters), len(learners))]
    parts += map(_encode_text, (*voters, *learners))
    addresses, incarnations = configuration.addresses, configuration.incarnations
    later = configuration.needs_later_version
    if addresses or incarnations or later:
        parts.append(_PAIRS.pack(len(addresses), len(incarnations)))
        parts += (_encode_text(text) for pair in (*addresses, *incarnations) for text in pair)
    if later:
        parts.append(_encode_text(configuration.group_id))
    if configuration.lease_ms:
        parts.append(_LEASE.pack(configuration.lease_ms))
    return b"".join(parts)


def _encode_text(text: str) -> bytes:
    encoded = text.encode()
    assert len(encoded) <= TEXT_BYTES_MAX, f"{len(encoded)} bytes of id, address, incarnation or life"
    return bytes((len(encoded),)) + encoded


@_parses("snapshot")
def decode_meta(body: bytes) -> SnapshotMeta:
    index, term, time_ms, voters, learners = _META.unpack_from(body)
    ids, position = _decode_texts(body, _META.size, voters + learners)
    addresses: Pairs = ()
    incarnations: Pairs = ()
    group_id = ""
    lease_ms = 0
    if position < len(body):
        counts = _PAIRS.unpack_from(body, position)
        texts, position = _decode_texts(body, position + _PAIRS.size, 2 * sum(counts))
        pairs = tuple(zip(texts[::2], texts[1::2], strict=True))
        addresses, incarnations = pairs[: counts[0]], pairs[counts[0] :]
    if position < len(body):
        [group_id], position = _decode_texts(body, position, 1)
    if position < len(body):
        (lease_ms,) = _LEASE.unpack_from(body, position)
        position += _LEASE.size
    if position != len(body):
        raise MalformedBody("snapshot: bytes left over")
    configuration = Configuration(
        tuple(ids[:voters]), tuple(ids[voters:]), addresses, incarnations, group_id, lease_ms
    )
    return SnapshotMeta(index, term, time_ms, configuration)


def _decode_texts(body: bytes, position: int, count: int) -> tuple[list[str], int]:
    """Returns `count` length-prefixed strings from `position`, and the position after them."""
    texts: list[str] = []
    for _ in range(count):
        start = position + 1
        position = start + body[position]
        if position > len(body):
            raise MalformedBody("snapshot: a text runs past the end")
        texts.append(body[start:position].decode())
    return texts, position


class SegmentStart(NamedTuple):
    """The first record of a segment, which describes the log before that segment."""

    sequence: int
    #: Size of the previous segment, or 0 for the first. Recovery checks that this many bytes are still intact.
    previous_bytes: int
    #: Index and term of the log's last entry when this segment was created, or 0.
    last_index: int
    last_term: int


def encode_segment_start(start: SegmentStart) -> bytes:
    return _SEGMENT.pack(*start)


@_parses("segment start")
def decode_segment_start(body: bytes) -> SegmentStart:
    return SegmentStart(*_SEGMENT.unpack(body))


def encode_chunk(number: int, data: bytes) -> bytes:
    return _CHUNK.pack(number) + data


@_parses("chunk")
def decode_chunk(body: bytes) -> tuple[int, bytes]:
    return _CHUNK.unpack_from(body)[0], body[_CHUNK.size :]


class SnapshotEnd(NamedTuple):
    chunks: int
    size: int
    checksum: int


def encode_end(end: SnapshotEnd) -> bytes:
    return _END.pack(*end)


@_parses("end")
def decode_end(body: bytes) -> SnapshotEnd:
    return SnapshotEnd(*_END.unpack(body))
