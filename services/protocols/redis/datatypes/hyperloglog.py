"""Implements the hash function, the estimator and the two encodings of Redis's HyperLogLog.

A HyperLogLog has 16,384 registers. The hash of an element selects a register and gives a *rank*: the position of the
lowest 1 among the remaining bits. A register keeps the highest rank that it has seen. In this module, `registers` is
a string with one byte per register. The stored value is a string that Redis can also read:

    bytes 0-3    HYLL
    byte  4      the encoding: 0 is dense, 1 is sparse
    bytes 8-15   a cached count, little-endian; the highest bit marks it as outdated
    dense        6 bits per register, starting at the lowest bit of each byte
    sparse       runs of equal registers:  00nnnnnn           n + 1 zeros
                                           01nnnnnn nnnnnnnn  n + 1 zeros
                                           1vvvvvnn           n + 1 registers with the rank v + 1
"""

import re
from base64 import b64decode, b64encode
from bisect import bisect_right
from collections.abc import Iterable
from functools import lru_cache
from itertools import accumulate
from math import inf, log, sqrt

from ..resp.replies import RedisError
from ..resp.values import NUMBER_MAX

INDEX_BITS, RANK_BITS, RANK_MAX = 14, 6, 51
REGISTERS = 1 << INDEX_BITS
HEADER_BYTES = 16
DENSE_BYTES = HEADER_BYTES + REGISTERS * RANK_BITS // 8
#: A longer value, or one with a higher rank, becomes dense. The length is Redis's default `hll-sparse-max-bytes`.
SPARSE_BYTES_MAX, SPARSE_RANK_MAX = 3000, 32
DENSE_HEADER, SPARSE_HEADER = (b"HYLL%c%b\x80" % (encoding, bytes(10)) for encoding in (0, 1))

_MULTIPLIER, _SEED, _MASK = 0xC6A4A7935BD1E995, 0xADC83B19, (1 << 64) - 1
_BASE64 = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
_FROM_BASE64, _TO_BASE64 = bytes.maketrans(_BASE64, bytes(range(64))), bytes.maketrans(bytes(range(64)), _BASE64)
_HIGH_BITS = int.from_bytes(b"\x80" * REGISTERS)
_LONG_CODE, _CODE = re.compile(rb"(?s)[\x40-\x7f]."), re.compile(rb"(?s)[\x40-\x7f]?.")
_RUN = re.compile(rb"(?s)\0+|(.)\1{0,3}")
#: The number of registers for each code of one byte. The first byte of a long code counts as 0.
_RUN_LENGTHS = bytes((code & 3) + 1 if code >= 0x80 else 0 if code >= 0x40 else code + 1 for code in range(256))


def place_of(words: Iterable[tuple[int]], tail: bytes, length: int) -> tuple[int, int]:
    """Returns the register and the rank of an element, from its MurmurHash64A. The element has `length` bytes, and
    consists of little-endian 64-bit `words` and a shorter `tail`."""
    state = (_SEED ^ length * _MULTIPLIER) & _MASK
    for (word,) in words:
        mixed = word * _MULTIPLIER & _MASK
        state = (state ^ (mixed ^ mixed >> 47) * _MULTIPLIER) * _MULTIPLIER & _MASK
    if tail:
        state = (state ^ int.from_bytes(tail, "little")) * _MULTIPLIER & _MASK
    state = (state ^ state >> 47) * _MULTIPLIER & _MASK
    state ^= state >> 47
    rest = state >> INDEX_BITS | 1 << RANK_MAX - 1
    return state % REGISTERS, (rest & -rest).bit_length()


def union(first: bytes, second: bytes) -> bytes:
    """Returns the higher rank for each register. One subtraction of long integers compares all registers."""
    left, right = int.from_bytes(first), int.from_bytes(second)
    is_left = ((left | _HIGH_BITS) - right) & _HIGH_BITS
    return (right ^ (left ^ right) & is_left - (is_left >> 7)).to_bytes(REGISTERS)


