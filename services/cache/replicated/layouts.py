"""Defines how each Redis type is stored, and converts stored values to JSON.

A hash, set, list, etc. is stored as a `Collection`: a sequence of elements, each with a key and a value. Some kinds
of collection are sorted by key. Logs and snapshots contain these layouts, so they must never change.
In the table, a quoted letter is a literal first byte of the key, and brackets mean a msgpack array.

    kind        sorted  key of an element         value
    small hash  no      field                     value
    hash        yes     checksum, field           value
    timed hash  yes     checksum, field           value
                        END, "d", deadline, field
                        END, "f", field           deadline
    set         yes     checksum, member
    list        no                                element
    bitmap      no                                256 bytes; the last element may be shorter
    zset        yes     "m", checksum, member     score
                        "s", score, member
    stream      yes     "c", group, consumer      [time of its last command, time of its last delivery or -1]
                        "g", group                [last delivered id, number of read entries or nil]
                        "o", group, consumer, id
                        "p", group, id            [consumer, time of delivery, number of deliveries]
                        "x", id                   [field, value, ...]
                        "z"                       [last id, highest deleted id, number of added entries]

In a stream, "x" is an entry and "p" a pending (unacknowledged) entry. "o" indexes the pending entries by consumer.
The parts of a key are concatenated. A group or consumer name has a 4-byte length prefix, unless it is the last part.
A checksum is the CRC-32 of the field or member (4 bytes). Scans use it as a cursor, which stays valid while the
collection changes. Scores (8 bytes) and ids (16 bytes) are encoded to sort numerically.

The fields of a timed hash can expire. A deadline is a Unix time in milliseconds (8 bytes). END is the highest
checksum, so a timed hash stores a field with that checksum under the next lower one. All other fields are stored as
in a hash, so the first expiry does not rewrite them.
"""

import struct
from base64 import b64encode
from math import isinf
from typing import Any
from zlib import crc32

from mufakat_server.common.json import encode
from mufakat_server.common.wire import known_unpacker, pack_known

from .collection import Collection, Page, size_of

SMALL_HASH, HASH, TIMED_HASH, SET, LIST, BITMAP, SORTED_SET, STREAM = (
    "small hash", "hash", "timed hash", "set", "list", "bitmap", "zset", "stream",
)  # fmt: skip
#: Kind -> the type name that Redis reports, where the two names differ.
_TYPES = {SMALL_HASH: "hash", TIMED_HASH: "hash", BITMAP: "string"}
#: A hash within both limits keeps its fields in insertion order. Programs rely on this order in small Redis hashes.
SMALL_COUNT_MAX, SMALL_BYTES_MAX = 128, 16 << 10

CHECKSUM_BYTES, SCORE_BYTES, ID_BYTES, BITMAP_PAGE_BYTES = 4, 8, 16, 256
BY_MEMBER, BY_SCORE = b"m", b"s"
CONSUMER, GROUP, OWNED, PENDING, ENTRY, STREAM_STATE = b"c", b"g", b"o", b"p", b"x", b"z"
FIELDS_END = b"\xff" * CHECKSUM_BYTES
BY_DEADLINE, BY_FIELD, DEADLINE_BYTES = FIELDS_END + b"d", FIELDS_END + b"f", 8
#: The highest deadline that Redis accepts.
DEADLINE_MS_MAX = (1 << 46) - 1
#: The time of the last delivery to a consumer that has had none.
NEVER_ACTIVE = -1

#: Limits for a collection that is shown as JSON: the number of elements, and the approximate size in bytes.
SHOWN_MAX, SHOWN_BYTES_MAX = 1000, 256 << 10
#: A larger bitmap or element is not shown, because it would be converted without a pause. The second limit applies
#: if the response has several values.
WHOLE_BYTES_MAX, SHARED_WHOLE_BYTES_MAX = 8 << 20, 2 << 20

_DOUBLE = struct.Struct(">d")
_ALL_BITS = (1 << 64) - 1
_INVERTED = bytes(range(255, -1, -1))

unpack_fields = known_unpacker(list[bytes])
_unpack_times = known_unpacker(list[int])


def type_of(value: bytes | Collection) -> str:
    """Returns the result of Redis's `TYPE`."""
    return "string" if isinstance(value, bytes) else _TYPES.get(value.kind, value.kind)


def hashed(member: bytes) -> bytes:
    return crc32(member).to_bytes(CHECKSUM_BYTES) + member


def timed_key(field: bytes) -> bytes:
    """Works like `hashed`, for a field of a timed hash."""
    return min(crc32(field), 0xFFFF_FFFE).to_bytes(CHECKSUM_BYTES) + field


def expiry_elements(field: bytes, deadline_ms: int) -> dict[bytes, bytes]:
    """Returns the two elements that a timed hash has for a field with an expiry, besides the field itself."""
    deadline = deadline_ms.to_bytes(DEADLINE_BYTES)
    return {BY_DEADLINE + deadline + field: b"", BY_FIELD + field: deadline}


def first_deadline_ms(value: Collection) -> int | None:
    """Returns the earliest deadline of a timed hash, or None if no field has an expiry."""
    start = value.find(FIELDS_END)[0]
    if start == value.count:
        return None
    return int.from_bytes(value.read(start, start + 1)[0][0][len(BY_DEADLINE) : len(BY_DEADLINE) + DEADLINE_BYTES])


