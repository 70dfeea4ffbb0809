"""Decompresses LZF, with which Redis compresses strings.

python-neo-lzf does that 30 times as fast as `decode`, but has no wheels for Python 3.15. Delete `decode` once it has.

The data is a sequence of items. Each letter is one bit:

    000LLLLL <L + 1 bytes>        a literal
    LLLDDDDD DDDDDDDD             a copy of L + 2 bytes, which begins D + 1 bytes before the end of the output
    111DDDDD LLLLLLLL DDDDDDDD    the same, for L + 9 bytes

A copy may be longer than its distance. It then repeats its own output.
"""

import sys

from .meter import Meter

if sys.version_info < (3, 15):
    import lzf

#: Three bytes stand for at most 264 bytes.
RATIO_MAX = 88
#: The library takes sizes as C integers.
BYTES_MAX = (1 << 31) - 1
#: This many bytes of input are decoded without a pause.
SLICE_BYTES = 4096


def decompress(data: bytes, size: int, meter: Meter) -> bytes | None:
    """Returns None unless `data` is intact and stands for exactly `size` bytes."""
    if sys.version_info >= (3, 15):
        return decode(data, size, meter)
    try:
        output: bytes | None = lzf.decompress(data, size)
    except ValueError:
        return None
    return output if output is not None and len(output) == size else None


def decode(data: bytes, size: int, meter: Meter) -> bytes | None:
    """Works like `decompress`, without the library."""
    output, at = bytearray(), 0
    try:
        while at < len(data) and len(output) < size:
            stop = min(at + SLICE_BYTES, len(data))
            meter.decode(stop - at)
            while at < stop:
                first = data[at]
                if first < 0x20:
                    start = at + 1
                    at += first + 2
                    output += data[start:at]
                    continue
                if first < 0xE0:
                    length = (first >> 5) + 2
                    at += 2
                else:
                    length = data[at + 1] + 9
                    at += 3
                distance = (first & 0x1F) * 256 + data[at - 1] + 1
                start = len(output) - distance
                if start < 0:
                    return None
                if length <= distance:
                    output += output[start : start + length]
                else:
                    output += (output[start:] * (length // distance + 1))[:length]
    except IndexError:
        return None
    return bytes(output) if at == len(data) and len(output) == size else None
