"""Converts values between the bytes of Redis clients and the JSON of all other interfaces.

Each side reads back exactly the value that it wrote.

    a Redis client writes               the JSON interfaces see
    a 64-bit integer in plain decimal   that number
    other UTF-8 text                    a string
    other bytes                         {"$bytes": "<base64>"}

A Redis client reads a JSON string as its text, `{"$bytes": ...}` as its bytes, and any other value as JSON text.
"""

import re
from base64 import b64decode, b64encode

import msgspec

from mufakat_server.common.json import encode

_NUMBER = re.compile(rb"-?[1-9][0-9]{0,18}|0")
NUMBER_MIN, NUMBER_MAX = -(2**63), 2**63 - 1
_QUOTE = ord('"')
_BYTES_BEGIN, _BYTES_END = b'{"$bytes":"', b'"}'

_decode_text = msgspec.json.Decoder(str).decode


class _Bytes(msgspec.Struct, forbid_unknown_fields=True):
    bytes: str = msgspec.field(name="$bytes")


_decode_bytes = msgspec.json.Decoder(_Bytes).decode


def to_json(value: bytes, bytes_max: int = 1 << 20) -> bytes:
    """Converts bytes from a Redis client to the stored JSON. Text can grow as JSON: a control character takes six
    bytes. If the JSON string would exceed `bytes_max` and base64 is shorter, the text is stored as `$bytes`."""
    if whole_number(value) is not None:
        return value
    try:
        text = encode(value.decode())
    except UnicodeDecodeError:
        text = b""
    if text and (len(text) <= bytes_max or 3 * len(text) <= 4 * len(value)):
        return text
    return b"%b%b%b" % (_BYTES_BEGIN, b64encode(value), _BYTES_END)


def from_json(stored: bytes) -> bytes:
    """Converts stored JSON to the bytes for a Redis client."""
    if stored[0] == _QUOTE:
        if b"\\" not in stored:
            return stored[1:-1]
        try:
            return _decode_text(stored).encode()
        except (msgspec.DecodeError, UnicodeEncodeError):
            # A lone surrogate is valid in JSON but cannot be encoded as UTF-8.
            return stored
    if b'"$bytes"' in stored and stored.startswith(b"{"):
        try:
            return b64decode(_decode_bytes(stored).bytes, validate=True)
        except (msgspec.DecodeError, ValueError):
            return stored
    return stored


def whole_number(value: bytes) -> int | None:
    """Parses a 64-bit integer by Redis's rules. Returns None if the bytes are not such an integer."""
    if _NUMBER.fullmatch(value):
        number = int(value)
        if NUMBER_MIN <= number <= NUMBER_MAX:
            return number
    return None
