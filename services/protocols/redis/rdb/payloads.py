"""Converts the payloads of `DUMP` and `RESTORE`: a type byte, the value, the RDB version and a checksum."""

from io import BytesIO

from .dialects import REDIS, Dialect
from .errors import WrongFooter
from .meter import UNMETERED, Meter
from .primitives import BLOCK_BYTES, CHECKSUM_BYTES, Reader, crc64
from .reading import reader_of
from .values import Value, is_empty
from .writing import write_value

_VERSION_BYTES = 2


def decode(payload: bytes, meter: Meter = UNMETERED) -> Value:
    """Raises `RdbError` for a bad payload. A later RDB version is accepted, because a type keeps its encoding."""
    checksum_at = len(payload) - CHECKSUM_BYTES
    size = checksum_at - _VERSION_BYTES
    if size < 0 or _checksum(memoryview(payload)[:checksum_at], meter) != payload[checksum_at:]:
        raise WrongFooter("the checksum is wrong", max(0, checksum_at))
    reader = Reader(payload, size, meter)
    value = reader_of(reader.byte(), int.from_bytes(payload[size:checksum_at], "little"), reader)(reader)
    if reader.offset != size:
        raise reader.error("more data follows the value")
    if is_empty(value):
        raise reader.error("the collection is empty")
    return value


def encode(value: Value, meter: Meter = UNMETERED, dialect: Dialect = REDIS) -> bytes:
    payload = BytesIO()
    version = write_value(payload.write, None, value, meter, dialect)
    payload.write(version.to_bytes(_VERSION_BYTES, "little"))
    payload.write(_checksum(memoryview(payload.getvalue()), meter))
    return payload.getvalue()


def _checksum(data: memoryview, meter: Meter) -> bytes:
    checksum = 0
    for at in range(0, len(data), BLOCK_BYTES):
        block = data[at : at + BLOCK_BYTES]
        meter.copy(len(block))
        checksum = crc64(block, checksum)
    return checksum.to_bytes(CHECKSUM_BYTES, "little")
