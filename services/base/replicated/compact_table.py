"""A table for millions of short-lived keys. It needs 44 bytes per key, plus the value; a `dict` needs about 300.

The table stores a 128-bit hash instead of the key, and creates no Python object per key. Records are appended to
*chunks* of bytes, and only the oldest record can be removed. A newer record of a key hides the older ones.

The index is a hash table. Each *bucket* is a byte string of entries, oldest first. An entry has the first bytes of a
hash and the position of its record. The index is local: snapshots contain only the chunks.
"""

from hashlib import blake2b
from struct import Struct
from typing import Any

HASH_BYTES = 16
#: A record starts with the hash of its key, its time, and the length of its value. Snapshots store this format.
_HEADER = Struct(f"<{HASH_BYTES}sqI")
#: A chunk takes no more records once it has this size.
CHUNK_BYTES = 32 << 10

_PREFIX_BYTES = 4
#: An entry of the index: the start of the hash, the number of the chunk, and the offset in the chunk.
_ENTRY = Struct(f"<{_PREFIX_BYTES}sQH")
#: With five million keys, a lookup scans 9 KB. The counted size depends on this number, so never change it.
BUCKETS = 8192

#: Memory of a record without its value, and of a bucket. Limits count these numbers, so they must never change.
RECORD_OVERHEAD_BYTES = 44
BUCKET_OVERHEAD_BYTES = 160


class CompactTable:
    __slots__ = ("_buckets", "_chunks", "_first", "_offset", "bytes", "count", "oldest_ms")

    def __init__(self) -> None:
        self._reset()

    def _reset(self) -> None:
        #: The chunks, by consecutive numbers.
        self._chunks: dict[int, bytes | bytearray] = {}
        #: The position of the oldest record: the number of its chunk, and its offset.
        self._first = self._offset = 0
        self._buckets: dict[int, bytearray] = {}
        #: The number of records and their estimated memory.
        self.count = self.bytes = 0
        #: The time of the oldest record. Meaningless if the table is empty.
        self.oldest_ms = 0

    def get(self, key: str) -> tuple[int, bytes] | None:
        """Returns the time and the value of the key's newest record, or None if the key has no record."""
        digest = _hash(key)
        bucket = self._buckets.get(hash(digest) % BUCKETS)
        if bucket is None:
            return None
        prefix, end = digest[:_PREFIX_BYTES], len(bucket)
        while (found := bucket.rfind(prefix, 0, end)) >= 0:
            # The prefix can also match in the middle of an entry, or belong to another hash.
            if found % _ENTRY.size == 0:
                _, number, offset = _ENTRY.unpack_from(bucket, found)
                chunk, start = self._chunks[number], offset + _HEADER.size
                stored, time_ms, length = _HEADER.unpack_from(chunk, offset)
                if stored == digest:
                    return time_ms, bytes(chunk[start : start + length])
            end = found + _PREFIX_BYTES - 1
        return None

    def append(self, key: str, time_ms: int, value: bytes) -> None:
        chunks, digest = self._chunks, _hash(key)
        number = self._first + len(chunks) - 1
        chunk = chunks.get(number)
        if not isinstance(chunk, bytearray):
            number += 1
            chunk = chunks[number] = bytearray()
        self._index(number, len(chunk), digest, time_ms, len(value))
        chunk += _HEADER.pack(digest, time_ms, len(value)) + value
        if len(chunk) >= CHUNK_BYTES:
            # A full chunk is immutable, so a snapshot need not copy it.
            chunks[number] = bytes(chunk)

    def remove_oldest(self) -> None:
        """Removes the record that was appended first. The table must not be empty."""
        if self.count == 1:
            self._reset()
            return
        chunk = self._chunks[self._first]
        digest, _, length = _HEADER.unpack_from(chunk, self._offset)
        slot = hash(digest) % BUCKETS
        bucket = self._buckets[slot]
        del bucket[: _ENTRY.size]
        if not bucket:
            del self._buckets[slot]
        self.count -= 1
        self.bytes -= RECORD_OVERHEAD_BYTES + length + BUCKET_OVERHEAD_BYTES * (self.count < BUCKETS)
        self._offset += _HEADER.size + length
        if self._offset == len(chunk):
            del self._chunks[self._first]
            self._first, self._offset = self._first + 1, 0
        self.oldest_ms = _HEADER.unpack_from(self._chunks[self._first], self._offset)[1]

    def remove_until(self, time_ms: int, count_max: int) -> int:
        """Removes up to `count_max` of the oldest records, unless they are newer than `time_ms`. Returns how many."""
        removed = 0
        while removed < count_max and self.count and self.oldest_ms <= time_ms:
            self.remove_oldest()
            removed += 1
        return removed

    def growth(self, count: int, value_bytes: int) -> int:
        """Returns the bytes that `count` more records would add, each with a value of `value_bytes`."""
        buckets = min(count, max(0, BUCKETS - self.count))
        return count * (RECORD_OVERHEAD_BYTES + value_bytes) + buckets * BUCKET_OVERHEAD_BYTES

    def snapshot(self) -> list[list[Any]]:
        """Returns `[offset of the first record, chunk]` for each chunk. Later changes do not affect the result."""
        return [[self._offset if number == self._first else 0, bytes(each)] for number, each in self._chunks.items()]

    def restore(self, offset: int, chunk: bytes) -> None:
        """Adds the next item of a snapshot."""
        number = len(self._chunks)
        if not number:
            self._offset = offset
        self._chunks[number] = chunk if len(chunk) >= CHUNK_BYTES else bytearray(chunk)
        while offset < len(chunk):
            digest, time_ms, length = _HEADER.unpack_from(chunk, offset)
            self._index(number, offset, digest, time_ms, length)
            offset += _HEADER.size + length

    def _index(self, number: int, offset: int, digest: bytes, time_ms: int, length: int) -> None:
        # `hash` differs between processes, so a client cannot choose keys that share a bucket.
        slot = hash(digest) % BUCKETS
        bucket = self._buckets.get(slot)
        if bucket is None:
            bucket = self._buckets[slot] = bytearray()
        bucket += _ENTRY.pack(digest, number, offset)
        if not self.count:
            self.oldest_ms = time_ms
        # The real number of buckets differs between replicas. So each of the first records counts one bucket.
        self.bytes += RECORD_OVERHEAD_BYTES + length + BUCKET_OVERHEAD_BYTES * (self.count < BUCKETS)
        self.count += 1


def _hash(key: str) -> bytes:
    return blake2b(key.encode(), digest_size=HASH_BYTES).digest()
