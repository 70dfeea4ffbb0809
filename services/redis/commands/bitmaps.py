"""Implements the Redis bitmap commands.

A bitmap is stored as a list of pages, so that a log entry holds only the changed page. Plain strings can be read too.
"""

import re
from functools import reduce
from operator import and_, or_, xor
from typing import Any

from mufakat_server.services.cache.layouts import BITMAP, BITMAP_PAGE_BYTES
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.redis.containers import FIND_STEPS, replace
from mufakat_server.services.redis.errors import syntax_error
from mufakat_server.services.redis.numbers import choice, integer
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.table import Arguments, data
from mufakat_server.services.redis.values import whole_number

#: Redis's limit on a bit offset. The maximum size of a value also limits a write.
_BITS_MAX = 1 << 32
#: A command's work is counted in steps of about 0.1 us. Converting or combining this many bytes is one step.
_STEP_BYTES = 16
_FIELD_TYPE = re.compile(rb"([iu])([1-9][0-9]?)")
_OPERATIONS = {b"AND": and_, b"OR": or_, b"XOR": xor, b"NOT": xor}


def _pages(value: bytes) -> list[bytes]:
    return [value[at : at + BITMAP_PAGE_BYTES] for at in range(0, len(value), BITMAP_PAGE_BYTES)]


