"""Converts Redis's compact encodings, which pack many elements into one string.

Each `read_` function reads that string and returns its elements. An integer is returned as its decimal text.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import islice

from .meter import Meter
from .primitives import Reader

_END = 0xFF
#: A header has this count if there are too many elements for its 16 bits.
_UNKNOWN_COUNT = 0xFFFF
_CHUNK_ELEMENTS = 512
#: The first byte of an integer -> the number of bytes that follow.
_LISTPACK_INTEGERS = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_ZIPLIST_INTEGERS = {0xFE: 1, 0xC0: 2, 0xF0: 3, 0xD0: 4, 0xE0: 8}
#: The lengths of the strings whose element has the highest size for the width of its back length, such as 16,383.
#: Servers before Redis 8.8 and Valkey 9.1 put a zero before that back length, and later servers do not. Each kind
#: crashes on the other form. A string of such a length has no other encoding.
DISPUTED_LENGTHS = frozenset((1 << bits) - 1 - 5 for bits in (14, 21, 28))
_DIGITS = [b"%d" % number for number in range(128)]


def read_listpack(reader: Reader) -> list[bytes]:
    return _read(reader, _listpack_elements, "a listpack")


def read_ziplist(reader: Reader) -> list[bytes]:
    return _read(reader, _ziplist_elements, "a ziplist")


def read_zipmap(reader: Reader) -> list[bytes]:
    return _read(reader, _zipmap_elements, "a zipmap")


def read_intset(reader: Reader) -> list[bytes]:
    return _read(reader, _intset_elements, "an intset")


def _read(reader: Reader, parse: Callable[[bytes], Iterator[bytes]], what: str) -> list[bytes]:
    rest = parse(reader.string())
    elements: list[bytes] = []
    try:
        while chunk := [*islice(rest, _CHUNK_ELEMENTS)]:
            reader.meter.allocate(len(chunk), 0)
            elements += chunk
    except IndexError, KeyError:
        raise reader.error(f"{what} is damaged") from None
    return elements


def _expect(is_true: bool) -> None:
    if not is_true:
        raise IndexError


def _unsigned(data: bytes, at: int, size: int) -> int:
    return int.from_bytes(data[at : at + size], "little")


def _decimal(data: bytes, at: int, size: int) -> bytes:
    return b"%d" % int.from_bytes(data[at : at + size], "little", signed=True)


def _listpack_elements(data: bytes) -> Iterator[bytes]:
    """An element is its encoding, its data, and the size of both for reading backwards."""
    at, count = 6, 0
    while (first := data[at]) != _END:
        if first < 0x80:
            size = 1
            yield _DIGITS[first]
        elif first < 0xC0:
            size = first - 0x7F
            yield data[at + 1 : at + size]
        elif first < 0xE0:
            size, number = 2, (first & 0x1F) << 8 | data[at + 1]
            yield b"%d" % (number - (number >> 12 << 13))
        elif first < 0xF0:
            size = 2 + ((first & 0x0F) << 8 | data[at + 1])
            yield data[at + 2 : at + size]
        elif first == 0xF0:
            size = 5 + _unsigned(data, at + 1, 4)
            yield data[at + 5 : at + size]
        else:
            size = 1 + _LISTPACK_INTEGERS[first]
            yield _decimal(data, at + 1, size - 1)
        at += size
        at += 1 if size < 128 else (size.bit_length() + 6) // 7 + (data[at] == 0)
        count += 1
    _expect(at + 1 == len(data) == _unsigned(data, 0, 4) and _unsigned(data, 4, 2) in (count, _UNKNOWN_COUNT))


def _back_length(size: int, is_new: bool) -> bytes:
    """Encodes a size from 128 on. `is_new` matters only for the strings of `DISPUTED_LENGTHS`."""
    width = ((size if is_new else size + 1).bit_length() + 6) // 7
    return bytes([size >> 7 * (width - 1 - index) & 0x7F | (0x80 if index else 0) for index in range(width)])


def _ziplist_elements(data: bytes) -> Iterator[bytes]:
    """An element is the size of the previous one, its encoding and its data."""
    at, count = 10, 0
    while data[at] != _END:
        at += 5 if data[at] == 0xFE else 1
        first = data[at]
        at += 1
        if first < 0xC0:
            size = first
            if first >= 0x80:
                at, size = at + 4, int.from_bytes(data[at : at + 4])
            elif first >= 0x40:
                at, size = at + 1, (first & 0x3F) << 8 | data[at]
            yield data[at : at + size]
        elif 0xF1 <= first <= 0xFD:
            size = 0
            yield _DIGITS[first - 0xF1]
        else:
            size = _ZIPLIST_INTEGERS[first]
            yield _decimal(data, at, size)
        at += size
        count += 1
    _expect(at + 1 == len(data) == _unsigned(data, 0, 4) and _unsigned(data, 8, 2) in (count, _UNKNOWN_COUNT))


def _zipmap_elements(data: bytes) -> Iterator[bytes]:
    """Fields and values alternate. After the length of a value, one byte counts the unused bytes behind it."""
    at, is_value = 1, False
    while (size := data[at]) != _END:
        at, unused = at + 1, 0
        if size == 0xFE:
            at, size = at + 4, _unsigned(data, at, 4)
        if is_value:
            at, unused = at + 1, data[at]
        yield data[at : at + size]
        at, is_value = at + size + unused, not is_value
    _expect(at + 1 == len(data))


def _intset_elements(data: bytes) -> Iterator[bytes]:
    width = _unsigned(data, 0, 4)
    _expect(width in (2, 4, 8) and len(data) == 8 + width * _unsigned(data, 4, 4))
    for at in range(8, len(data), width):
        yield _decimal(data, at, width)


def listpack_bytes(elements: Sequence[bytes | int], meter: Meter, is_new: bool) -> bytes:
    body = bytearray()
    for element in meter.paced(elements):
        if isinstance(element, int):
            encoded = bytes([element]) if 0 <= element < 128 else _listpack_integer(element)
        elif (size := len(element)) < 1 << 6:
            encoded = bytes([0x80 | size]) + element
        else:
            meter.copy(size)
            header = (0xE000 | size).to_bytes(2) if size < 1 << 12 else b"\xf0" + size.to_bytes(4, "little")
            encoded = header + element
        body += encoded
        if len(encoded) < 128:
            body.append(len(encoded))
        else:
            body += _back_length(len(encoded), is_new)
    count = min(len(elements), _UNKNOWN_COUNT)
    return b"".join(((len(body) + 7).to_bytes(4, "little"), count.to_bytes(2, "little"), body, b"\xff"))


def _listpack_integer(number: int) -> bytes:
    bits = (~number if number < 0 else number).bit_length()
    first, size = next(pair for pair in _LISTPACK_INTEGERS.items() if bits < 8 * pair[1])
    return bytes([first]) + number.to_bytes(size, "little", signed=True)