def without_expiries(value: Collection) -> Collection:
    """Returns the fields of a timed hash as a hash, for listing them. Returns other kinds unchanged."""
    if value.kind != TIMED_HASH:
        return value
    return Collection(HASH, value.root).splice(value.find(FIELDS_END)[0], value.count, [], [])


def with_sorted_keys(value: Collection) -> Collection:
    """Gives a small hash the layout of a large one, so that a cursor stays valid when the hash grows."""
    if value.kind != SMALL_HASH:
        return value
    fields, values = value.read(0, value.count)
    by_key = dict(sorted(zip(map(hashed, fields), values, strict=True)))
    return Collection(HASH).splice(0, 0, [*by_key], [*by_key.values()])


def pack_consumer(seen_ms: int, active_ms: int) -> bytes:
    return pack_known((seen_ms, active_ms))


def unpack_consumer(packed: bytes) -> tuple[int, int]:
    """Returns the times of a consumer's last command and last delivery. Log version 8 stored one time for both."""
    times = _unpack_times(packed)
    return times[0], times[-1]


def score_bytes(score: float) -> bytes:
    """Returns the IEEE 754 bytes with the sign bit inverted, or with all bits inverted for a negative score."""
    # Adding 0.0 turns -0.0 into 0.0. The two are equal, so they need the same bytes.
    return _DOUBLE.pack(score).translate(_INVERTED) if score < 0 else _DOUBLE.pack(-(score + 0.0))


def score_of(encoded: bytes) -> float:
    is_negative = encoded[0] < 0x80
    score: float = _DOUBLE.unpack(encoded.translate(_INVERTED))[0] if is_negative else -_DOUBLE.unpack(encoded)[0]
    return score


def id_text(number: int) -> bytes:
    """Returns a stream id, which is `milliseconds << 64 | sequence number`, in Redis's notation."""
    return b"%d-%d" % (number >> 64, number & _ALL_BITS)


def json_of(value: bytes | Collection, share: int = 1) -> bytes:
    """Returns a value as JSON. `share` is the number of values in the response; they share the limits equally."""
    if isinstance(value, bytes):
        return value
    if value.kind == BITMAP:
        if is_placeholder(value, share):
            return encode({"$type": BITMAP, "length": value.size, "items": []})
        return encode(_bytes(b"".join(value.read(0, value.count)[1])))
    value = without_expiries(value)
    start, stop = span_of(value)
    stop_shown = min(stop, start + SHOWN_MAX // share)
    page = _first(value, start, stop_shown, SHOWN_BYTES_MAX // share, _whole_bytes_max(share))
    return encode({"$type": type_of(value), "length": stop - start, "items": _items(value.kind, *page)})


def is_placeholder(value: bytes | Collection, share: int = 1) -> bool:
    """Returns True if `json_of` only describes the value, so that writing that JSON back would destroy the value."""
    return not isinstance(value, bytes) and (value.kind != BITMAP or value.size > _whole_bytes_max(share))


def _whole_bytes_max(share: int) -> int:
    return WHOLE_BYTES_MAX if share == 1 else SHARED_WHOLE_BYTES_MAX


def span_of(value: Collection) -> tuple[int, int]:
    """Returns the positions `(start, stop)` of the elements that a user sees, without indexes and metadata."""
    if value.kind == STREAM:
        return value.find(ENTRY)[0], value.count - 1
    if value.kind == TIMED_HASH:
        return 0, value.find(FIELDS_END)[0]
    return value.count // 2 if value.kind == SORTED_SET else 0, value.count


def _first(value: Collection, start: int, stop: int, bytes_left: int, element_bytes_max: int) -> Page:
    keys: list[bytes] = []
    values: list[bytes] = []
    for more_keys, more_values in value.pages(start, stop):
        # A large element has its own page.
        if (size := size_of(more_keys, more_values)) > element_bytes_max:
            break
        keys += more_keys
        values += more_values
        bytes_left -= size
        if bytes_left <= 0:
            break
    return keys, values


def _items(kind: str, keys: list[bytes], values: list[bytes]) -> Any:
    if kind in (HASH, SET):
        keys = [key[CHECKSUM_BYTES:] for key in keys]
    if kind in (SMALL_HASH, HASH):
        return _object(keys, values)
    if kind in (SET, LIST):
        return [*map(shown_text, sorted(keys) if kind == SET else values)]
    if kind == SORTED_SET:
        return [{"member": shown_text(key[1 + SCORE_BYTES :]), "score": shown_score(key)} for key in keys]
    return [
        {"id": shown_id(key), "fields": _object(fields[::2], fields[1::2])}
        for key, fields in zip(keys, map(unpack_fields, values), strict=True)
    ]


def _object(fields: list[bytes], values: list[bytes]) -> dict[str, Any]:
    names = [field.decode("utf-8", "backslashreplace") for field in fields]
    return dict(zip(names, map(shown_text, values), strict=True))


def shown_score(key: bytes) -> float | str:
    score = score_of(key[1 : 1 + SCORE_BYTES])
    # JSON has no number for infinity.
    return str(score) if isinf(score) else score


def shown_id(key: bytes) -> str:
    return id_text(int.from_bytes(key[1:])).decode()


def shown_text(data: bytes) -> Any:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return _bytes(data)


def _bytes(data: bytes) -> dict[str, str]:
    return {"$bytes": b64encode(data).decode()}
