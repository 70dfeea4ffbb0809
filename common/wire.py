"""Serializes data for the disk and for other nodes as msgpack. No other module uses msgpack directly.

`unpack` can read everything that `pack` accepts. Its input may come from a corrupt disk or a hostile peer, so it
either returns a value or raises `WireError`. Bytes and strings keep their types, and tuples become lists. Extension
types, including timestamps, are rejected. If the expected type is known, `unpacker` validates it while decoding.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, NoReturn

import msgpack
import msgspec

#: Maximum size of a packed value. It fits a full AppendEntries, or one command with the largest request body.
MESSAGE_BYTES_MAX = 8 << 20

#: Maximum number of items in an array or map. Without a limit, a five-byte header could claim four billion items,
#: and the decoder would allocate memory for all of them in advance.
ITEMS_MAX = 1 << 20

#: Encodes a value as msgpack, much faster than `pack` below but without checks. The caller must ensure valid types
#: and sizes. For example, sets and dates raise no error here, but `unpack` cannot restore them.
pack_known: Callable[[Any], bytes] = msgspec.msgpack.Encoder().encode

#: The exception that a decoder from `known_unpacker` raises.
Unreadable = msgspec.DecodeError


class WireError(ValueError):
    """The value cannot be packed, or the bytes are not exactly one packed value."""


def pack(value: Any) -> bytes:
    """Encodes `value` as msgpack. Supports None, bool, 64-bit int, float, str, bytes, list, tuple and dict.

    Raises:
        WireError: an unsupported type, a larger integer, invalid Unicode, or a value that exceeds
            `MESSAGE_BYTES_MAX` or `ITEMS_MAX`.
    """
    try:
        data: bytes = msgpack.packb(value)
    except (TypeError, ValueError, OverflowError) as error:
        raise WireError(f"cannot be packed: {error}") from error
    if len(data) > MESSAGE_BYTES_MAX:
        raise WireError(f"packed value has {len(data)} bytes, over the limit of {MESSAGE_BYTES_MAX}")
    if len(data) > ITEMS_MAX:
        # The value may have too many items for `unpack`. Test that now, so that unreadable data is never stored.
        unpack(data)
    return data


def unpack(data: bytes | bytearray | memoryview) -> Any:
    """Decodes `data`, which must contain exactly one value.

    Raises:
        WireError: the data is malformed, truncated or over a limit, or has trailing bytes or invalid UTF-8.
    """
    size = len(data)
    if size > MESSAGE_BYTES_MAX:
        raise WireError(f"packed value has {size} bytes, over the limit of {MESSAGE_BYTES_MAX}")
    items_max = min(size, ITEMS_MAX)
    try:
        return msgpack.unpackb(
            data,
            strict_map_key=False,
            max_array_len=items_max,
            max_map_len=items_max,
            max_ext_len=0,
            ext_hook=_refuse_extension,
        )
    except (ValueError, TypeError, OverflowError, MemoryError, RecursionError) as error:
        raise WireError(f"not a packed value: {str(error) or type(error).__name__}") from error


def pack_large(value: Any) -> bytes:
    """Like `pack`, without limits. The result must be split before it is stored or sent."""
    data: bytes = msgpack.packb(value)
    return data


def unpack_large(data: bytes | bytearray) -> Any:
    """Decodes a result of `pack_large`, whose checksum the caller has verified."""
    return msgpack.unpackb(data, strict_map_key=False, max_ext_len=0, ext_hook=_refuse_extension)


def _refuse_extension(code: int, data: bytes) -> NoReturn:
    raise WireError(f"extension type {code}")


def unpacker(type: Any) -> Callable[[bytes | bytearray], Any]:
    """Returns a decoder for values of `type`. The decoder raises `WireError` for invalid data or another type."""
    decode = msgspec.msgpack.Decoder(type).decode

    def unpack_known(data: bytes | bytearray) -> Any:
        try:
            return decode(data)
        except (msgspec.DecodeError, ValueError, RecursionError, MemoryError) as error:
            raise WireError(f"not what was expected: {error}") from error

    return unpack_known


def known_unpacker(type: Any) -> Callable[[bytes], Any]:
    """Like `unpacker`, but faster, and only for intact data that this program packed. Errors raise `Unreadable`."""
    return msgspec.msgpack.Decoder(type).decode


class Packed:
    """The value at the start of `data`, of which only the requested parts are decoded.

    The data may be truncated or malformed. No method raises an error: a part that cannot be read counts as missing.
    The work of a method is at most proportional to the size of `data`.
    """

    __slots__ = ("_data",)
    _ERRORS = (ValueError, msgpack.UnpackException)

    def __init__(self, data: bytes | memoryview) -> None:
        self._data = memoryview(data)

    def scalar(self) -> str | bytes | int | None:
        """Returns the value if it has one of these types, and otherwise None."""
        try:
            value = self._reader(max_array_len=0, max_map_len=0, max_ext_len=0).unpack()
        except self._ERRORS:
            return None
        return value if isinstance(value, str | bytes | int) else None

    def length(self) -> int | None:
        """Returns the number of items that the array declares, or None if the value is not an array."""
        try:
            return int(self._reader().read_array_header())
        except self._ERRORS:
            return None

    def items(self) -> Iterator[Packed]:
        """Yields the items of an array. The first item that is truncated or malformed is the last one yielded."""
        reader = self._reader()
        with suppress(*self._ERRORS):
            for _ in range(reader.read_array_header()):
                yield Packed(self._data[reader.tell() :])
                reader.skip()

    def item(self, position: int) -> Packed:
        """Returns one item of an array, or a value without data if that item is missing."""
        return next(islice(self.items(), position, None), Packed(b""))

    def _reader(self, **limits: int) -> msgpack.Unpacker:
        reader = msgpack.Unpacker(max_buffer_size=len(self._data) + 1, **limits)
        reader.feed(self._data)
        return reader
