"""`DUMP` payloads, and the conversion to the cache's layouts."""

from contextlib import suppress
from random import Random

import pytest

from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.protocols.redis.rdb.dialects import Dialect
from mufakat_server.services.protocols.redis.rdb.errors import RdbError, Unsupported, WrongFooter
from mufakat_server.services.protocols.redis.rdb.payloads import decode, encode
from mufakat_server.services.protocols.redis.rdb.primitives import crc64
from mufakat_server.services.protocols.redis.rdb.stored import elements_of, largest_element, stored_bytes, value_of
from mufakat_server.services.protocols.redis.rdb.values import (
    ZERO_ID,
    Consumer,
    Group,
    Hash,
    SortedSet,
    Stream,
    type_name,
    without_due_fields,
)
from tests.services.protocols.redis.rdb.random_values import random_values, stream_id
from tests.services.protocols.redis.rdb.samples import sealed
from tests.tiers import seeds

ONE = stream_id(1, 0)
ENTRIES = {ONE: (b"a", b"b")}


def stored(value):
    kind, elements = elements_of(value)
    return Collection(kind).splice(0, 0, *elements)


def test_the_checksum_is_the_one_of_redis():
    assert crc64(b"6789", crc64(b"12345", 0)) == 0xE9C6D914C4B8D9CA


@seeds(3, 107)
def test_a_payload_holds_its_value_exactly(seed):
    values = random_values(seed)
    assert [*map(type_name, values)] == ["string", "list", "set", "zset", "hash", "hash", "stream"]
    for value in values:
        assert decode(encode(value)) == value
        assert decode(encode(value, dialect=Dialect(valkey_hashes=True, new_listpacks=True))) == value


@seeds(3, 107)
def test_a_collection_holds_its_value_exactly_and_within_the_estimate(seed):
    for value in random_values(seed)[1:]:
        collection = stored(value)
        assert value_of(collection) == value
        assert len(collection) <= stored_bytes(value) <= len(collection) * (1.5 if isinstance(value, Stream) else 1)


@pytest.mark.parametrize(
    ("value", "type_byte", "version"),
    [
        (b"text", 0, 9),
        (Hash({b"a": b"b"}), 4, 9),
        (Hash({b"a": b"b"}, {b"a": 5}), 24, 12),
        (Stream(ENTRIES, ONE, ZERO_ID, 1, {b"g": Group(ONE, 1, {b"c": Consumer(5, 5)})}), 15, 9),
        (Stream(ENTRIES, ONE, ZERO_ID, 2), 19, 10),
        (Stream(ENTRIES, ONE, ZERO_ID, 1, {b"g": Group(ONE, None)}), 19, 10),
        (Stream(ENTRIES, ONE, ZERO_ID, 1, {b"g": Group(ONE, 1, {b"c": Consumer(5, 4)})}), 21, 11),
    ],
)
def test_a_value_gets_the_oldest_encoding_that_holds_it(value, type_byte, version):
    payload = encode(value)
    assert (payload[0], payload[-10]) == (type_byte, version)


def test_a_stream_entry_may_have_more_fields_than_a_listpack_can_count():
    stream = Stream({ONE: (b"", b"") * 33_000}, ONE, ZERO_ID, 1)
    assert decode(encode(stream)) == stream


@pytest.mark.parametrize(
    ("body", "value"),
    [
        (b"\x03\x03\x01a\x031.5\x01b\xfe\x01c\xff", SortedSet({b"a": 1.5, b"b": 1e999, b"c": -1e999})),
        (b"\x09\x0e\x02\x01a\x01\x02bxx\x01c\x01\x00d\xff", Hash({b"a": b"b", b"c": b"d"})),
        (b"\x0a\x10\x10\0\0\0\x0d\0\0\0\x02\0\x00\x01a\x03\xf3\xff", [b"a", b"2"]),
        (b"\x12\x01\x01\x05plain", [b"plain"]),
    ],
)
def test_encodings_that_the_recorded_files_lack_are_read(body, value):
    assert decode(sealed(body)) == value


@pytest.mark.parametrize(
    ("body", "reason", "offset"),
    [
        (b"\x00\x05abc", "ends too early", 2),
        (b"\x00\x01ab", "more data follows", 3),
        (b"\x01\x81" + b"\xff" * 8, "ends too early for 18446744073709551615 elements", 10),
        (b"\x01\x00", "empty", 2),
        (b"\x02\x02\x01a\x01a", "repeated", 6),
        (b"\x04\x02\x01a\x01b\x01a\x01c", "repeated", 10),
        (b"\x05\x01\x01a" + b"\xff" * 8, "not a number", 12),
        (b"\x00\xc3\x02\x80\x7f\xff\xff\xff\x00a", "impossible size", 10),
        (b"\x00\xc3\x03\x20\xe0\xff\xff", "compressed string is damaged", 7),
        (b"\x0b\x0a\x02\0\0\0\xff\xff\xff\xff\x01\0", "intset is damaged", 12),
        (encode(Stream(ENTRIES, ZERO_ID, ZERO_ID, 1))[:-11], "last id", 52),
    ],
)
def test_a_bad_payload_is_rejected_with_its_offset(body, reason, offset):
    with pytest.raises(RdbError, match=reason) as caught:
        decode(sealed(body))
    assert caught.value.offset == offset


def test_an_unknown_type_is_unsupported():
    with pytest.raises(Unsupported, match="the type 99 of RDB version 12 is not supported"):
        decode(sealed(b"\x63\x00"))


@seeds(3, 100)
def test_every_truncation_is_rejected(seed):
    for payload in map(encode, random_values(seed, count_max=4)):
        for size in range(len(payload) - 10):
            with pytest.raises(WrongFooter):
                decode(payload[: size + 1] + b"?")
            with pytest.raises(RdbError) as caught:
                decode(sealed(payload[:size]))
            assert caught.value.offset <= size


@seeds(3, 202)
def test_damage_behind_a_valid_checksum_is_rejected_or_gives_a_value_that_can_be_stored(seed):
    random = Random(seed)
    for payload in map(encode, random_values(seed, count_max=4)[1:]):
        for _ in range(100):
            body, value = bytearray(payload[:-10]), b""
            body[random.randrange(len(body))] = random.choice((0, 1, 0x80, 0x81, 0xC3, 0xFF, random.randrange(256)))
            with suppress(RdbError):
                value = decode(sealed(bytes(body)))
            assert isinstance(value, bytes) or decode(encode(value_of(stored(value)))) == value


def test_due_fields_are_removed():
    value = Hash({b"a": b"1", b"b": b"2", b"c": b"3"}, {b"a": 10, b"b": 11})
    assert without_due_fields(value, 9) is value
    assert without_due_fields(value, 10) == Hash({b"b": b"2", b"c": b"3"}, {b"b": 11})
    assert without_due_fields(Hash({b"a": b"1"}, {b"a": 10}), 10) is None


def test_the_largest_element_is_found_in_every_type():
    long = b"x" * 9
    streams = Stream({ONE: (b"a", long)}, ONE, ZERO_ID, 1), Stream({}, ONE, ZERO_ID, 1, {long: Group(ONE, 1)})
    for value in (long, [b"", long], {long}, SortedSet({long: 1}), Hash({long: b""}), Hash({b"": long}), *streams):
        assert largest_element(value) == 9
