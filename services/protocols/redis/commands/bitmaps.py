"""Implements the Redis bitmap commands.

A bitmap is stored as a list of pages, so that a log entry holds only the changed page. Plain strings can be read too.
"""

import re
from collections.abc import Iterator
from functools import reduce
from operator import and_, or_, xor
from typing import Any

from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.layouts import BITMAP, BITMAP_PAGE_BYTES

from ..datatypes.containers import PAGE_STEPS, Container, count_elements, replace
from ..resp.errors import syntax_error
from ..resp.numbers import choice, integer
from ..resp.replies import RedisError
from ..resp.values import from_json, whole_number
from ..staging.changes import StagedChanges
from ..staging.pacing import paced
from ..table import Arguments, data

#: Redis's limit on a bit offset. The maximum size of a value also limits a write.
_BITS_MAX = 1 << 32
#: A command's work is counted in steps of about 0.1 us. Converting or combining this many bytes is one step.
_STEP_BYTES = 16
#: A long bitmap is handled in pieces of this size, with pauses between them.
PIECE_BYTES = 256 * BITMAP_PAGE_BYTES
_FIELD_TYPE = re.compile(rb"([iu])([1-9][0-9]?)")
_OPERATIONS = {b"AND": and_, b"OR": or_, b"XOR": xor, b"NOT": xor}


def check_length(staged: StagedChanges, length: int) -> None:
    if length > staged.limits.value_bytes:
        what = f"string exceeds maximum allowed size (proto-max-bulk-len) with {length} bytes"
        raise RedisError(f"ERR {staged.limits.exceeded('value_bytes', what)}")


def _pages(staged: StagedChanges, value: bytes) -> list[bytes]:
    return [value[at : at + BITMAP_PAGE_BYTES] for at in paced(staged, range(0, len(value), BITMAP_PAGE_BYTES))]


