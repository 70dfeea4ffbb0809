"""Compiles Redis glob patterns: `*`, `?`, `[a-z]`, `[^a]`, and a backslash to escape a character."""

import re
from functools import lru_cache

from mufakat_server.services.redis.replies import RedisError

PATTERN_BYTES_MAX = 1024
#: CPU time is estimated in steps of about 0.1 us. Pattern matching compares this many pairs of bytes per step.
PAIRS_PER_STEP = 100


@lru_cache(4096)
def glob(pattern: bytes) -> re.Pattern[bytes]:
    """Compiles a glob pattern to a regular expression. Raises `RedisError` if the pattern is too long.

    Matching takes O(key length * pattern length) time, because atomic groups stop backtracking into an earlier `*`.
    """
    if len(pattern) > PATTERN_BYTES_MAX:
        raise RedisError(f"ERR a pattern can have at most {PATTERN_BYTES_MAX} bytes")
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
    """Translates the character class that starts at `at`. Returns its expression and the position after it. As in
    Redis, a class without a closing bracket extends to the end of the pattern."""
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


def prefix_of(pattern: bytes) -> bytes:
    """Returns the literal prefix of the pattern, which all matching keys start with."""
    found = re.match(rb"[^*?\[\\]*", pattern)
    return found[0] if found else b""
