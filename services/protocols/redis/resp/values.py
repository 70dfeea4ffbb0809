"""Converts values between the bytes of Redis clients and the JSON of all other interfaces.

Each side reads back exactly the value that it wrote.

    a Redis client writes               the JSON interfaces see
    a 64-bit integer in plain decimal   that number
    other UTF-8 text                    a string
    other bytes                         {"$bytes": "<base64>"}

A Redis client reads a JSON string as its text, `{"$bytes": ...}` as its bytes, and any other value as JSON text.
"""

import re
from codecs import iterdecode
from io import BytesIO

import msgspec

from mufakat_server.common.json import encode

_NUMBER = re.compile(rb"-?[1-9][0-9]{0,18}|0")
NUMBER_MIN, NUMBER_MAX = -(2**63), 2**63 - 1
_QUOTE, _BRACE, _ZERO = ord('"'), ord("{"), ord("0")
#: Longer text is converted in slices, because it can take four times its size as `str` and six times as JSON.
SLICE_BYTES = 256 << 10
#: A position in a JSON string that is not inside a character, an escape or a surrogate pair. Any `_CUT_BYTES` bytes
#: contain one, except in a run of backslashes.
_CUT, _CUT_BYTES = re.compile(rb"(?<=[^\\]{5})[^\x80-\xbf\\]|(?<!\\)\\(?!u[dD][c-fC-F])..."), 32

_decode_text = msgspec.json.Decoder(str).decode


class _Bytes(msgspec.Struct, forbid_unknown_fields=True):
    #: msgspec converts this field to and from base64.
    value: bytes = msgspec.field(name="$bytes")


_decode_bytes = msgspec.json.Decoder(_Bytes).decode


def to_json(value: bytes, bytes_max: int = 1 << 20) -> bytes:
    """Converts bytes from a Redis client to the stored JSON. Text can grow as JSON: a control character takes six
    bytes. If the JSON string would exceed `bytes_max` and base64 is shorter, the text is stored as `$bytes`."""
    if whole_number(value) is not None:
        return value
    size = len(value)
    text_bytes_max = bytes_max if 3 * bytes_max > 4 * size else 4 * size // 3
    try:
        text = encode(value.decode()) if size <= SLICE_BYTES else _long_text(value, text_bytes_max)
    except UnicodeDecodeError:
        text = b""
    return text if 0 < len(text) <= text_bytes_max else encode(_Bytes(value))


def _long_text(value: bytes, bytes_max: int) -> bytes:
    """Returns the JSON string, or b"" if it would exceed `bytes_max`. May raise `UnicodeDecodeError`."""
    text = BytesIO()
    text.write(b'"')
    slices = (value[at : at + SLICE_BYTES] for at in range(0, len(value), SLICE_BYTES))
    for count, part in enumerate(iterdecode(slices, "utf-8"), 1):
        text.write(memoryview(encode(part))[1:-1])
        if text.tell() + len(value) - count * SLICE_BYTES > bytes_max:
            return b""
    text.write(b'"')
    return text.getvalue()


def from_json(stored: bytes) -> bytes:
    """Converts stored JSON to the bytes for a Redis client."""
    if stored[0] == _QUOTE:
        if b"\\" not in stored:
            return stored[1:-1]
        try:
            return _decode_text(stored).encode() if len(stored) <= SLICE_BYTES else _from_long_text(stored)
        except msgspec.DecodeError, UnicodeEncodeError:
            # A lone surrogate is valid in JSON but cannot be encoded as UTF-8.
            return stored
    if stored[0] == _BRACE and b'"$bytes"' in stored:
        try:
            return _decode_bytes(stored).value
        except msgspec.DecodeError, ValueError:
            return stored
    return stored


def _from_long_text(stored: bytes) -> bytes:
    value, begin, end = BytesIO(), 1, stored.rindex(b'"')
    for at in range(SLICE_BYTES, end - _CUT_BYTES, SLICE_BYTES):
        if cut := _CUT.search(stored, at, at + _CUT_BYTES):
            value.write(_decode_text(b'"%b"' % stored[begin : cut.start()]).encode())
            begin = cut.start()
    value.write(_decode_text(b'"' + stored[begin:]).encode())
    return value.getvalue()


def whole_number(value: bytes) -> int | None:
    """Parses a 64-bit integer by Redis's rules. Returns None if the bytes are not such an integer."""
    # This check covers most numbers, and is much faster than the pattern.
    if len(value) < 19 and value.isdigit():
        return int(value) if value[0] != _ZERO or len(value) == 1 else None
    if _NUMBER.fullmatch(value):
        number = int(value)
        if NUMBER_MIN <= number <= NUMBER_MAX:
            return number
    return None
