"""Implements the Redis command `LCS`, which finds the longest common subsequence of two strings.

The usual table has a row for each byte of the first string and a column for each byte of the second. Here a cell is
one bit, which is 0 if the length grows at its column. A few operations on long integers then compute a whole row
(Heikki Hyyrö, "Bit-parallel LCS-length computation revisited", 2004).
"""

from collections.abc import Iterator
from functools import cache
from typing import Any

from mufakat_server.services.cache.replicated.layouts import type_of

from ..datatypes.containers import count_elements
from ..resp.numbers import integer, options
from ..resp.replies import RedisError
from ..staging.changes import StagedChanges
from ..staging.pacing import ITEM_STEPS, paced
from ..table import TWO_KEYS, Arguments, data

#: Redis's limit on the table. It allows two strings of 11,584 bytes.
CELLS_MAX = 1 << 27
#: One step computes this many cells. A long string is searched in pieces of this size.
_STEP_CELLS, _PIECE_BYTES = 128, 1 << 16


def _rows(staged: StagedChanges, first: bytes, second: bytes) -> Iterator[int]:
    @cache
    def columns_of(byte: int) -> int:
        digits, pieces = b"0" * byte + b"1" + b"0" * (255 - byte), []
        for at in range(0, len(second), _PIECE_BYTES):
            piece = second[at : at + _PIECE_BYTES]
            staged.spend(len(piece) // 16)
            pieces.append(int(piece.translate(digits)[::-1], 2).to_bytes(-(-len(piece) // 8), "little"))
        return int.from_bytes(b"".join(pieces), "little")

    row = ones = (1 << len(second)) - 1
    for byte in first:
        staged.spend(ITEM_STEPS + len(second) // _STEP_CELLS)
        equal = row & columns_of(byte)
        row = (row + equal | row - equal) & ones
        yield row


def _common_runs(staged: StagedChanges, first: bytes, second: bytes) -> list[tuple[int, int, int]]:
    """Returns `(start in first, start in second, length)` for each run of the subsequence, from last to first.
    If there are several longest subsequences, the result is the one that Redis chooses."""
    table, row_bytes = bytearray(), -(-len(second) // 8)
    for bits in _rows(staged, first, second) if second else ():
        table += bits.to_bytes(row_bytes, "little")
    runs: list[tuple[int, int, int]] = []
    row, column = len(first) - 1, len(second) - 1
    while row >= 0 and column >= 0:
        staged.spend(ITEM_STEPS)
        if first[row] == second[column]:
            continues = runs and runs[-1][:2] == (row + 1, column + 1)
            runs.append((row, column, runs.pop()[2] + 1 if continues else 1))
            row, column = row - 1, column - 1
        elif table[row * row_bytes + column // 8] >> column % 8 & 1:
            column -= 1
        else:
            row -= 1
    return runs


@data("lcs", -3, TWO_KEYS)
def lcs(staged: StagedChanges, arguments: Arguments) -> Any:
    if any(stored is not None and type_of(stored) != "string" for stored in map(staged.stored, arguments[1:3])):
        raise RedisError("ERR The specified keys must contain string values")
    given = options(arguments[3:], flags="LEN IDX WITHMATCHLEN", valued="MINMATCHLEN")
    shortest = integer(given.get("MINMATCHLEN", b"0"))
    if "LEN" in given and "IDX" in given:
        raise RedisError("ERR If you want both the length and indexes, please just use IDX.")
    first, second = (staged.get(key) or b"" for key in arguments[1:3])
    if (len(first) + 1) * (len(second) + 1) > CELLS_MAX:
        raise RedisError("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len")
    runs = _common_runs(staged, first, second)
    total = sum(length for _, _, length in runs)
    if "LEN" in given:
        return total
    if "IDX" not in given:
        return b"".join(first[start : start + length] for start, _, length in reversed(runs))
    matches = [
        [[start, start + length - 1], [other, other + length - 1], length][: 2 + ("WITHMATCHLEN" in given)]
        for start, other, length in paced(staged, runs)
        if length >= shortest
    ]
    count_elements(staged, len(matches))
    return {b"matches": matches, b"len": total}
