"""The layouts that log version 9 added. Logs and snapshots contain these bytes, so they must never change."""

import json

from mufakat_server.services.cache.replicated import layouts
from mufakat_server.services.cache.replicated.collection import Collection

#: Its CRC-32 is the highest possible one.
LAST_FIELD = b"\xff\xff\xff\xff"


def timed_hash(deadlines):
    elements = {}
    for field, deadline_ms in deadlines.items():
        elements[layouts.timed_key(field)] = b"v"
        if deadline_ms is not None:
            elements |= layouts.expiry_elements(field, deadline_ms)
    keys = sorted(elements)
    return Collection(layouts.TIMED_HASH).splice(0, 0, keys, [elements[key] for key in keys])


def test_a_timed_hash_has_these_bytes():
    value = timed_hash({b"a": 258, LAST_FIELD: None})

    assert value.kind == "timed hash"
    assert [*zip(*value.read(0, value.count), strict=True)] == [
        (b"\xe8\xb7\xbe\x43a", b"v"),
        (b"\xff\xff\xff\xfe" + LAST_FIELD, b"v"),
        (b"\xff\xff\xff\xffd\0\0\0\0\0\0\1\2a", b""),
        (b"\xff\xff\xff\xfffa", b"\0\0\0\0\0\0\1\2"),
    ]


def test_a_timed_hash_gives_its_deadlines_and_is_shown_as_a_hash():
    value = timed_hash({b"a": 900, b"b": 70, b"c": None})

    assert layouts.first_deadline_ms(value) == 70
    assert layouts.first_deadline_ms(timed_hash({LAST_FIELD: None})) is None
    assert layouts.span_of(value) == (0, 3)
    assert json.loads(layouts.json_of(value)) == {"$type": "hash", "length": 3, "items": dict.fromkeys("abc", "v")}


def test_a_stored_consumer_has_one_time_or_two():
    old, new = b"\x91\x07", layouts.pack_consumer(7, layouts.NEVER_ACTIVE)

    assert new == b"\x92\x07\xff"
    assert [*map(layouts.unpack_consumer, (old, new))] == [(7, 7), (7, -1)]
