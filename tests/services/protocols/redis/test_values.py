"""Tests the conversion between Redis byte strings and the JSON values of the HTTP API."""

import json
from random import Random

import pytest

from mufakat_server.services.protocols.redis.resp.values import from_json, to_json


def test_redis_values_round_trip_byte_for_byte():
    random = Random(1)
    pieces = [b"", b"12", b"-", b"0", b"a", b'"', b"\\", b"\n", b"\xff", b"\0", "é".encode(), b"null"]
    pieces.append(b'{"$bytes":"YQ=="}')
    for _ in range(3_000):
        value = b"".join(random.choices(pieces, k=random.randint(0, 4)))
        stored = to_json(value)
        json.loads(stored)
        assert from_json(stored) == value


@pytest.mark.parametrize(
    ("value", "seen"),
    [
        (b"12", 12),
        (b"-9223372036854775808", -(2**63)),
        (b"9223372036854775808", "9223372036854775808"),
        (b"007", "007"),
        (b"1.5", "1.5"),
        (b"Arya", "Arya"),
        (b'{"a": 1}', '{"a": 1}'),
        (b"\xff", {"$bytes": "/w=="}),
    ],
)
def test_http_clients_see_redis_text_as_a_json_string(value, seen):
    assert json.loads(to_json(value)) == seen


@pytest.mark.parametrize(
    ("stored", "seen"),
    [
        ('"Arya"', b"Arya"),
        (r'"a\n\u00e9"', "a\né".encode()),
        (r'"\ud800"', rb'"\ud800"'),
        ('{"name": "Arya"}', b'{"name": "Arya"}'),
        ("1.50", b"1.50"),
        ("null", b"null"),
        ('{"$bytes": "/w=="}', b"\xff"),
        ('{"$bytes": "no base64"}', b'{"$bytes": "no base64"}'),
        ('{"$bytes": "/w==", "more": 1}', b'{"$bytes": "/w==", "more": 1}'),
    ],
)
def test_redis_clients_see_a_json_value_as_text(stored, seen):
    assert from_json(stored.encode()) == seen


@pytest.mark.parametrize(
    ("unit", "end", "is_text"), [("€a\n", b"", True), ("€a\n", b"\xe2", False), ("\0", b"", False)], ids=repr
)
def test_a_long_value_round_trips_and_grows_by_at_most_a_third(unit, end, is_text):
    value = unit.encode() * 300_000 + end

    stored = to_json(value)

    assert (from_json(stored), isinstance(json.loads(stored), str)) == (value, is_text)
    assert len(stored) < 1.34 * len(value)


@pytest.mark.parametrize("is_ascii", [True, False])
def test_slices_of_a_long_string_split_no_character_or_escape(monkeypatch, is_ascii):
    monkeypatch.setattr("mufakat_server.services.protocols.redis.resp.values.SLICE_BYTES", 40)
    text = "".join(Random(1).choices([*'\\"\0\n€😀', "udc00", "\\" * 15], k=30_000))

    assert from_json(json.dumps(text, ensure_ascii=is_ascii).encode()) == text.encode()
