"""Implements `DUMP` and `RESTORE`, which move a value in Redis's serialization.

Only the limits on bytes apply, and not the limit on elements, because a client cannot send a value in parts.
"""

from collections.abc import Collection, Iterable
from itertools import chain
from typing import Any

from mufakat_server.services.cache.replicated.limits import ELEMENT_OVERHEAD_BYTES

from ..datatypes.containers import replace
from ..rdb.errors import RdbError, WrongFooter
from ..rdb.meter import Meter
from ..rdb.payloads import decode, encode
from ..rdb.stored import elements_of, largest_element, stored_bytes, value_of
from ..rdb.values import Value, without_due_fields
from ..resp.errors import syntax_error
from ..resp.expiry_options import LONGEST_MS
from ..resp.numbers import check_option_count, integer
from ..resp.replies import OK, RedisError
from ..staging.changes import StagedChanges
from ..staging.pacing import ITEM_STEPS, STEP_BYTES, chunks, ordered, paced_strings
from ..table import Arguments, data

#: A decompressed string may be twice as long as an element, or this long if that is more.
DECOMPRESSED_BYTES_MIN = 1 << 20
#: The steps for one byte of a compressed string.
COMPRESSED_BYTE_STEPS = 2
#: The highest value of the two options that describe how a key was used. Mufakat checks and ignores them.
_USAGE_MAX = {b"IDLETIME": 1 << 63, b"FREQ": 255}


class _Pacer(Meter):
    """Charges a conversion to the running command."""

    def __init__(self, staged: StagedChanges) -> None:
        self._staged = staged

    def paced[Item](self, items: Iterable[Item]) -> Iterable[Item]:
        return chain.from_iterable(chunks(self._staged, items))

    def strings(self, strings: Collection[bytes]) -> Iterable[bytes]:
        return paced_strings(self._staged, strings)

    def ordered(self, strings: Collection[bytes]) -> list[bytes]:
        return ordered(self._staged, strings)

    def copy(self, size: int) -> None:
        self._staged.spend(size // STEP_BYTES)

    def allocate(self, count: int, size: int) -> None:
        self._staged.spend_bytes(size + ELEMENT_OVERHEAD_BYTES * count)
        self._staged.spend(ITEM_STEPS * count)

    def decompress(self, size: int) -> None:
        limits = self._staged.limits
        if size > max(DECOMPRESSED_BYTES_MIN, 2 * limits.element_bytes):
            raise RedisError(f"ERR {limits.exceeded('value_bytes', f'a string in the payload has {size} bytes')}")
        self.allocate(0, size)

    def decode(self, size: int) -> None:
        self._staged.spend(COMPRESSED_BYTE_STEPS * size)


@data("dump", 2)
def dump(staged: StagedChanges, arguments: Arguments) -> Any:
    stored, pacer = staged.stored(arguments[1]), _Pacer(staged)
    if stored is None:
        return None
    if isinstance(stored, bytes):
        staged.spend_bytes(len(stored))
    return encode(value_of(stored, pacer), pacer)


@data("restore", -4, writes=True)
@data("restore-asking", -4, writes=True)
def restore(staged: StagedChanges, arguments: Arguments) -> Any:
    """`MIGRATE` sends `RESTORE-ASKING` if its server is part of a Redis Cluster."""
    key, flags, pacer = arguments[1], _flags_of(arguments[4:]), _Pacer(staged)
    exists = staged.stored(key) is not None
    if exists and b"REPLACE" not in flags:
        raise RedisError("BUSYKEY Target key name already exists.")
    if (given_ms := integer(arguments[2])) < 0:
        raise RedisError("ERR Invalid TTL value, must be >= 0")
    ttl_ms = min(LONGEST_MS, given_ms - (staged.wall_ms if b"ABSTTL" in flags else 0)) if given_ms else None
    value = without_due_fields(_decoded(arguments[3], pacer), staged.wall_ms, pacer)
    if value is None or (ttl_ms is not None and ttl_ms <= 0):
        if exists:
            staged.remove(key)
    elif isinstance(value, bytes):
        staged.set(key, value, ttl_ms)
    else:
        _check_collection(staged, value, pacer)
        kind, elements = elements_of(value, pacer)
        replace(staged, key, kind, *elements)
        # In a full cache, a copy tool must not use up the room that is reserved for workers.
        staged.intent.enqueues = True
        if ttl_ms is not None:
            staged.expire(key, ttl_ms)
    return OK


def _flags_of(words: Arguments) -> set[bytes]:
    check_option_count(len(words))
    flags: set[bytes] = set()
    rest = iter(words)
    for word in map(bytes.upper, rest):
        if word in _USAGE_MAX and flags & _USAGE_MAX.keys() <= {word} and (text := next(rest, None)) is not None:
            if not 0 <= integer(text) <= _USAGE_MAX[word]:
                bounds = ">= 0 and <= 255" if word == b"FREQ" else ">= 0"
                raise RedisError(f"ERR Invalid {word.decode()} value, must be {bounds}")
        elif word not in (b"REPLACE", b"ABSTTL"):
            raise syntax_error()
        flags.add(word)
    return flags


def _decoded(payload: bytes, pacer: _Pacer) -> Value:
    try:
        return decode(payload, pacer)
    except WrongFooter:
        raise RedisError("ERR DUMP payload version or checksum are wrong") from None
    except RdbError as error:
        raise RedisError(f"ERR Bad data format: {error}") from None


def _check_collection(staged: StagedChanges, value: Value, pacer: _Pacer) -> None:
    """Runs before the elements are built, because those of a stream repeat names that the payload has only once."""
    limits, size = staged.limits, stored_bytes(value, pacer)
    if size > limits.data_bytes:
        raise RedisError(f"ERR {limits.exceeded('command_bytes', f'the value needs {size} bytes')}")
    if size > limits.element_bytes and (longest := largest_element(value, pacer)) > limits.element_bytes:
        raise RedisError(f"ERR {limits.exceeded('value_bytes', f'an element has {longest} bytes')}")