def estimate(registers: bytes) -> int:
    """Estimates the number of elements (Otmar Ertl, arXiv:1702.01284, algorithm 6)."""
    total = REGISTERS * _tau(1 - registers.count(RANK_MAX) / REGISTERS)
    for rank in range(RANK_MAX - 1, 0, -1):
        # Most ranks do not occur, and the search is much faster than the count.
        total = (total + (registers.count(rank) if rank in registers else 0)) / 2
    total += REGISTERS * _sigma(registers.count(0) / REGISTERS)
    return min(int(0.5 / log(2) * REGISTERS * REGISTERS / total + 0.5), NUMBER_MAX) if total else NUMBER_MAX


def _sigma(share: float) -> float:
    if share == 1:
        return inf
    total, before, weight = share, -1.0, 1
    while total != before:
        share *= share
        before, total, weight = total, total + share * weight, 2 * weight
    return total


def _tau(share: float) -> float:
    total, before, weight = 1 - share, -1.0, 1.0
    while share and total != before:
        share, weight = sqrt(share), weight / 2
        before, total = total, total - (1 - share) ** 2 * weight
    return total / 3 if share else 0.0


def decode(value: bytes) -> bytes:
    """Returns the registers of a value with a valid header. Raises `RedisError` if the value is damaged."""
    body = value[HEADER_BYTES:]
    if value[4]:
        _run_ends(body)
        return _expand(body)
    # Base64 also splits bytes into groups of 6 bits, but it starts at the other end.
    return b64encode(body[::-1]).translate(_FROM_BASE64)[::-1]


def encode(registers: bytes, *, is_dense: bool) -> bytes:
    """Returns the stored value. It is sparse if `is_dense` is False and the registers fit."""
    # A byte of the sparse encoding holds at most 4 ranks.
    if not is_dense and REGISTERS - registers.count(0) < 4 * SPARSE_BYTES_MAX and max(registers) <= SPARSE_RANK_MAX:
        value = SPARSE_HEADER + _compress(registers)
        if len(value) <= SPARSE_BYTES_MAX:
            return value
    return DENSE_HEADER + b64decode(registers[::-1].translate(_TO_BASE64))[::-1]


def raise_sparse(body: bytes, index: int, rank: int) -> bytes:
    """Raises one register of a sparse encoding to `rank`. Decodes only its run and the runs that may join it."""
    ends = _run_ends(body)
    start = bisect_right(ends, max(index - 1, 0))
    stop = bisect_right(ends, ends[bisect_right(ends, min(index + 1, REGISTERS - 1))])
    registers, at = bytearray(_expand(body[start:stop])), index - (ends[start - 1] if start else 0)
    if registers[at] >= rank:
        return body
    registers[at] = rank
    return body[:start] + _compress(bytes(registers)) + body[stop:]


def _run_ends(body: bytes) -> list[int]:
    """Returns the number of registers up to and including the code of each byte. Raises `RedisError` if the sparse
    encoding is damaged."""
    if 0 < len(body) <= 2 * REGISTERS:
        lengths, at = [*body.translate(_RUN_LENGTHS)], None
        for code in _LONG_CODE.finditer(body):
            at = code.start()
            lengths[at], lengths[at + 1] = int.from_bytes(code[0]) - 0x3FFF, 0
        ends = [*accumulate(lengths)]
        # The value must not end in the middle of a long code.
        if ends[-1] == REGISTERS and (lengths[-1] or at == len(body) - 2):
            return ends
    raise RedisError("INVALIDOBJ Corrupted HLL object detected")


def _expand(body: bytes) -> bytes:
    return b"".join(map(_run_of, _CODE.findall(body)))


@lru_cache(maxsize=512)
def _run_of(code: bytes) -> bytes:
    if len(code) == 2:
        return bytes(int.from_bytes(code) - 0x3FFF)
    return b"%c" % ((code[0] >> 2) - 31 if code[0] >= 0x80 else 0) * _RUN_LENGTHS[code[0]]


def _compress(registers: bytes) -> bytes:
    return _RUN.sub(_code_of, registers)


def _code_of(run: re.Match[bytes]) -> bytes:
    rank, extra = run[0][0], len(run[0]) - 1
    if rank:
        return b"%c" % (rank + 31 << 2 | extra)
    return b"%c" % extra if extra < 64 else (0x4000 | extra).to_bytes(2)
