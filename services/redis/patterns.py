"""Patterns of keys: `*`, `?`, `[a-z]`, `[^a]` and `\\` before a character that stands for itself."""

import re
from functools import lru_cache

from mufakat_server.services.redis.replies import RedisError

#: Longest pattern. A key has at most a quarter of it, as a rule.
PATTERN_BYTES_MAX = 1024


@lru_cache(256)
def glob(pattern: bytes) -> re.Pattern[bytes]:
    """The pattern as a regular expression whose time grows no faster than the key times the pattern: what a star has
    let pass once is not looked at again.

    Raises:
        RedisError: it is too long.
    """
    if len(pattern) > PATTERN_BYTES_MAX:
        raise RedisError(f"ERR a pattern has at most {PATTERN_BYTES_MAX} bytes")
    pieces: list[bytes] = [b""]
    at = 0
    while at < len(pattern):
        character = pattern[at : at + 1]
        if character == b"*":
            if pieces[-1] or len(pieces) == 1:
                pieces.append(b"")
        elif character == b"?":
            pieces[-1] += b"."
        elif character == b"[":
            found, at = _choice(pattern, at)
            pieces[-1] += found
            continue
        else:
            if character == b"\\" and at + 1 < len(pattern):
                at += 1
            pieces[-1] += re.escape(pattern[at : at + 1])
        at += 1
    first, *rest = pieces
    if not rest:
        return re.compile(first, re.DOTALL)
    *middle, last = rest
    return re.compile(first + b"".join(b"(?>.*?%b)" % each for each in middle) + b".*" + last, re.DOTALL)


def _choice(pattern: bytes, at: int) -> tuple[bytes, int]:
    """The expression for a set of characters that begins at `at`, and where it ends. One without its end goes to the
    end of the pattern, as in Redis."""
    at += 1
    is_negated = pattern[at : at + 1] == b"^"
    at += is_negated
    chosen = b""
    while at < len(pattern) and pattern[at : at + 1] != b"]":
        if pattern[at : at + 1] == b"\\" and at + 1 < len(pattern):
            at += 1
            chosen += re.escape(pattern[at : at + 1])
        elif pattern[at + 1 : at + 2] == b"-" and at + 2 < len(pattern):
            first, last = sorted((pattern[at], pattern[at + 2]))
            chosen += b"%b-%b" % (re.escape(bytes([first])), re.escape(bytes([last])))
            at += 2
        else:
            chosen += re.escape(pattern[at : at + 1])
        at += 1
    if not chosen:
        return (b"." if is_negated else b"(?!)"), at + 1
    return b"[%b%b]" % (b"^" if is_negated else b"", chosen), at + 1


def beginning_of(pattern: bytes) -> bytes:
    """What every key begins with that fits the pattern."""
    found = re.match(rb"[^*?\[\\]*", pattern)
    return found[0] if found else b""
