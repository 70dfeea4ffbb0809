"""Encodes JSON for clients, and limits the nesting depth of the JSON that they send."""

from itertools import accumulate, count
from operator import sub

import msgspec

#: Encodes any value, including structs. `msgspec.Raw` is copied unchanged.
encode = msgspec.json.Encoder().encode

#: Maximum nesting depth, chosen so that every client can parse a stored value. Python 3.14 parses hundreds of
#: thousands of levels, but Python 3.11 parses fewer than a thousand.
LEVELS_MAX = 900

_AS_LISTS = bytes.maketrans(b"{}", b"[]")
_NO_BRACKETS = bytes(set(range(256)) - set(b'[]{}"'))


def check_levels(text: bytes) -> None:
    """Raises RecursionError if the JSON text is nested more than `LEVELS_MAX` levels deep."""
    if text.count(b"[") + text.count(b"{") > LEVELS_MAX and _levels_of(text) > LEVELS_MAX:
        raise RecursionError


def _levels_of(text: bytes) -> int:
    """Returns the nesting depth. Avoids a Python loop over the bytes, because there may be a million brackets."""
    without_escapes = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    # Keep only brackets and quotes, and split at the quotes. The parts 0, 2, 4 ... are then outside strings.
    parts = without_escapes.translate(_AS_LISTS, _NO_BRACKETS).replace(b'""', b"").split(b'"')
    begun = b"".join(parts[::2]).split(b"]")
    # The depth before a "]" is the number of earlier "[" minus the number of earlier "]". Take the maximum.
    deepest: int = max(map(sub, accumulate(map(len, begun)), count()))
    return deepest