def _value(staged: StagedChanges, key: bytes) -> bytes:
    value = staged.get(key) or b""
    staged.spend(len(value) // _STEP_BYTES)
    return value


def _read(staged: StagedChanges, key: bytes, start: int, stop: int) -> bytes:
    """Returns a range of bytes. The bytes after the end of the string are 0."""
    staged.spend(FIND_STEPS)
    stored = staged.stored(key)
    if not isinstance(stored, Collection) or stored.kind != BITMAP:
        return _value(staged, key)[start:stop].ljust(stop - start, b"\0")
    first, skipped = divmod(start, BITMAP_PAGE_BYTES)
    pages = stored.read(first, -(-stop // BITMAP_PAGE_BYTES))[1]
    return b"".join(pages)[skipped : skipped + stop - start].ljust(stop - start, b"\0")


def _write(staged: StagedChanges, key: bytes, start: int, piece: bytes) -> None:
    """Overwrites a range of bytes. The string grows if necessary."""
    stop, stored = start + len(piece), staged.stored(key)
    if stop > staged.value_bytes_max:
        raise RedisError(f"ERR string exceeds maximum allowed size; a bitmap has {8 * staged.value_bytes_max} bits")
    if isinstance(stored, Collection):
        first = min(start // BITMAP_PAGE_BYTES, stored.count - 1)
        end = min(-(-stop // BITMAP_PAGE_BYTES), stored.count)
        old = b"".join(stored.read(first, end)[1])
    else:
        stored, first, end, old = Collection(BITMAP), 0, 0, _value(staged, key)
    at = start - first * BITMAP_PAGE_BYTES
    new = old[:at].ljust(at, b"\0") + piece + old[at + len(piece) :]
    if new != old:
        staged.spend(len(new) // _STEP_BYTES)
        pages = _pages(new)
        staged.splice(key, stored, (first, end, [b""] * len(pages), pages))


def _offset(text: bytes, width: int = 0) -> int:
    """Parses a bit offset. If `width` is given, BITFIELD's form `#3` is allowed and means `3 * width`."""
    is_index = width > 0 and text.startswith(b"#")
    number = whole_number(text[is_index:])
    if number is None or not 0 <= number * (width if is_index else 1) < _BITS_MAX:
        raise RedisError("ERR bit offset is not an integer or out of range")
    return number * width if is_index else number


def _get_bits(staged: StagedChanges, key: bytes, offset: int, width: int) -> int:
    end = offset + width
    return int.from_bytes(_read(staged, key, offset // 8, -(-end // 8))) >> -end % 8 & (1 << width) - 1


def _set_bits(staged: StagedChanges, key: bytes, offset: int, width: int, number: int) -> None:
    end = offset + width
    old, mask = _read(staged, key, offset // 8, -(-end // 8)), (1 << width) - 1 << -end % 8
    _write(staged, key, offset // 8, (int.from_bytes(old) & ~mask | number << -end % 8 & mask).to_bytes(len(old)))


@data("getbit", 3)
def getbit(staged: StagedChanges, arguments: Arguments) -> Any:
    return _get_bits(staged, arguments[1], _offset(arguments[2]), 1)


@data("setbit", 4, writes=True)
def setbit(staged: StagedChanges, arguments: Arguments) -> Any:
    offset = _offset(arguments[2])
    if arguments[3] not in (b"0", b"1"):
        raise RedisError("ERR bit is not an integer or out of range")
    before = _get_bits(staged, arguments[1], offset, 1)
    _set_bits(staged, arguments[1], offset, 1, int(arguments[3]))
    return before


def _bits(value: bytes, words: Arguments) -> tuple[int, int, int]:
    """Selects `[start [end [BYTE | BIT]]]` of `value`. Returns (bit offset, bit count, the bits as an integer)."""
    if len(words) > 3:
        raise syntax_error()
    first, last = integer(words[0]) if words else 0, integer(words[1]) if len(words) > 1 else -1
    unit = 1 if len(words) == 3 and choice(words[2], (b"BIT", b"BYTE")) else 8
    count = 8 * len(value) // unit
    start, end = (max(0, each + count) if each < 0 else each for each in (first, last))
    start, stop = start * unit, min(count, end + 1) * unit
    if start >= stop:
        return 0, 0, 0
    number = int.from_bytes(value[start // 8 : -(-stop // 8)]) >> -stop % 8
    return start, stop - start, number & (1 << stop - start) - 1


@data("bitcount", -2)
def bitcount(staged: StagedChanges, arguments: Arguments) -> Any:
    value, words = _value(staged, arguments[1]), arguments[2:]
    if staged.stored(arguments[1]) is None:
        return 0
    if len(words) == 1:
        raise syntax_error()
    bits = _bits(value, words)[2]
    return 0 if words and 0 > int(words[0]) > int(words[1]) else bits.bit_count()


@data("bitpos", -3)
def bitpos(staged: StagedChanges, arguments: Arguments) -> Any:
    bit = integer(arguments[2])
    if bit not in (0, 1):
        raise RedisError("ERR The bit argument must be 1 or 0.")
    value = _value(staged, arguments[1])
    if staged.stored(arguments[1]) is None:
        return -bit
    start, length, bits = _bits(value, arguments[3:])
    wanted = bits if bit else bits ^ (1 << length) - 1
    # If the command gives no `end`, a search for 0 also finds the first bit after the string, as in Redis.
    if not length or (not wanted and (bit or len(arguments) > 4)):
        return -1
    return start + length - wanted.bit_length()


@data("bitop", -4, (2, -1, 1), writes=True)
def bitop(staged: StagedChanges, arguments: Arguments) -> Any:
    name = arguments[1].upper()
    if name not in _OPERATIONS:
        raise syntax_error()
    if name == b"NOT" and len(arguments) > 4:
        raise RedisError("ERR BITOP NOT must be called with a single source key.")
    values = [_value(staged, key) for key in arguments[3:]]
    length = max(map(len, values))
    staged.spend(len(values) * length // _STEP_BYTES)
    if name == b"NOT":
        values.append(b"\xff" * length)
    result = reduce(_OPERATIONS[name], (int.from_bytes(value.ljust(length, b"\0")) for value in values))
    pages = _pages(result.to_bytes(length))
    replace(staged, arguments[2], BITMAP, [b""] * len(pages), pages)
    return length


#: One BITFIELD operation: (subcommand, minimum value of the field's type, width, offset, operand, overflow policy).
_FieldOperation = tuple[bytes, int, int, int, int, bytes]


def _field_operations(words: Arguments) -> list[_FieldOperation]:
    operations: list[_FieldOperation] = []
    overflow, at = b"WRAP", 0
    while at < len(words):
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
    key, operations = arguments[1], _field_operations(arguments[2:])
    if arguments[0].upper() == b"BITFIELD_RO" and any(name != b"GET" for name, *_ in operations):
        raise RedisError("ERR BITFIELD_RO only supports the GET subcommand")
    # Check the type of the key even if there is no operation.
    _read(staged, key, 0, 0)
    replies: list[int | None] = []
    for name, lowest, width, offset, operand, overflow in operations:
        before = (_get_bits(staged, key, offset, width) - lowest) % (1 << width) + lowest
        if name == b"GET":
            replies.append(before)
            continue
        # Redis reads the operand of an unsigned `SET` as an unsigned 64-bit number.
        wanted = before + operand if name == b"INCRBY" else operand if lowest else operand % (1 << 64)
        limited = min(max(wanted, lowest), lowest + (1 << width) - 1)
        fails = overflow == b"FAIL" and limited != wanted
        after = before if fails else limited if overflow == b"SAT" else (wanted - lowest) % (1 << width) + lowest
        _set_bits(staged, key, offset, width, after)
        replies.append(None if fails else before if name == b"SET" else after)
    return replies
