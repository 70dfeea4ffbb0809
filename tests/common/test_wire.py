"""Tests serialization (common/wire.py). Values round-trip, and malformed input raises only `WireError`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mufakat_server.common.wire import (
    ITEMS_MAX,
    MESSAGE_BYTES_MAX,
    Packed,
    WireError,
    pack,
    pack_known,
    unpack,
    unpacker,
)

_SCALARS = (
    st.none()
    | st.booleans()
    | st.integers(min_value=-(2**63), max_value=2**64 - 1)
    | st.text()
    | st.binary()
    | st.floats(allow_nan=False)
)
_VALUES = st.recursive(
    _SCALARS,
    lambda inner: (
        st.lists(inner, max_size=5) | st.dictionaries(st.text() | st.binary() | st.integers(0, 99), inner, max_size=5)
    ),
    max_leaves=20,
)


@pytest.mark.long
@given(_VALUES, st.data())
def test_values_round_trip_with_their_types_and_are_rejected_if_truncated(value, data):
    """A torn record must never be read as a shorter, complete record."""
    packed = pack(value)

    assert repr(unpack(packed)) == repr(value)
    assert pack_known(value) == packed
    with pytest.raises(WireError):
        unpack(packed[: data.draw(st.integers(0, len(packed) - 1))])


def test_tuples_come_back_as_lists():
    """Commands may contain tuples, but msgpack has only one array type."""
    assert unpack(pack((1, (b"a", "b")))) == [1, [b"a", "b"]]


_CYCLE: list = []
_CYCLE.append(_CYCLE)


@pytest.mark.parametrize(
    "value",
    [1 << 64, -(1 << 63) - 1, "\ud800", object(), {1, 2}, _CYCLE, bytes(MESSAGE_BYTES_MAX), [0] * (ITEMS_MAX + 1)],
    ids=["too large", "too small", "lone surrogate", "object", "set", "cycle", "too long", "too many items"],
)
def test_an_unsupported_value_raises_wire_error(value):
    """The limits apply in both directions, so that all data on disk can be read again."""
    with pytest.raises(WireError):
        pack(value)


MALFORMED = {
    "empty": b"",
    "reserved": b"\xc1",
    "truncated": b"\x92\x01",
    "trailing": b"\x01\x01",
    "not UTF-8": b"\xa2\xff\xfe",
    "list as a key": b"\x81\x90\x01",
    "too deep": b"\x91" * 3000 + b"\x01",
    "huge list": b"\xdd\xff\xff\xff\xff",
    "huge map": b"\xdf\xff\xff\xff\xff",
    "huge bytes": b"\xc6\xff\xff\xff\xff",
    "extension": b"\xd4\x05a",
    "empty extension": b"\xc7\x00\x05",
    "timestamp": b"\xd6\xff\x00\x00\x00\x01",
}


@pytest.mark.parametrize("data", MALFORMED.values(), ids=MALFORMED.keys())
def test_malformed_bytes_are_rejected(data):
    """The parser must not allocate memory for a length that the input only claims. For a typed unpacker, a value of
    another type also counts as malformed."""
    for read in (unpack, *map(unpacker, (list[int], tuple[str, ...], dict[str, int], bytes))):
        with pytest.raises(WireError):
            read(data)


def test_input_over_the_size_limit_is_rejected_before_parsing():
    with pytest.raises(WireError, match="over the limit"):
        unpack(b"\xc0" * (MESSAGE_BYTES_MAX + 1))


@pytest.mark.long
@given(st.binary(max_size=200))
def test_random_bytes_give_a_value_or_a_wire_error(data):
    try:
        unpack(data)
    except WireError as error:
        assert str(error)


def test_the_start_of_a_truncated_value_can_be_read():
    packed = Packed(pack(["put", [7, {"a": 1}, b"large value"], None])[:-5])
    fields = packed.item(1)

    assert (packed.length(), packed.item(0).scalar(), fields.length()) == (3, "put", 3)
    assert [each.scalar() for each in fields.items()] == [7, None, None]
    assert (packed.scalar(), packed.item(0).length(), packed.item(2).scalar()) == (None, None, None)


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\xa1\xff", b"\xdb\xff\xff\xff\xff", b"\xd6\xff1234", b"\xc7\0\1"])
def test_a_malformed_value_counts_as_missing(data):
    packed = Packed(data)

    assert (packed.scalar(), packed.length(), list(packed.items())) == (None, None, [])
