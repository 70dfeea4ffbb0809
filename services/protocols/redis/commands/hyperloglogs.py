"""Implements the Redis commands on HyperLogLogs.

A dense value is changed like a bitmap, so that the log entry of a small `PFADD` holds only the changed pages.
`PFCOUNT` does not store its result as Redis does, because it would then be a replicated write.
"""

from collections.abc import Iterable
from itertools import chain
from struct import iter_unpack
from typing import Any

from ..datatypes import hyperloglog
from ..datatypes.containers import SINGLY_MAX
from ..datatypes.hyperloglog import (
    DENSE_BYTES,
    HEADER_BYTES,
    RANK_BITS,
    REGISTERS,
    SPARSE_BYTES_MAX,
    SPARSE_HEADER,
    SPARSE_RANK_MAX,
)
from ..resp.replies import OK, RedisError
from ..staging.changes import StagedChanges
from ..staging.pacing import CHUNK_ITEMS, ITEM_STEPS, chunks
from ..table import ALL_KEYS, Arguments, data
from .bitmaps import Bitmap

#: The steps for one pass over all registers, and for converting one byte of a sparse value.
_PASS_STEPS, _SPARSE_BYTE_STEPS = 2_000, 8
_EMPTY = bytes(REGISTERS)
_OUTDATED = 0x80


class HyperLogLog:
    """The HyperLogLog at one key. A missing key reads as empty. Raises `RedisError` if the key has another value."""

    def __init__(self, staged: StagedChanges, key: bytes) -> None:
        self._staged, self._key, self._string = staged, key, Bitmap(staged, key)
        self.exists = staged.stored(key) is not None
        header = self._header = self._string.get(0, HEADER_BYTES) if self.exists else SPARSE_HEADER
        self.is_dense, length = header[4] == 0, self._string.length
        has_size = length == DENSE_BYTES if self.is_dense else length >= HEADER_BYTES
        if self.exists and not (has_size and header.startswith((b"HYLL\0", b"HYLL\1"))):
            raise RedisError("WRONGTYPE Key is not a valid HyperLogLog string value.")

    def registers(self) -> bytes:
        if not self.exists:
            return _EMPTY
        self._staged.spend(_PASS_STEPS + (0 if self.is_dense else _SPARSE_BYTE_STEPS * self._string.length))
        return hyperloglog.decode(self._staged.get(self._key) or b"")

    def count(self) -> int:
        if self._header[-1] < _OUTDATED:
            return int.from_bytes(self._header[8:], "little")
        return hyperloglog.estimate(self.registers())

    def store(self, registers: bytes, *, is_dense: bool) -> None:
        self._staged.spend(_PASS_STEPS + (0 if is_dense else _SPARSE_BYTE_STEPS * (REGISTERS - registers.count(0))))
        self._staged.edit(self._key, hyperloglog.encode(registers, is_dense=is_dense))

    def add(self, ranks: dict[int, int]) -> bool:
        """Raises registers to these ranks, and creates a missing key. Returns whether the value has changed."""
        if self.exists and len(ranks) <= SINGLY_MAX:
            if self.is_dense:
                return self._add_dense(ranks)
            if self._string.length <= SPARSE_BYTES_MAX and max(ranks.values(), default=0) <= SPARSE_RANK_MAX:
                return self._add_sparse(ranks)
        before = self.registers()
        after = bytearray(before)
        for index, rank in ranks.items():
            after[index] = max(rank, after[index])
        if self.exists and after == before:
            return False
        self.store(bytes(after), is_dense=self.is_dense)
        return True

    def _add_dense(self, ranks: dict[int, int]) -> bool:
        is_changed = False
        for index, rank in ranks.items():
            at, shift = divmod(8 * HEADER_BYTES + RANK_BITS * index, 8)
            piece = self._string.get(at, min(at + 2, DENSE_BYTES))
            bits = int.from_bytes(piece, "little")
            if (growth := rank - (bits >> shift) % (1 << RANK_BITS)) > 0:
                self._string.write(at, (bits + (growth << shift)).to_bytes(len(piece), "little"))
                is_changed = True
        if is_changed and self._header[-1] < _OUTDATED:
            self._string.write(0, hyperloglog.DENSE_HEADER)
        return is_changed

    def _add_sparse(self, ranks: dict[int, int]) -> bool:
        body = before = self._string.get(HEADER_BYTES, self._string.length)
        for index, rank in ranks.items():
            self._staged.spend(len(body))
            body = hyperloglog.raise_sparse(body, index, rank)
        if body is before:
            return False
        if HEADER_BYTES + len(body) > SPARSE_BYTES_MAX:
            self.store(hyperloglog.decode(SPARSE_HEADER + body), is_dense=True)
        else:
            self._staged.edit(self._key, SPARSE_HEADER + body)
        return True


def _place_of(staged: StagedChanges, element: bytes) -> tuple[int, int]:
    count = len(element) // 8
    words: Iterable[Any] = iter_unpack("<Q", memoryview(element)[: 8 * count])
    if count > CHUNK_ITEMS:
        words = chain.from_iterable(chunks(staged, words))
    else:
        staged.spend(ITEM_STEPS * (3 + count))
    return hyperloglog.place_of(words, element[8 * count :], len(element))


@data("pfadd", -2, writes=True)
def pfadd(staged: StagedChanges, arguments: Arguments) -> Any:
    found = HyperLogLog(staged, arguments[1])
    staged.spend_elements(len(arguments) - 2)
    ranks: dict[int, int] = {}
    for element in arguments[2:]:
        index, rank = _place_of(staged, element)
        ranks[index] = max(rank, ranks.get(index, 0))
    return int(found.add(ranks))


def _union(staged: StagedChanges, keys: Arguments) -> tuple[bytes, bool]:
    """Returns the merged registers, and whether one of the values is dense."""
    registers, is_dense = _EMPTY, False
    for key in keys:
        if (found := HyperLogLog(staged, key)).exists:
            registers, is_dense = hyperloglog.union(registers, found.registers()), is_dense or found.is_dense
    return registers, is_dense


@data("pfcount", -2, ALL_KEYS)
def pfcount(staged: StagedChanges, arguments: Arguments) -> Any:
    staged.spend(_PASS_STEPS)
    if len(arguments) == 2:
        return HyperLogLog(staged, arguments[1]).count()
    return hyperloglog.estimate(_union(staged, arguments[1:])[0])


@data("pfmerge", -2, ALL_KEYS, writes=True)
def pfmerge(staged: StagedChanges, arguments: Arguments) -> Any:
    registers, is_dense = _union(staged, arguments[1:])
    HyperLogLog(staged, arguments[1]).store(registers, is_dense=is_dense)
    return OK
