"""Tests serialization (common/wire.py). Values round-trip, and malformed input raises only `WireError`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mufakat_server.common.wire import ITEMS_MAX, MESSAGE_BYTES_MAX, WireError, pack, pack_known, unpack, unpacker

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
    lambda inner: st.lists(inner, max_size=5)
    | st.dictionaries(st.text() | st.binary() | st.integers(0, 99), inner, max_size=5),
    max_leaves=20,
)


@given(_VALUES)
def test_values_round_trip_with_their_types(value):
    back = unpack(pack(value))

    assert value == back
    assert repr(value) == repr(back)


@given(_VALUES)
def test_packing_without_checks_gives_the_same_bytes(value):
    assert pack(value) == pack_known(value)


def test_tuples_come_back_as_lists():
    """Commands may contain tuples, but msgpack has only one array type."""
    assert unpack(pack((1, (b"a", "b")))) == [1, [b"a", "b"]]


@pytest.mark.parametrize(
    "value",
    [1 << 64, -(1 << 63) - 1, "\ud800", object(), {1, 2}, bytes(MESSAGE_BYTES_MAX)],
    ids=["too large", "too small", "lone surrogate", "object", "set", "too long"],
)
def test_an_unsupported_value_raises_wire_error(value):
    with pytest.raises(WireError):
        pack(value)


def test_a_self_referencing_value_is_rejected():
    value: list = []
    value.append(value)

    with pytest.raises(WireError):
        pack(value)


def test_a_list_that_is_too_long_to_unpack_is_not_packed():
    """The item limit applies in both directions, so that all data on disk can be read again."""
    with pytest.raises(WireError):
        pack([0] * (ITEMS_MAX + 1))


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(data, id=name)
        for name, data in {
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
        }.items()
    ],
)
def test_malformed_bytes_are_rejected(data):
    """The parser must not allocate memory for a length that the input only claims. For a typed unpacker, a value of
    another type also counts as malformed."""
    for read in (unpack, *map(unpacker, (list[int], tuple[str, ...], dict[str, int], bytes))):
        with pytest.raises(WireError):
            read(data)


def test_input_over_the_size_limit_is_rejected_before_parsing():
    with pytest.raises(WireError, match="over the limit"):
        unpack(b"\xc0" * (MESSAGE_BYTES_MAX + 1))


@given(st.binary(max_size=200))
def test_random_bytes_give_a_value_or_a_wire_error(data):
    try:
        unpack(data)
    except WireError as error:
        assert str(error)


@given(_VALUES, st.data())
def test_every_truncation_of_a_packed_value_is_rejected(value, data):
    """A torn record must never be read as a shorter, complete record."""
    packed = pack(value)
    length = data.draw(st.integers(0, len(packed) - 1))

    with pytest.raises(WireError):
        unpack(packed[:length])