class Bitmap(Container):
    """A bitmap, or a plain string that becomes a bitmap with the first change."""

    __slots__ = ("_plain",)

    def __init__(self, staged: StagedChanges, key: bytes) -> None:
        stored = staged.stored(key)
        if isinstance(stored, bytes):
            staged.spend(len(stored) // _STEP_BYTES)
            self.staged, self.key, self.value, self._plain = staged, key, Collection(BITMAP), from_json(stored)
            self.count = 0
        else:
            super().__init__(staged, key, BITMAP)
            self._plain = b""

    @property
    def length(self) -> int:
        return self.value.size or len(self._plain)

    def get(self, start: int, stop: int) -> bytes:
        """Returns a range of bytes. The bytes after the end of the string are 0."""
        self.staged.spend(PAGE_STEPS + (stop - start) // _STEP_BYTES)
        if not self.count:
            return self._plain[start:stop].ljust(stop - start, b"\0")
        first, skipped = divmod(start, BITMAP_PAGE_BYTES)
        pages = self.load(first, -(-stop // BITMAP_PAGE_BYTES))[1]
        return b"".join(pages)[skipped : skipped + stop - start].ljust(stop - start, b"\0")

    def write(self, start: int, piece: bytes) -> None:
        """Overwrites a range of bytes. The string grows if necessary."""
        stop = start + len(piece)
        if stop > self.length:
            check_length(self.staged, stop)
        first = max(0, min(start // BITMAP_PAGE_BYTES, self.count - 1))
        end = min(-(-stop // BITMAP_PAGE_BYTES), self.count)
        old = b"".join(self.load(first, end)[1]) if self.count else self._plain
        at = start - first * BITMAP_PAGE_BYTES
        new = old[:at].ljust(at, b"\0") + piece + old[at + len(piece) :]
        if new != old:
            self.staged.spend_bytes(len(new))
            pages = _pages(self.staged, new)
            self.splice(first, end, [b""] * len(pages), pages)
        else:
            self.staged.spend(len(new) // _STEP_BYTES)

    def get_bits(self, offset: int, width: int) -> int:
        end = offset + width
        return int.from_bytes(self.get(offset // 8, -(-end // 8))) >> -end % 8 & (1 << width) - 1

    def set_bits(self, offset: int, width: int, number: int) -> None:
        end = offset + width
        old, mask = self.get(offset // 8, -(-end // 8)), (1 << width) - 1 << -end % 8
        self.write(offset // 8, (int.from_bytes(old) & ~mask | number << -end % 8 & mask).to_bytes(len(old)))

    def pieces(self, start: int, stop: int) -> Iterator[tuple[int, int, int]]:
        """Splits a range of bits. Yields (bit offset, bit count, the bits as an integer)."""
        for offset in range(start, stop, 8 * PIECE_BYTES):
            width = min(8 * PIECE_BYTES, stop - offset)
            yield offset, width, self.get_bits(offset, width)


def _offset(text: bytes, width: int = 0) -> int:
    """Parses a bit offset. If `width` is given, BITFIELD's form `#3` is allowed and means `3 * width`."""
    is_index = width > 0 and text.startswith(b"#")
    number = whole_number(text[is_index:])
    if number is None or not 0 <= number * (width if is_index else 1) < _BITS_MAX:
        raise RedisError("ERR bit offset is not an integer or out of range")
    return number * width if is_index else number


@data("getbit", 3)
def getbit(staged: StagedChanges, arguments: Arguments) -> Any:
    offset = _offset(arguments[2])
    return Bitmap(staged, arguments[1]).get_bits(offset, 1)


@data("setbit", 4, writes=True)
def setbit(staged: StagedChanges, arguments: Arguments) -> Any:
    offset = _offset(arguments[2])
    if arguments[3] not in (b"0", b"1"):
        raise RedisError("ERR bit is not an integer or out of range")
    found = Bitmap(staged, arguments[1])
    before = found.get_bits(offset, 1)
    found.set_bits(offset, 1, int(arguments[3]))
    return before


def _bit_range(length: int, words: Arguments) -> tuple[int, int]:
    """Converts `[start [end [BYTE | BIT]]]` to the bits `(start, stop)` of a string with `length` bytes."""
    if len(words) > 3:
        raise syntax_error()
    first, last = integer(words[0]) if words else 0, integer(words[1]) if len(words) > 1 else -1
    unit = 1 if len(words) == 3 and choice(words[2], (b"BIT", b"BYTE")) else 8
    count = 8 * length // unit
    start, end = (max(0, each + count) if each < 0 else each for each in (first, last))
    return start * unit, min(count, end + 1) * unit


@data("bitcount", -2)
def bitcount(staged: StagedChanges, arguments: Arguments) -> Any:
    found, words = Bitmap(staged, arguments[1]), arguments[2:]
    if staged.stored(arguments[1]) is None:
        return 0
    if len(words) == 1:
        raise syntax_error()
    pieces = found.pieces(*_bit_range(found.length, words))
    return 0 if words and 0 > int(words[0]) > int(words[1]) else sum(bits.bit_count() for _, _, bits in pieces)


@data("bitpos", -3)
def bitpos(staged: StagedChanges, arguments: Arguments) -> Any:
    bit = integer(arguments[2])
    if bit not in (0, 1):
        raise RedisError("ERR The bit argument must be 1 or 0.")
    found = Bitmap(staged, arguments[1])
    if staged.stored(arguments[1]) is None:
        return -bit
    start, stop = _bit_range(found.length, arguments[3:])
    for offset, width, bits in found.pieces(start, stop):
        if wanted := bits if bit else bits ^ (1 << width) - 1:
            return offset + width - wanted.bit_length()
    # If the command gives no `end`, a search for 0 also finds the first bit after the string, as in Redis.
    return -1 if start >= stop or bit or len(arguments) > 4 else stop


@data("bitop", -4, (2, -1, 1), writes=True)
def bitop(staged: StagedChanges, arguments: Arguments) -> Any:
    name = arguments[1].upper()
    if name not in _OPERATIONS:
        raise syntax_error()
    if name == b"NOT" and len(arguments) > 4:
        raise RedisError("ERR BITOP NOT must be called with a single source key.")
    # Open each key once, because opening a plain string copies it.
    sources = {key: Bitmap(staged, key) for key in dict.fromkeys(paced(staged, arguments[3:]))}
    length, pages = max(each.length for each in paced(staged, sources.values())), []
    for start in range(0, length, PIECE_BYTES):
        size = min(PIECE_BYTES, length - start)
        numbers = (int.from_bytes(sources[key].get(start, start + size)) for key in arguments[3:])
        initial = (1 << 8 * size) - 1 if name in (b"AND", b"NOT") else 0
        pages += _pages(staged, reduce(_OPERATIONS[name], numbers, initial).to_bytes(size))
    replace(staged, arguments[2], BITMAP, [b""] * len(pages), pages)
    return length


#: One BITFIELD operation: (subcommand, minimum value of the field's type, width, offset, operand, overflow policy).
_FieldOperation = tuple[bytes, int, int, int, int, bytes]


def _field_operations(staged: StagedChanges, words: Arguments) -> list[_FieldOperation]:
    operations: list[_FieldOperation] = []
    overflow, at = b"WRAP", 0
    while at < len(words):
        staged.spend(PAGE_STEPS)
        name = words[at].upper()
        count = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}.get(name, len(words))
        given, at = words[at + 1 : at + 1 + count], at + 1 + count
        if len(given) < count:
            raise syntax_error()
        if name == b"OVERFLOW":
            overflow = given[0].upper()
            if overflow not in (b"WRAP", b"SAT", b"FAIL"):
                raise RedisError("ERR Invalid OVERFLOW type specified")
            continue
        found = _FIELD_TYPE.fullmatch(given[0])
        is_signed = found is not None and found[1] == b"i"
        if found is None or (width := int(found[2])) > 63 + is_signed:
            raise RedisError(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
            )
        lowest, offset = -(1 << width - 1) if is_signed else 0, _offset(given[1], width)
        operations.append((name, lowest, width, offset, 0 if name == b"GET" else integer(given[2]), overflow))
    return operations


@data("bitfield", -2, writes=True)
@data("bitfield_ro", -2)
def bitfield(staged: StagedChanges, arguments: Arguments) -> Any:
    operations = _field_operations(staged, arguments[2:])
    count_elements(staged, len(operations))
    if arguments[0].upper() == b"BITFIELD_RO" and any(name != b"GET" for name, *_ in paced(staged, operations)):
        raise RedisError("ERR BITFIELD_RO only supports the GET subcommand")
    found = Bitmap(staged, arguments[1])
    replies: list[int | None] = []
    for name, lowest, width, offset, operand, overflow in operations:
        before = (found.get_bits(offset, width) - lowest) % (1 << width) + lowest
        if name == b"GET":
            replies.append(before)
            continue
        # Redis reads the operand of an unsigned `SET` as an unsigned 64-bit number.
        wanted = before + operand if name == b"INCRBY" else operand if lowest else operand % (1 << 64)
        limited = min(max(wanted, lowest), lowest + (1 << width) - 1)
        fails = overflow == b"FAIL" and limited != wanted
        after = before if fails else limited if overflow == b"SAT" else (wanted - lowest) % (1 << width) + lowest
        found.set_bits(offset, width, after)
        replies.append(None if fails else before if name == b"SET" else after)
    return replies
