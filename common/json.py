"""Encodes JSON for clients, and limits the nesting depth of the JSON that they send."""

from itertools import accumulate, count
from operator import sub

import msgspec

#: Encodes any value, including structs. `msgspec.Raw` is copied unchanged.
encode = msgspec.json.Encoder().encode

#: Maximum nesting depth, chosen so that every client can parse a stored value. Python parses hundreds of
#: thousands of levels, but many other JSON parsers stop at about a thousand.
LEVELS_MAX = 900

_AS_LISTS = bytes.maketrans(b"{}", b"[]")
_NO_BRACKETS = bytes(set(range(256)) - set(b'[]{}"'))


def check_levels(text: bytes) -> None:
    """Raises RecursionError if the JSON text is nested more than `LEVELS_MAX` levels deep."""
    if text.count(b"[") + text.count(b"{") > LEVELS_MAX:
        NestingCheck().feed(text)


class NestingCheck:
    """Like `check_levels`, for a text that is cut into parts at any bytes."""

    def __init__(self) -> None:
        self._depth = 0
        #: The quote of an unfinished string, and the backslash of an unfinished escape.
        self._open = b""

    def feed(self, text: bytes) -> None:
        """Avoids a Python loop over the bytes, because there may be a million brackets."""
        text = self._open + text
        if b"\\" in text:
            text = text.replace(b"\\\\", b"").replace(b'\\"', b"")
        # Keep only brackets and quotes, and split at the quotes. The parts 0, 2, 4 ... are then outside strings.
        parts = text.translate(_AS_LISTS, _NO_BRACKETS).replace(b'""', b"").split(b'"')
        brackets = b"".join(parts[::2])
        # The depth before a "]" is the number of earlier "[" minus the number of earlier "]". Take the maximum.
        if self._depth + max(map(sub, accumulate(map(len, brackets.split(b"]"))), count())) > LEVELS_MAX:
            raise RecursionError
        self._depth += len(brackets) - 2 * brackets.count(b"]")
        self._open = b"" if len(parts) % 2 else b'"\\' if text.endswith(b"\\") else b'"'
