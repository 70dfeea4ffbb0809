"""Reads and writes the lengths, strings and checksums of which all RDB data consists."""

from collections.abc import Callable, Iterable
from io import SEEK_END
from sys import maxsize
from typing import BinaryIO

import anycrc  # type: ignore[import-untyped]  # compiled, without type stubs

from . import lzf
from .errors import RdbError
from .meter import UNMETERED, Meter

#: The RDB versions of Redis 5 to 6.2, 7.0, 7.2 and 7.4. Valkey has its own numbers from version 9 on.
REDIS_5, REDIS_7_0, REDIS_7_2, REDIS_7_4, VALKEY_9 = 9, 10, 11, 12, 80
CHECKSUM_BYTES = 8
#: Files are read and written, and checksums are computed, in blocks of this size.
BLOCK_BYTES = 1 << 20
#: The first bytes of a length with 32 or 64 bits, and of a string that is an integer or is compressed.
_LENGTH_32, _LENGTH_64, _INTEGER_8, _COMPRESSED = 0x80, 0x81, 0xC0, 0xC3
_SHORT_LENGTHS = [bytes([number]) for number in range(64)]

#: Takes the data, and the checksum of all bytes before it.
crc64: Callable[[bytes | memoryview, int], int] = anycrc.Model("CRC64-REDIS").calc
Write = Callable[[bytes], object]


def length_bytes(number: int) -> bytes:
    if number < 1 << 6:
        return _SHORT_LENGTHS[number]
    if number < 1 << 14:
        return (0x4000 | number).to_bytes(2)
    return b"\x80" + number.to_bytes(4) if number < 1 << 32 else b"\x81" + number.to_bytes(8)


def string_bytes(string: bytes) -> bytes:
    return length_bytes(len(string)) + string


def time_bytes(time_ms: int) -> bytes:
    return time_ms.to_bytes(8, "little", signed=True)


class Reader:
    """Reads the first `size` bytes of `data`. Every method raises `RdbError` for bad input."""

    def __init__(self, data: bytes, size: int, meter: Meter = UNMETERED) -> None:
        self.meter = meter
        self._data, self._at, self._end = data, 0, size
        #: The offset of `_data` in the whole input, and the size of that input.
        self._start, self._size = 0, size

    @property
    def offset(self) -> int:
        return self._start + self._at

    def error(self, reason: str) -> RdbError:
        return RdbError(reason, self.offset)

    def _load(self, size: int) -> None:
        """Makes `size` bytes available at the current position."""
        raise self.error("the data ends too early")

    def take(self, size: int) -> bytes:
        if self._at + size > self._end:
            self._load(size)
        at = self._at
        self._at = at + size
        return self._data[at : at + size]

    def byte(self) -> int:
        if self._at >= self._end:
            self._load(1)
        self._at += 1
        return self._data[self._at - 1]

    def time_ms(self) -> int:
        return int.from_bytes(self.take(8), "little", signed=True)

    def length(self) -> int:
        return self._length_after(self.byte())

    def _length_after(self, first: int) -> int:
        if first < 0x40:
            return first
        if first < _LENGTH_32:
            return (first & 0x3F) << 8 | self.byte()
        if first > _LENGTH_64:
            raise self.error("a length has an unknown encoding")
        return int.from_bytes(self.take(4 if first == _LENGTH_32 else 8))

    def counted(self) -> Iterable[int]:
        """Reads the number of the following items, and returns a loop with one turn for each."""
        count = self.length()
        if count > self._size - self._start - self._at:
            raise self.error(f"the data ends too early for {count} elements")
        self.meter.allocate(count, 0)
        return self.meter.paced(range(count))

    def string(self) -> bytes:
        at = self._at + 1
        # Most strings are short, and this path needs no further call.
        if at + 0x40 <= self._end and (size := self._data[at - 1]) < 0x40:
            self._at = at + size
            return self._data[at : at + size]
        first = self.byte()
        if first == _COMPRESSED:
            return self._decompressed()
        if _INTEGER_8 <= first < _COMPRESSED:
            return b"%d" % int.from_bytes(self.take(1 << (first - _INTEGER_8)), "little", signed=True)
        string = self.take(self._length_after(first))
        self.meter.allocate(0, len(string))
        return string

    def _decompressed(self) -> bytes:
        compressed_size, size = self.length(), self.length()
        compressed = self.take(compressed_size)
        if not 0 < size <= lzf.RATIO_MAX * compressed_size or max(size, compressed_size) > lzf.BYTES_MAX:
            raise self.error("a compressed string has an impossible size")
        self.meter.decompress(size)
        string = lzf.decompress(compressed, size, self.meter)
        if string is None:
            raise self.error("a compressed string is damaged")
        return string


class FileReader(Reader):
    """Reads a file or pipe from its current position, and keeps only about one block in memory."""

    def __init__(self, file: BinaryIO) -> None:
        size = maxsize
        if file.seekable():
            start = file.tell()
            size = file.seek(0, SEEK_END) - start
            file.seek(start)
        super().__init__(b"", 0)
        self._file, self._size, self._checksum = file, size, 0

    def checksum(self) -> int:
        """Returns the checksum of all bytes before the current position."""
        return crc64(memoryview(self._data)[: self._at], self._checksum)

    def last_bytes(self, size_max: int) -> bytes:
        """Returns the bytes after the current position, up to a limit. The reader cannot be used afterwards."""
        return (self._data[self._at : self._at + size_max] + self._file.read(size_max))[:size_max]

    def _load(self, size: int) -> None:
        # A damaged length must not load the rest of a large file.
        if size > self._size - self.offset:
            super()._load(size)
        blocks = [self._data[self._at :]]
        loaded = len(blocks[0])
        while loaded < size:
            blocks.append(self._file.read(BLOCK_BYTES))
            if not blocks[-1]:
                super()._load(size)
            loaded += len(blocks[-1])
        self._checksum, self._start = self.checksum(), self.offset
        self._data, self._at, self._end = b"".join(blocks), 0, loaded
