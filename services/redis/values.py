"""One value, two views: bytes for Redis's clients, JSON for all others. Each is lossless for its own side.

    what a client of Redis writes                   what the JSON interface sees
    a whole number of 64 bits, as Redis writes it   that number
    other text in UTF-8                             a string
    other bytes                                     {"$bytes": "<base64>"}

The other way, a string is its text, `{"$bytes": ...}` is its bytes, and everything else is its JSON.
"""

import re
from base64 import b64decode, b64encode

import msgspec

from mufakat_server.common.json import encode

_NUMBER = re.compile(rb"-?[1-9][0-9]{0,18}|0")
_NUMBER_MIN, _NUMBER_MAX = -(2**63), 2**63 - 1
_QUOTE = ord('"')
_BYTES_BEGIN, _BYTES_END = b'{"$bytes":"', b'"}'

_decode_text = msgspec.json.Decoder(str).decode


class _Bytes(msgspec.Struct, forbid_unknown_fields=True):
    bytes: str = msgspec.field(name="$bytes")


_decode_bytes = msgspec.json.Decoder(_Bytes).decode


def to_json(value: bytes) -> bytes:
    """The JSON under which bytes from a client of Redis are stored."""
    if whole_number(value) is not None:
        return value
    try:
        return encode(value.decode())
    except UnicodeDecodeError:
        return b"%b%b%b" % (_BYTES_BEGIN, b64encode(value), _BYTES_END)


def from_json(stored: bytes) -> bytes:
    """The bytes that a client of Redis gets for a stored value."""
    if stored[0] == _QUOTE:
        if b"\\" not in stored:
            return stored[1:-1]
        try:
            return _decode_text(stored).encode()
        except (msgspec.DecodeError, UnicodeEncodeError):
            # Half a surrogate pair: JSON can say it, text cannot.
            return stored
    if b'"$bytes"' in stored and stored.startswith(b"{"):
        try:
            return b64decode(_decode_bytes(stored).bytes, validate=True)
        except (msgspec.DecodeError, ValueError):
            return stored
    return stored


def whole_number(value: bytes) -> int | None:
    """The number that Redis counts with where it finds these bytes; None: they are none."""
    if _NUMBER.fullmatch(value):
        number = int(value)
        if _NUMBER_MIN <= number <= _NUMBER_MAX:
            return number
    return None
