"""Defines Redis's values as plain Python objects. Two values are equal if they have the same data, whatever their
encoding was. All times are Unix times in milliseconds."""

from msgspec import Struct

from .meter import UNMETERED, Meter

#: A stream id has 16 bytes: the milliseconds and the sequence number, both big-endian. So ids sort like their bytes.
ZERO_ID = bytes(16)


class SortedSet(Struct):
    scores: dict[bytes, float]


class Hash(Struct):
    fields: dict[bytes, bytes]
    #: Only for the fields that expire.
    deadlines_ms: dict[bytes, int] = {}


class Consumer(Struct, gc=False):
    #: The times of its last command, and of its last delivery or -1.
    seen_ms: int
    active_ms: int


class Delivery(Struct, gc=False):
    """An entry that was delivered and not acknowledged."""

    consumer: bytes
    delivered_ms: int
    deliveries: int


class Group(Struct):
    last_id: bytes
    #: Redis's `entries-read`, or None if it is unknown.
    read: int | None
    consumers: dict[bytes, Consumer] = {}
    #: By id, in ascending order.
    pending: dict[bytes, Delivery] = {}


class Stream(Struct):
    #: `(field, value, ...)` by id, in ascending order.
    entries: dict[bytes, tuple[bytes, ...]]
    last_id: bytes
    #: The highest id that `XDEL` has removed, and the number of entries that were ever added.
    deleted_id: bytes
    added: int
    groups: dict[bytes, Group] = {}


Value = bytes | list[bytes] | set[bytes] | SortedSet | Hash | Stream

_NAMES = {bytes: "string", list: "list", set: "set", SortedSet: "zset", Hash: "hash", Stream: "stream"}


def type_name(value: Value) -> str:
    """Returns the result of Redis's `TYPE`."""
    return _NAMES[type(value)]


def is_empty(value: Value) -> bool:
    """Returns True for a collection without elements, which no key can have. A string or stream may be empty."""
    if isinstance(value, SortedSet):
        return not value.scores
    if isinstance(value, Hash):
        return not value.fields
    return isinstance(value, list | set) and not value


def without_due_fields(value: Value, now_ms: int, meter: Meter = UNMETERED) -> Value | None:
    """Returns a hash without its expired fields, or None if no field remains. Returns other values unchanged."""
    if not isinstance(value, Hash) or min(meter.paced(value.deadlines_ms.values()), default=now_ms + 1) > now_ms:
        return value
    deadlines_ms = {field: ms for field, ms in meter.paced(value.deadlines_ms.items()) if ms > now_ms}
    pairs = meter.paced(value.fields.items())
    fields = {field: string for field, string in pairs if field in deadlines_ms or field not in value.deadlines_ms}
    return Hash(fields, deadlines_ms) if fields else None
