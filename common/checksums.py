"""Computes the CRC-32 of medium-sized data without giving up the interpreter lock.

`zlib.crc32` releases the lock for more than 5 KiB. Beside a busy event loop, getting it back can take a
millisecond, which is much longer than the checksum of 10 kB. A thread would wait that long for each payload.
"""

from zlib import crc32

#: `zlib.crc32` keeps the lock for at most this many bytes.
STEP_BYTES = 5 * 1024
#: The checksum of larger data takes so long that other threads should run meanwhile.
LOCKED_BYTES_MAX = 128 * 1024


def checksum_of(data: bytes, value: int = 0) -> int:
    """Returns `zlib.crc32(data, value)`."""
    if not STEP_BYTES < len(data) <= LOCKED_BYTES_MAX:
        return crc32(data, value)
    view = memoryview(data)
    for start in range(0, len(data), STEP_BYTES):
        value = crc32(view[start : start + STEP_BYTES], value)
    return value
