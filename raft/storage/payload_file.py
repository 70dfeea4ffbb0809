"""Writes and reads one payload file. A file never changes after it was written.

offset  content
0       file header (magic "MUFAKPAY", format version, checksum seed)
16      one PAGE record, which lists the payloads of this file by ascending key (`raft.payload_refs`)
n       the bytes of these payloads in the same order, without gaps. The references contain their checksums.
"""

import re
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import accumulate, compress
from operator import or_
from pathlib import Path
from zlib import crc32

from ..payload_refs import LENGTH_SHIFT, PAIR_BYTES, Listed, Payload, listed_in, page_of, ref_of
from .atomic_file import write_atomically
from .errors import CorruptPayloads
from .files import File, Files, ReadableFile
from .record import (
    FILE_HEADER_BYTES,
    PAYLOADS_MAGIC,
    RECORD_BYTES_MIN,
    RecordType,
    decode_file_header,
    encode_file_header,
    encode_record,
    read_record,
    record_length,
)

PAYLOADS_SUFFIX = ".payloads"
#: Approximate size of each write.
BLOCK_BYTES = 2 << 20

_NAME = re.compile(r"(\d{16})\.payloads")


def number_of(name: str) -> int | None:
    """Returns the number in the name of a payload file, or None for another name."""
    match = _NAME.fullmatch(name)
    return None if match is None else int(match[1])


class PayloadFile:
    """The index of one file. It takes 26 bytes of memory for each payload."""

    __slots__ = ("_offsets", "_refs", "held", "held_bytes", "keys", "number", "path", "size", "used", "used_bytes")

    def __init__(self, path: Path, number: int, page: bytes, size: int) -> None:
        """`size` is the size of the file. If the file is truncated, the index omits the incomplete payloads."""
        self.path = path
        self.number = number
        self.size = size
        listed = list(listed_in(page))
        start = FILE_HEADER_BYTES + RECORD_BYTES_MIN + len(page)
        self._offsets = array("Q", accumulate([ref >> LENGTH_SHIFT for _, ref in listed], initial=start))
        del listed[bisect_right(self._offsets, size) - 1 :]
        self.keys = array("Q", [key for key, _ in listed])
        self._refs = array("Q", [ref for _, ref in listed])
        #: 1 for each payload that the current manifest lists and that no newer file contains.
        self.used = bytearray(len(listed))
        self.used_bytes = 0
        #: 1 for each payload that is not used, but that a backup or a transfer needs. `Payloads.free` updates it.
        self.held = bytearray(len(listed))
        self.held_bytes = 0

    @property
    def kept_bytes(self) -> int:
        return self.used_bytes + self.held_bytes

    @property
    def unused_bytes(self) -> int:
        """The bytes that a compaction would free."""
        return self._offsets[-1] - self._offsets[0] - self.kept_bytes

    def position_of(self, key: int, ref: int) -> int | None:
        position = bisect_left(self.keys, key)
        is_found = position < len(self.keys) and self.keys[position] == key and self._refs[position] == ref
        return position if is_found else None

    def set_used(self, position: int, is_used: bool) -> None:
        self.used_bytes += (is_used - self.used[position]) * (self._refs[position] >> LENGTH_SHIFT)
        self.used[position] = is_used

    def set_held(self, position: int, is_held: bool) -> None:
        self.held_bytes += (is_held - self.held[position]) * (self._refs[position] >> LENGTH_SHIFT)
        self.held[position] = is_held

    def clear_held(self) -> None:
        self.held, self.held_bytes = bytearray(len(self.held)), 0

    def listed(self) -> Iterator[Listed]:
        return zip(self.keys, self._refs, strict=True)

    def listed_used(self) -> Iterator[Listed]:
        return compress(self.listed(), self.used)

    def listed_kept(self) -> Iterator[Listed]:
        return compress(self.listed(), map(or_, self.used, self.held, strict=False))

    def read(self, file: ReadableFile, positions: Sequence[int]) -> Iterator[bytes | None]:
        """Yields the payloads at these ascending positions, and None for a damaged one."""
        first = 0
        for last, position in enumerate(positions):
            # Read neighbours with one call. After each call, the thread must wait for the interpreter lock.
            if last + 1 == len(positions) or positions[last + 1] != position + 1:
                yield from self._read_run(file, positions[first], position + 1)
                first = last + 1

    def _read_run(self, file: ReadableFile, first: int, end: int) -> list[bytes | None]:
        offsets, start = self._offsets, self._offsets[first]
        try:
            block = file.read(start, offsets[end] - start)
        except OSError:
            # One bad sector must not hide its neighbours.
            alone = () if end - first == 1 else range(first, end)
            return [self._read_run(file, each, each + 1)[0] for each in alone] or [None]
        parts = (block[offsets[each] - start : offsets[each + 1] - start] for each in range(first, end))
        return [data if ref_of(data) == ref else None for data, ref in zip(parts, self._refs[first:end], strict=True)]


def write_payload_file(files: Files, directory: Path, number: int, payloads: Sequence[Payload]) -> PayloadFile:
    """Durably writes payloads with distinct keys. Raises like `write_atomically`."""
    payloads = sorted(payloads)
    page = page_of([(key, ref) for key, ref, _ in payloads])
    seed = crc32(page)
    head = encode_file_header(PAYLOADS_MAGIC, seed=seed, has_payloads=True)
    head += encode_record(RecordType.PAGE, page, offset=len(head), durable=0, seed=seed)

    def write(file: File) -> None:
        block, start, end = [head], 0, len(head)
        for payload in payloads:
            if end - start >= BLOCK_BYTES:
                file.write(start, b"".join(block))
                block, start = [], end
            block.append(payload.data)
            end += len(payload.data)
        file.write(start, b"".join(block))

    path = directory / f"{number:016d}{PAYLOADS_SUFFIX}"
    write_atomically(files, path, write)
    return PayloadFile(path, number, page, len(head) + sum([len(each.data) for each in payloads]))


def open_payload_file(files: Files, path: Path, number: int) -> PayloadFile:
    """Reads the index of a file. Raises CorruptPayloads if it is damaged."""
    with closing(files.open_readonly(path)) as file:
        size = file.size()
        raw = file.read(0, FILE_HEADER_BYTES + RECORD_BYTES_MIN)
        seed = decode_file_header(raw, PAYLOADS_MAGIC, str(path))
        record = None
        if seed is not None and len(raw) == FILE_HEADER_BYTES + RECORD_BYTES_MIN:
            raw = file.read(0, min(size, FILE_HEADER_BYTES + record_length(raw, FILE_HEADER_BYTES)))
            record = read_record(raw, FILE_HEADER_BYTES, seed)
    if record is None or record.type != RecordType.PAGE or len(record.body) % PAIR_BYTES:
        raise CorruptPayloads(str(path), 0, "the list of payloads is damaged")
    return PayloadFile(path, number, record.body, size)
