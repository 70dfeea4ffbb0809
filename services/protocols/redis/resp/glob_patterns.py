"""Compiles Redis glob patterns: `*`, `?`, `[a-z]`, `[^a]`, and a backslash to escape a character."""

import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache

from .replies import RedisError

#: Maximum length of a pattern without its literal prefix. It bounds the time of one match, which cannot pause.
PATTERN_BYTES_MAX = 1024
#: CPU time is estimated in steps of about 0.1 us. Pattern matching compares this many pairs of bytes per step.
PAIRS_PER_STEP = 100
#: Steps to compile one byte of a pattern.
COMPILE_STEPS = 50
#: `PatternIndex` distinguishes patterns by at most this many bytes of their prefixes.
INDEXED_BYTES_MAX = 1024

_PREFIX = re.compile(rb"[^*?\[\\]*")


@dataclass(frozen=True, slots=True)
class _Prefixed:
    """A pattern whose literal prefix is not compiled, which saves time and memory."""

    prefix: bytes
    rest: re.Pattern[bytes]

    def fullmatch(self, text: bytes) -> re.Match[bytes] | None:
        return self.rest.fullmatch(text, len(self.prefix)) if text.startswith(self.prefix) else None


def glob(pattern: bytes) -> re.Pattern[bytes] | _Prefixed:
    """Compiles a glob pattern. Raises `RedisError` if the pattern is too long."""
    if len(pattern) <= PATTERN_BYTES_MAX:
        return _compile(pattern)
    check_pattern(pattern)
    prefix = prefix_of(pattern)
    return _Prefixed(prefix, _compile(pattern[len(prefix) :]))


def check_pattern(pattern: bytes) -> None:
    if len(pattern) - len(prefix_of(pattern)) > PATTERN_BYTES_MAX:
        raise RedisError(f"ERR a pattern can have at most {PATTERN_BYTES_MAX} bytes from its first special character")


@lru_cache(4096)
def _compile(pattern: bytes) -> re.Pattern[bytes]:
    """Matching takes O(key length * pattern length) time: atomic groups stop backtracking into an earlier `*`."""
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
    found = _PREFIX.match(pattern)
    return found[0] if found else b""


class PatternIndex:
    """A set of patterns. A search examines only the patterns whose literal prefix fits the text."""

    def __init__(self) -> None:
        #: Prefix -> pattern -> a further literal that each matching text contains.
        self._by_prefix: dict[bytes, dict[bytes, bytes]] = {}
        #: The number of prefixes of each length.
        self._lengths: Counter[int] = Counter()

    def add(self, pattern: bytes) -> None:
        prefix = prefix_of(pattern[:INDEXED_BYTES_MAX])
        if prefix not in self._by_prefix:
            self._by_prefix[prefix] = {}
            self._lengths[len(prefix)] += 1
        simple = pattern[len(prefix) :].partition(b"[")[0].partition(b"\\")[0]
        self._by_prefix[prefix][pattern] = max(simple.replace(b"?", b"*").split(b"*"), key=len)

    def discard(self, pattern: bytes) -> None:
        prefix = prefix_of(pattern[:INDEXED_BYTES_MAX])
        patterns = self._by_prefix.get(prefix, {})
        if patterns.pop(pattern, None) is not None and not patterns:
            del self._by_prefix[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def search(self, text: bytes) -> Iterator[tuple[int, bytes | None]]:
        """Yields `(steps of work, a matching pattern or None)`. The caller may pause, and the set may then change."""
        prefixes = [text[:length] for length in self._lengths if length <= len(text)]
        scan_steps = 2 + len(text) // PAIRS_PER_STEP
        yield scan_steps * len(prefixes), None
        for patterns in filter(None, map(self._by_prefix.get, prefixes)):
            for pattern, literal in patterns.copy().items():
                if literal not in text:
                    yield scan_steps, None
                    continue
                prefix = prefix_of(pattern)
                rest = pattern[len(prefix) :]
                is_match = text.startswith(prefix) and _compile(rest).fullmatch(text, len(prefix))
                yield (COMPILE_STEPS + scan_steps) * (1 + len(rest)), pattern if is_match else None
